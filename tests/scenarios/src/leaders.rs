//! Runs the controller manager and the scheduler of `cox` for a replay, one leader after another if it has faults.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use testkit::Service;
use tokio::time::sleep;

use crate::faults::{Faults, Term};
use crate::proxy::{Backend, Proxy};
use crate::world::World;

/// Each component's user and arguments. A batch has more nodes than the Pod network has ranges, and upstream moves no
/// Pods by itself.
const COMPONENTS: [(&str, &[&str]); 2] = [
    ("system:kube-scheduler", &["scheduler"]),
    ("system:kube-controller-manager", &["controller-manager", "--controllers=*,-nodeipam", "--move-pods=false"]),
];
/// No leader dies while a scenario has waited this long for its facts. Timers such as a toleration's start again with
/// each leader, and would never end.
const OVERDUE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts `cox` with these arguments.
pub type Start<'a> = &'a dyn Fn(&[&str]) -> Result<Service>;

/// Keeps the components running. Returns only on an error. `kubeconfig` is an administrator's.
pub async fn run(start: Start<'_>, kubeconfig: &Path, world: &World, faults: Option<Faults>) -> Result<()> {
    let Some(Faults { seed, kills }) = faults else {
        let _running = COMPONENTS.iter().map(|(_, words)| start(words)).collect::<Result<Vec<_>>>()?;
        return std::future::pending().await;
    };
    let backend = Backend::connect(kubeconfig).await?;
    for number in 0..u32::MAX {
        let term = Term { seed, number };
        let proxy = Proxy::bind(backend.clone(), world.clone(), term).await?;
        let start_behind_proxy = |(user, words): &(&str, &[&str])| {
            let path = kubeconfig.with_file_name(format!("{}.kubeconfig", words[0]));
            std::fs::write(&path, proxy.kubeconfig(user)?).with_context(|| format!("write {}", path.display()))?;
            let flag = format!("--kubeconfig={}", path.display());
            start(&[*words, &[flag.as_str()]].concat())
        };
        let running = COMPONENTS.iter().map(start_behind_proxy).collect::<Result<Vec<_>>>()?;
        let life = async {
            while world.longest_wait() >= OVERDUE {
                sleep(POLL_INTERVAL).await;
            }
            proxy.count_down().await;
            sleep(term.length()).await;
        };
        tokio::select! {
            failure = proxy.serve() => return failure,
            () = life, if kills => drop(running),
        }
        proxy.drain().await;
    }
    bail!("all terms have ended")
}
