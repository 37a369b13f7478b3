//! `cox runtime`: the container runtime alone, for another kubelet and for `crictl`.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result};
use client::parts::Parts;
use config::args::node::RuntimeArgs;
use datadir::layout::Layout;
use host::logging::start_logging;
use host::privileges::require_root;
use host::progress::say;
use kube_proxy::node::Mode;
use kubelet_cri::server;
use kubelet_runtime::Core;
use kubelet_runtime::cri::Runtime as _;
use startup::node_network;
use tokio_util::sync::CancellationToken;

use super::up;

pub fn run(args: RuntimeArgs) -> Result<()> {
    require_root("runtime")?;
    let layout = Layout::create(&args.dir.data_dir)?;
    start_logging()?;
    let runtime = host::allocator::runtime().context("start the async runtime")?;
    up::serve_on(runtime, Box::pin(serve(&args, &layout)))
}

async fn serve(args: &RuntimeArgs, layout: &Layout) -> Result<()> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").context("read the mounts")?;
    if !root_is_shared(&mounts) {
        tracing::warn!(
            "/ is not a shared mount, so containers will not see volumes that a kubelet mounts later; run `mount \
             --make-rshared /`"
        );
    }
    args.core.registries().check()?;
    let mtu =
        args.core.pod_mtu.map_or_else(|| node_network::derived_mtu(Mode::Auto, Ipv4Addr::UNSPECIFIED.into()), Ok)?;
    let config = kubelet_runtime::Config { mtu, ..node::components::runtime_config(layout, &args.core) };
    let core = Core::open(config).await.context("open the container runtime")?;
    if let Some(cidr) = &args.pod_cidr {
        core.update_pod_cidr(cidr).await.context("set the Pod CIDR")?;
    }
    let path = Path::new(&args.listen);
    let listener = server::listen(path)?;
    let server = server::Server::new(core).await.context("listen for streams on the loopback interface")?;
    let stop = CancellationToken::new();
    let serving = tokio::spawn(server.serve(listener, stop.clone()));
    say(&format!("container runtime listening on unix://{}", path.display()));
    up::stop_signal(&Parts::new()).await?;
    stop.cancel();
    serving.await.context("serve the container runtime")?;
    std::fs::remove_file(path).with_context(|| format!("remove {}", path.display()))
}

/// Whether what is mounted on the node later also comes to the mount namespaces that are there by then.
fn root_is_shared(mountinfo: &str) -> bool {
    let root = mountinfo.lines().filter(|line| line.split(' ').nth(4) == Some("/")).next_back();
    root.is_some_and(|line| line.split(' ').skip(6).take_while(|field| *field != "-").any(|f| f.starts_with("shared:")))
}

#[cfg(test)]
mod tests {
    use super::root_is_shared;

    #[test]
    fn a_root_says_whether_it_is_shared() {
        let line =
            |tags: &str| format!("28 1 254:0 / / rw,relatime {tags}- ext4 /dev/vda rw\n29 28 0:5 / /dev rw - x x rw\n");
        assert!(root_is_shared(&line("shared:1 ")) && root_is_shared(&line("master:2 shared:1 ")));
        assert!(!root_is_shared(&line("")) && !root_is_shared(&line("master:1 ")));
    }
}
