//! The machine's own programs that mount, check and make file systems. Each ends with the future that waits for it.

use std::io::{self, Read as _};
use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

/// What a program that ended has said.
struct Ended {
    /// `None`: a signal ended it.
    code: Option<i32>,
    output: String,
}

impl Ended {
    fn why(&self) -> String {
        self.code.map_or_else(|| "signal: killed".to_owned(), |code| format!("exit status {code}"))
    }
}

async fn run(program: &str, arguments: &[&str]) -> Result<Ended, String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let done = command.output().await.map_err(|error| format!("running {program}: {error}"))?;
    let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).trim_end().to_owned();
    Ok(Ended { code: done.status.code(), output })
}

/// Mounts `source`, by the helper `mount.KIND` where there is one.
///
/// # Errors
/// It could not be mounted, in upstream's form.
pub(super) async fn mount(kind: &str, source: &str, target: &Path, options: &[String]) -> Result<(), String> {
    let target = target.to_string_lossy();
    let joined = options.join(",");
    let mut arguments = vec!["-t", kind];
    if !joined.is_empty() {
        arguments.extend(["-o", &joined]);
    }
    // What a Pod names is never an option.
    arguments.extend(["--", source, &target]);
    let ended = run("mount", &arguments).await?;
    if ended.code == Some(0) {
        return Ok(());
    }
    Err(format!(
        "mount failed: {}\nMounting command: mount\nMounting arguments: {}\nOutput: {}\n",
        ended.why(),
        arguments.join(" "),
        ended.output
    ))
}

/// Makes a file system on a device that has none, and puts one in order that is there. Returns its kind.
/// A device that is not writable is left as it is.
///
/// # Errors
/// There is something else on it, it cannot be read, or not be mended.
pub(super) async fn prepare_device(device: &str, wanted: Option<&str>, is_writable: bool) -> Result<String, String> {
    let probe = ["-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", device];
    let found = run("blkid", &probe).await?;
    let value = |key: &str| found.output.lines().find_map(|line| line.strip_prefix(key)).map(str::to_owned);
    if value("PTTYPE=").is_some() {
        return Err(format!("failed to mount unformatted volume: {device} has a partition table"));
    }
    if let Some(kind) = value("TYPE=") {
        if !is_writable {
            return Ok(kind);
        }
        let checked = run("fsck", &["-a", device]).await?;
        // 1 is "errors corrected", 4 "errors left uncorrected" (fsck(8)).
        if checked.code == Some(4) {
            return Err(format!(
                "'fsck' found errors on device {device} but could not correct them: {}",
                checked.output
            ));
        }
        return Ok(kind);
    }
    if found.code != Some(2) {
        return Err(format!("detecting the file system on {device} failed: {}: {}", found.why(), found.output));
    }
    if !is_writable {
        return Err(format!("cannot mount unformatted disk {device} as it is in read-only mode"));
    }
    // blkid also exits with 2 if it cannot read the device. So read it here, and ask blkid again.
    let path = device.to_owned();
    super::blocking(move || read_start(&path).map_err(|error| format!("reading {path}: {error}"))).await?;
    let again = run("blkid", &probe).await?;
    if again.code != Some(2) || !again.output.is_empty() {
        return Err(format!("detecting the file system on {device} failed: {}: {}", again.why(), again.output));
    }
    let kind = wanted.filter(|kind| !kind.is_empty()).unwrap_or("ext4");
    let arguments: &[&str] = if kind.starts_with("ext") { &["-F", "-m0", device] } else { &[device] };
    let made = run(&format!("mkfs.{kind}"), arguments).await?;
    if made.code != Some(0) {
        return Err(format!(
            "format of disk {device:?} failed: type:({kind:?}) errcode:({}) output:({})",
            made.why(),
            made.output
        ));
    }
    Ok(kind.to_owned())
}

/// Reads the first MiB of a device, where file systems have their superblocks. Blocks.
fn read_start(device: &str) -> io::Result<()> {
    io::copy(&mut std::fs::File::open(device)?.take(1 << 20), &mut io::sink()).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_read_only_device_is_not_formatted() {
        let device = tempfile::NamedTempFile::new().unwrap();
        device.as_file().set_len(4 << 20).unwrap();
        let error = prepare_device(device.path().to_str().unwrap(), None, false).await.unwrap_err();
        assert!(error.starts_with("cannot mount unformatted disk"), "{error}");
        assert!(std::fs::read(device.path()).unwrap().iter().all(|byte| *byte == 0));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn an_unreadable_device_is_not_formatted() {
        let dir = tempfile::tempdir().unwrap();
        let error = prepare_device(dir.path().to_str().unwrap(), Some("no-such-kind"), true).await.unwrap_err();
        assert!(!error.contains("mkfs"), "{error}");
    }

    #[tokio::test]
    #[ignore = "needs root, e2fsprogs"]
    async fn a_device_with_a_file_system_or_partitions_is_not_formatted() {
        let device = tempfile::NamedTempFile::new().unwrap();
        let (path, mut partitioned) = (device.path().to_str().unwrap(), vec![0; 4 << 20]);
        // A master boot record with one Linux partition, from sector 1 for 200 sectors.
        for (offset, byte) in [(450, 0x83), (454, 1), (458, 200), (510, 0x55), (511, 0xaa)] {
            partitioned[offset] = byte;
        }
        std::fs::write(path, &partitioned).unwrap();
        assert!(prepare_device(path, None, true).await.unwrap_err().contains("has a partition table"));
        assert!(std::fs::read(path).unwrap() == partitioned);
        std::fs::write(path, vec![0; 4 << 20]).unwrap();
        assert_eq!(run("mkfs.ext2", &["-q", "-F", path]).await.unwrap().code, Some(0));
        assert_eq!(prepare_device(path, Some("ext4"), true).await.unwrap(), "ext2");
    }

    #[tokio::test]
    async fn a_mount_that_fails_says_how_it_was_tried() {
        let dir = tempfile::tempdir().unwrap();
        let why = mount("no-such-kind", "here", dir.path(), &["ro".to_owned()]).await.unwrap_err();
        let tried = format!("Mounting arguments: -t no-such-kind -o ro -- here {}\n", dir.path().display());
        assert!(why.starts_with("mount failed: exit status ") && why.contains(&tried), "{why}");
    }
}
