//! What runsc needs beyond runc's command line, without IO: a Pod is one gVisor sandbox, whose first container only
//! keeps it alive. `core/gvisor.rs` starts the sandbox, and `shim/gvisor.rs` calls runsc.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cri::PodSandboxConfig;
use crate::spec::entries::{self, Mount, Namespace};

/// The annotations by which runsc groups containers, as containerd sets them.
const CONTAINER_TYPE: &str = "io.kubernetes.cri.container-type";
const SANDBOX_ID: &str = "io.kubernetes.cri.sandbox-id";
/// The name of [`pause_program`] in the first container's root.
pub const PAUSE: &str = "pause";

/// A Pod's gVisor sandbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sandbox {
    /// The Pod sandbox's ID, which is also the first container's.
    pub id: String,
    /// The first container's bundle. It holds runsc's state for all containers.
    pub bundle: PathBuf,
    /// The cgroup directories of gVisor's kernel, and so of every process of the Pod.
    pub cgroups: Vec<PathBuf>,
}

/// Why gVisor cannot run this Pod. Each of these settings would otherwise have no effect.
pub fn refusal(pod: &PodSandboxConfig) -> Option<String> {
    let settings = [
        (pod.namespaces.host_network, "hostNetwork"),
        (pod.namespaces.host_pid, "hostPID"),
        (pod.namespaces.host_ipc, "hostIPC"),
        (!pod.sysctls.is_empty(), "sysctls"),
    ];
    let (_, name) = settings.into_iter().find(|(is_set, _)| *is_set)?;
    Some(format!("runtime handler {:?} does not support {name}: gVisor has its own kernel", pod.runtime_handler))
}

/// The OCI specification of the first container.
pub fn first_container(rootfs: &Path, hostname: &str) -> Value {
    json!({
        "ociVersion": "1.0.2",
        "process": {"user": {"uid": 0, "gid": 0}, "args": [format!("/{PAUSE}")], "cwd": "/", "capabilities": {}},
        "root": {"path": rootfs, "readonly": true},
        "hostname": hostname,
        "linux": {"namespaces": [{"type": "mount"}]},
        "annotations": {CONTAINER_TYPE: "sandbox"},
    })
}

/// Makes a container's specification that of a member of `sandbox`. `pid_owner` is the container whose PID namespace
/// it uses, which may be itself.
pub fn join(specification: &mut Value, sandbox: &str, pid_owner: &str) {
    specification["annotations"][CONTAINER_TYPE] = json!("container");
    specification["annotations"][SANDBOX_ID] = json!(sandbox);
    if let Some(mounts) = specification["mounts"].as_array_mut() {
        // The node's cgroups say nothing about the processes of another kernel.
        let is_cgroup = |path: &str| Path::new(path).starts_with("/sys/fs/cgroup");
        mounts.retain(|mount| !entries::read::<Mount<'_>>(mount).destination.is_some_and(is_cgroup));
    }
    if let Some(namespaces) = specification["linux"]["namespaces"].as_array_mut() {
        // Without an entry it gets the first container's. runsc only compares the paths, and never opens them.
        let is_pod_wide =
            namespaces.iter().map(entries::read::<Namespace<'_>>).any(|it| it.kind == "pid" && it.path.is_some());
        namespaces.retain(|namespace| entries::read::<Namespace<'_>>(namespace).kind != "pid");
        if !is_pod_wide {
            namespaces.push(json!({"type": "pid", "path": format!("/proc/{pid_owner}/ns/pid")}));
        }
    }
}

/// A static ELF program that ignores SIGCHLD, so that orphans are reaped, and then sleeps. `cox` itself cannot serve:
/// it may need shared libraries, and the sandbox must see none of the node's files.
pub fn pause_program() -> Vec<u8> {
    const BASE: u64 = 0x40_0000;
    const FILE_HEADER: u16 = 64;
    const SEGMENT_HEADER: u16 = 56;
    let (machine, code) = pause_code();
    let start = u64::from(FILE_HEADER + SEGMENT_HEADER);
    let size = start + code.len() as u64;
    // 64 bits, little-endian, version 1.
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    file.extend([libc::ET_EXEC, machine].map(u16::to_le_bytes).concat());
    file.extend(libc::EV_CURRENT.to_le_bytes());
    // The entry point, and the offsets of the segment and section tables.
    file.extend([BASE + start, FILE_HEADER.into(), 0].map(u64::to_le_bytes).concat());
    // No flags, one segment and no sections.
    file.extend([0, 0, FILE_HEADER, SEGMENT_HEADER, 1, 0, 0, 0].map(u16::to_le_bytes).concat());
    file.extend([libc::PT_LOAD, libc::PF_R | libc::PF_X].map(u32::to_le_bytes).concat());
    // The segment is the whole file, aligned for the largest page size.
    file.extend([0, BASE, BASE, size, size, 64 << 10].map(u64::to_le_bytes).concat());
    file.extend(code);
    file
}

/// The ELF machine number and the instructions. gVisor runs on these two architectures only.
fn pause_code() -> (u16, Vec<u8>) {
    if cfg!(target_arch = "aarch64") {
        let code: [u32; 15] = [
            0xd280_0020, // mov x0, SIG_IGN
            0xa9bf_7fff, // stp xzr, xzr, [sp, -16]!
            0xa9bf_7fe0, // stp x0, xzr, [sp, -16]!
            0xd280_0220, // mov x0, SIGCHLD
            0x9100_03e1, // mov x1, sp
            0xd280_0002, // mov x2, 0
            0xd280_0103, // mov x3, 8
            0xd280_10c8, // mov x8, SYS_rt_sigaction
            0xd400_0001, // svc 0
            0xd280_0000, // sleep: mov x0, 0
            0xd280_0001, // mov x1, 0
            0xd280_0003, // mov x3, 0
            0xd280_0928, // mov x8, SYS_ppoll
            0xd400_0001, // svc 0
            0x17ff_fffb, // b sleep
        ];
        return (libc::EM_AARCH64, code.map(u32::to_le_bytes).concat());
    }
    let code: [&[u8]; 10] = [
        b"\x6a\0\x6a\0\x6a\0\x6a\x01", // push 0, 0, 0, SIG_IGN
        b"\xbf\x11\0\0\0",             // mov edi, SIGCHLD
        b"\x48\x89\xe6",               // mov rsi, rsp
        b"\x31\xd2",                   // xor edx, edx
        b"\x41\xba\x08\0\0\0",         // mov r10d, 8
        b"\xb8\x0d\0\0\0",             // mov eax, SYS_rt_sigaction
        b"\x0f\x05",                   // syscall
        b"\xb8\x22\0\0\0",             // sleep: mov eax, SYS_pause
        b"\x0f\x05",                   // syscall
        b"\xeb\xf7",                   // jmp sleep
    ];
    (libc::EM_X86_64, code.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_names_its_sandbox_and_its_pid_namespace() {
        for (pid, expected) in [
            (json!({"type": "pid"}), json!([{"type": "pid", "path": "/proc/target/ns/pid"}])),
            (json!({"type": "pid", "path": "/pod/pid"}), json!([])),
        ] {
            let mounts = json!([{"destination": "/sys"}, {"destination": "/sys/fs/cgroup/memory"}]);
            let mut specification = json!({"mounts": mounts, "linux": {"namespaces": [pid]}});
            join(&mut specification, "pod", "target");
            assert_eq!(specification["linux"]["namespaces"], expected);
            assert_eq!(specification["mounts"], json!([{"destination": "/sys"}]));
            assert_eq!(specification["annotations"][SANDBOX_ID], "pod");
        }
    }
}
