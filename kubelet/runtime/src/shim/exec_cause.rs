//! Finds why a program could not be executed, from inside the container's file system.
//!
//! The kernel reports a missing interpreter like a missing program. Only the process that failed can look closer, since
//! the container's mounts end with it.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use reasons::containers::ExecFailure;

/// The kernel reads no more of a `#!` line.
const HEADER_BYTES: u64 = 256;
const MAX_PROGRAM_HEADERS: u16 = 64;
const PT_INTERP: u32 = 3;
const MACHINES: [(u16, &str, &str); 7] = [
    (3, "386", "x86"),
    (21, "ppc64le", "powerpc64"),
    (22, "s390x", "s390x"),
    (40, "arm", "arm"),
    (62, "amd64", "x86_64"),
    (183, "arm64", "aarch64"),
    (243, "riscv64", "riscv64"),
];

/// The text that tells each kind of cause from the others.
const REASONS: [(&str, &str); 8] = [
    (" has CRLF line ends", "CrlfLineEnds"),
    (" needs the interpreter ", "MissingInterpreter"),
    (" needs the dynamic loader ", "MissingLoader"),
    (" hides the image's files there", "HiddenByMount"),
    (" is built for ", "WrongArchitecture"),
    (" does not start with #!", "NoShebang"),
    (" is not executable", "NotExecutable"),
    (" is a directory", "IsDirectory"),
];

/// The reason and the cause in a container's error message, if it has one.
pub fn in_message(message: &str) -> Option<(&'static str, &str)> {
    let cause = ExecFailure::parse(message)?.cause;
    REASONS.iter().find(|(text, _)| cause.contains(text)).map(|(_, reason)| (*reason, cause))
}

/// Why the command `name` does not run. A name without a slash is looked up in `search`, the value of `PATH`.
pub fn of_command(name: &str, search: &str) -> Option<String> {
    let candidates: Vec<PathBuf> = match name {
        "" => return None,
        _ if name.contains('/') => vec![name.into()],
        _ => search.split(':').map(|directory| Path::new(directory).join(name)).collect(),
    };
    if let Some(found) = candidates.iter().find(|path| fs::metadata(path).is_ok()) {
        return of(found);
    }
    // What the volume covers cannot be seen from here, so the name may just as well be wrong.
    let mount = candidates.iter().find_map(|path| volume_over(path))?;
    let missing = if name.contains('/') { "does not exist" } else { "is not in PATH" };
    Some(format!("{name} {missing}, and the volume mounted at {} hides the image's files there", mount.display()))
}

/// Why the program at `path` does not run, if its file shows that.
fn of(path: &Path) -> Option<String> {
    let (shown, metadata) = (path.display(), fs::metadata(path).ok()?);
    if metadata.is_dir() {
        return Some(format!("{shown} is a directory"));
    }
    if nix::unistd::access(path, nix::unistd::AccessFlags::X_OK).is_err() {
        let (mode, user) = (metadata.mode() & 0o777, nix::unistd::geteuid());
        return Some(format!("{shown} is not executable for user {user} (mode {mode:04o})"));
    }
    // Opening a FIFO would wait.
    let file =
        File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok().filter(|_| metadata.is_file())?;
    let mut header = Vec::new();
    (&file).take(HEADER_BYTES).read_to_end(&mut header).ok()?;
    let problem = match header.strip_prefix(b"#!") {
        Some(line) => script(line)?,
        None if header.starts_with(b"\x7fELF") => binary(&file, &header)?,
        None if header.starts_with(b"\xef\xbb\xbf#!") => {
            "does not start with #!, but with a byte order mark".to_owned()
        }
        None => "does not start with #!, and is no Linux program".to_owned(),
    };
    Some(format!("{shown} {problem}"))
}

/// The mount point of the volume that a path leads into.
fn volume_over(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let root = fs::metadata("/").ok()?.dev();
    let is_mounted = |directory: &&Path| fs::metadata(directory).is_ok_and(|it| it.is_dir() && it.dev() != root);
    let mount = path.ancestors().filter(is_mounted).last()?;
    let is_volume = !["/proc", "/sys", "/dev"].iter().any(|system| mount.starts_with(system));
    is_volume.then(|| mount.to_owned())
}

fn script(line: &[u8]) -> Option<String> {
    let line = line.split(|byte| *byte == b'\n').next()?;
    let interpreter = line.split(|byte| matches!(byte, b' ' | b'\t')).find(|word| !word.is_empty())?;
    let shown = interpreter.escape_ascii();
    if interpreter.ends_with(b"\r") {
        return Some(format!("has CRLF line ends, so its interpreter is \"{shown}\""));
    }
    is_missing(interpreter).then(|| format!("needs the interpreter {shown}, which the container does not have"))
}

fn binary(file: &File, header: &[u8]) -> Option<String> {
    let machine = u16::from_le_bytes(bytes_at(header, 18)?);
    let (_, built_for, arch) = MACHINES.iter().find(|(number, ..)| *number == machine)?;
    let (_, node, _) = MACHINES.iter().find(|(.., arch)| *arch == std::env::consts::ARCH)?;
    if *arch != std::env::consts::ARCH {
        return Some(format!("is built for {built_for}, and this node is {node}"));
    }
    let loader = loader(file, header).filter(|loader| is_missing(loader))?;
    Some(format!("needs the dynamic loader {}, which the container does not have", loader.escape_ascii()))
}

/// The program interpreter of a 64-bit little-endian ELF file.
fn loader(file: &File, header: &[u8]) -> Option<Vec<u8>> {
    let table = u64::from_le_bytes(bytes_at(header, 32)?);
    let (size, count) = (u16::from_le_bytes(bytes_at(header, 54)?), u16::from_le_bytes(bytes_at(header, 56)?));
    for index in 0..count.min(MAX_PROGRAM_HEADERS) {
        let mut entry = [0; 40];
        file.read_exact_at(&mut entry, table.checked_add(u64::from(size) * u64::from(index))?).ok()?;
        if u32::from_le_bytes(bytes_at(&entry, 0)?) == PT_INTERP {
            let length = u64::from_le_bytes(bytes_at(&entry, 32)?).min(HEADER_BYTES);
            let mut name = vec![0; usize::try_from(length).ok()?];
            file.read_exact_at(&mut name, u64::from_le_bytes(bytes_at(&entry, 8)?)).ok()?;
            return name.split(|byte| *byte == 0).next().map(<[u8]>::to_vec);
        }
    }
    None
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn is_missing(path: &[u8]) -> bool {
    matches!(util::fs::exists(std::ffi::OsStr::from_bytes(path)), Ok(false))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn each_broken_program_gets_its_reason_and_a_sound_one_gets_none() {
        let shell = fs::read("/bin/sh").unwrap();
        let mut foreign = shell.clone();
        foreign[18..20].copy_from_slice(&22_u16.to_le_bytes());
        let mut without_loader = shell.clone();
        let name = loader(&File::open("/bin/sh").unwrap(), &shell).unwrap();
        let at = shell.windows(name.len()).position(|window| window == name).unwrap();
        without_loader[at + 1] = b'?';
        let cases: [(&[u8], u32, Option<&str>); 10] = [
            (b"#!/bin/sh\r\necho\r\n", 0o755, Some("CrlfLineEnds")),
            (b"#! /bin/no-such-shell -e\n", 0o755, Some("MissingInterpreter")),
            (b"echo hello\n", 0o755, Some("NoShebang")),
            (b"\xef\xbb\xbf#!/bin/sh\n", 0o755, Some("NoShebang")),
            (b"#!/bin/sh\n", 0o644, Some("NotExecutable")),
            (&foreign, 0o755, Some("WrongArchitecture")),
            (&without_loader, 0o755, Some("MissingLoader")),
            (b"\x7fELF", 0o755, None),
            (b"#!/bin/sh -e\n", 0o755, None),
            (&shell, 0o755, None),
        ];
        let directory = tempfile::tempdir().unwrap();
        let reason = |path: &Path| of(path).map(|cause| in_message(&format!("failed; cause: {cause}")).unwrap().0);
        for (number, (content, mode, expected)) in cases.into_iter().enumerate() {
            let path = directory.path().join(number.to_string());
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(reason(&path), expected, "case {number}");
        }
        assert_eq!(reason(directory.path()), Some("IsDirectory"));
        assert_eq!(reason(Path::new("/no/such/program")), None);
    }
}
