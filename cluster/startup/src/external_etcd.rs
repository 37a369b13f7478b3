//! Decides whether a server uses an external etcd, and connects to it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use config::args::api_server::EtcdArgs;
use config::args::schedules::ScheduleArgs;
use config::data_dir::place;
use config::external_etcd::{DEFAULT_PREFIX, ExternalEtcd};
use datadir::layout::Layout;
use store::Kv;
use store_etcd::{Remote, RemoteConfig, Rooted};

/// How long etcd may take to respond for the first time, as in kube-apiserver.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the etcd that `cox server` is to use: the one in the flags, or else the one it used last.
pub fn select(layout: &Layout, flags: &EtcdArgs, snapshots: &ScheduleArgs) -> Result<Option<ExternalEtcd>> {
    let saved = ExternalEtcd::saved(layout)?;
    let etcd = match ExternalEtcd::from_flags(flags)? {
        Some(etcd) => ExternalEtcd { creating: saved.is_some_and(|saved| saved.creating), ..etcd },
        None if flags.etcd_certfile.is_some() || flags.etcd_prefix != DEFAULT_PREFIX => {
            bail!("--etcd-prefix, --etcd-certfile and --etcd-keyfile need --etcd-servers")
        }
        None => match saved {
            Some(saved) => saved,
            None => return Ok(None),
        },
    };
    if store::has_data(&layout.store())? {
        bail!(
            "cannot use {etcd}: this server has an embedded store in {}\n\
             hint: to keep using that store, remove --etcd-servers and, if it exists, {}; to move the cluster to etcd, \
             restore a snapshot there and move the store's directory away",
            layout.store().display(),
            ExternalEtcd::path(layout).display()
        );
    }
    if snapshots.etcd_snapshot_schedule_cron.is_some() {
        bail!(
            "--etcd-snapshot-schedule-cron applies only to the embedded store, and this server uses {etcd}\n\
             hint: schedule `cox snapshot save --endpoints` or `etcdctl snapshot save` instead"
        );
    }
    Ok(Some(etcd))
}

/// Refuses to create an embedded store in the directory of a server whose cluster is in an external etcd.
pub fn require_embedded(layout: &Layout) -> Result<()> {
    match ExternalEtcd::saved(layout)? {
        Some(etcd) => bail!("this cluster is stored in {etcd}\nhint: start it with `cox server{}`", place(layout)),
        None => Ok(()),
    }
}

fn remote_config(etcd: &ExternalEtcd) -> RemoteConfig {
    RemoteConfig {
        endpoints: etcd.endpoints.clone(),
        ca_file: etcd.ca_file.clone(),
        identity: etcd.cert_file.clone().zip(etcd.key_file.clone()),
    }
}

/// Waits until etcd responds, and returns a store whose keys start with `/registry` whatever the prefix is.
pub async fn connect(etcd: &ExternalEtcd) -> Result<Arc<dyn Kv>> {
    let remote = Remote::new(&remote_config(etcd)).context("create the etcd client")?;
    let ready = remote.ready(CONNECT_TIMEOUT).await;
    ready.with_context(|| format!("connect to etcd at {}", etcd.endpoints.join(", ")))?;
    Ok(match etcd.prefix.as_str() {
        DEFAULT_PREFIX => Arc::new(remote),
        prefix => Arc::new(Rooted::new(remote, DEFAULT_PREFIX, prefix)),
    })
}
