//! The first step of `cox up`, `server` and `agent` when they are a container's main program.

use anyhow::{Result, ensure};
use config::args::common::DirArgs;
use config::args::node::NodeArgs;
use install::down::{self, DownArgs};

/// What a server prints in a container once its node is Ready.
pub const NEXT_STEPS: &str = "
Next, on the host:
  docker exec CONTAINER cox kubeconfig print > cox.yaml
  kubectl --kubeconfig cox.yaml get nodes

Stopping the container stops the Pods gracefully.";

/// Starts the container's init process, and returns in the node's. Does nothing on a machine.
pub fn enter(dir: &DirArgs, node: &NodeArgs) -> Result<()> {
    if !container_init::is_main_program()? {
        return Ok(());
    }
    ensure!(
        !node.detach,
        "cannot use --detach as a container's main program: the container would stop at once\n\
         hint: pass --detach to `docker run` instead"
    );
    let stop = |timeout| down::run(&DownArgs { dir: dir.clone(), pods: true, timeout, downgrade: false });
    container_init::start(&dir.data_dir, &stop)
}
