//! Starts and ends a Pod's gVisor sandbox.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use super::Core;
use super::sandboxes::blocking;
use crate::connection::Connection;
use crate::cri::{self, ContainerConfig, Error};
use crate::files;
use crate::gvisor::{self, Sandbox};
use crate::shim::protocol::{Reply, Request, StartSpec};
use crate::state::SandboxState;

const OPERATION: &str = "start the gVisor sandbox";

impl Core {
    fn gvisor_bundle(&self, sandbox: &str) -> PathBuf {
        self.config.sandbox_directory(sandbox).join("gvisor")
    }

    /// The cgroup of the Pod's gVisor sandbox, if it has one. The directory decides, because the handler may have been
    /// removed since the Pod started. If the directory cannot be inspected, the handler decides.
    pub(super) fn gvisor_cgroup(&self, pod: &SandboxState) -> Option<String> {
        let by_handler = |_| matches!(self.handler(&pod.config), Ok(Some(handler)) if handler.is_gvisor);
        let has_sandbox = !pod.config.runtime_handler.is_empty()
            && util::fs::exists(self.gvisor_bundle(&pod.id)).unwrap_or_else(by_handler);
        has_sandbox.then(|| self.cgroup_of(pod, &pod.id, &ContainerConfig::default()))
    }

    /// As [`Self::gvisor_cgroup`], by the Pod sandbox's ID.
    pub(super) fn gvisor_cgroup_of(&self, sandbox: &str) -> Option<String> {
        self.gvisor_cgroup(&self.sandbox(sandbox).ok()?.state.lock())
    }

    /// Directs a container's start to the Pod's gVisor sandbox, if it has one.
    pub(super) fn in_gvisor(&self, sandbox: &str, start: StartSpec) -> StartSpec {
        let Some(cgroup) = self.gvisor_cgroup_of(sandbox) else { return start };
        let (id, cgroups) = (sandbox.to_owned(), self.layout.directories(&cgroup));
        let gvisor = Some(Sandbox { id, bundle: self.gvisor_bundle(sandbox), cgroups });
        StartSpec { gvisor, placement: self.layout.placement(&cgroup), ..start }
    }

    /// Starts the sandbox if the Pod's handler is gVisor. The network must be complete: gVisor takes over its
    /// addresses and routes once.
    pub(super) async fn start_gvisor(self: &Arc<Self>, pod: &SandboxState, shim: &Connection) -> cri::Result<()> {
        let Ok(Some(handler)) = self.handler(&pod.config) else { return Ok(()) };
        if !handler.is_gvisor {
            return Ok(());
        }
        let (core, own) = (Arc::clone(self), pod.clone());
        let cgroup = blocking(OPERATION, move || core.prepare_gvisor(&own)).await?;
        let start = StartSpec {
            id: pod.id.clone(),
            bundle: self.gvisor_bundle(&pod.id),
            log_path: self.gvisor_bundle(&pod.id).join("output.log"),
            cgroups: self.layout.directories(&cgroup),
            oci: Some(handler.program.clone()),
            ..StartSpec::default()
        };
        match shim.call(OPERATION, Request::Start(self.in_gvisor(&pod.id, start)), &[]).await? {
            (Reply::Started { .. }, _) => Ok(()),
            (Reply::NotStarted { message }, _) => Err(Error::Failed { operation: OPERATION, message }),
            _ => Err(Error::Failed { operation: OPERATION, message: "unexpected response from the shim".into() }),
        }
    }

    /// Writes the first container's bundle, and returns the cgroup that it created.
    fn prepare_gvisor(&self, pod: &SandboxState) -> io::Result<String> {
        let bundle = self.gvisor_bundle(&pod.id);
        let rootfs = bundle.join("rootfs");
        files::private_directory(&bundle)?;
        files::private_directory(&rootfs)?;
        let pause = rootfs.join(gvisor::PAUSE);
        files::private(&pause, &gvisor::pause_program())?;
        fs::set_permissions(&pause, fs::Permissions::from_mode(0o555))?;
        let specification = gvisor::first_container(&rootfs, &pod.config.hostname);
        files::private(&bundle.join("config.json"), specification.to_string().as_bytes())?;
        let cgroup = self.cgroup_of(pod, &pod.id, &ContainerConfig::default());
        self.layout.create(&cgroup)?;
        Ok(cgroup)
    }

    /// Connects to a port of a gVisor Pod at its address. Its loopback interface exists only inside gVisor.
    pub(super) async fn connect_to_gvisor(&self, ips: &[String], port: u16) -> io::Result<OwnedFd> {
        let ip = ips.iter().find_map(|ip| ip.parse::<IpAddr>().ok());
        let ip = ip.ok_or_else(|| io::Error::other("the Pod has no address"))?;
        let stream = tokio::time::timeout(self.config.patience, tokio::net::TcpStream::connect((ip, port))).await??;
        Ok(stream.into_std()?.into())
    }
}
