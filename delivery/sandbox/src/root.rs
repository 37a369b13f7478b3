//! The file system that a program sees: a tmpfs with mounts of the host's system directories and of the given ones.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kubelet_runtime::syscall::{detached, mount};
use nix::mount::{MntFlags, MsFlags};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{chdir, chroot, pivot_root};

use crate::command::{Command, Error, SECRETS, find};
use crate::users::{self, HOST_ID};

/// Has a link for the program and each helper. It is first on PATH.
pub const PROGRAMS: &str = "/run/bin";

/// What programs, their libraries and TLS need, on the common distributions. Missing ones are skipped.
const SYSTEM: [&str; 20] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/protocols",
    "/etc/services",
    "/etc/ca-certificates",
    "/etc/crypto-policies",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/cert.pem",
    "/etc/pki/tls/certs",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/var/lib/ca-certificates",
];
/// What a program in `PREFIX/bin` gets of its prefix. The rest stays hidden, because the prefix may be a home.
const OF_PREFIX: [&str; 5] = ["lib", "lib64", "libexec", "share/git-core", "ssl/cacert.pem"];
const DEVICES: [&str; 5] = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"];
const LINKS: [(&str, &str); 4] = [
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

enum Access {
    /// Read-only, with the rights of an unknown user.
    System,
    Device,
    /// With the rights of its owner.
    Given {
        writable: bool,
    },
}

/// The plan of a root.
pub struct Root<'a> {
    /// By path, so a directory comes before what is inside it.
    mounts: BTreeMap<PathBuf, Access>,
    links: BTreeMap<PathBuf, PathBuf>,
    files: Vec<(&'static str, String)>,
    secrets: &'a [(String, Vec<u8>)],
    replaced: &'a [(PathBuf, Vec<u8>)],
}

/// The path by which a program is started inside.
pub fn program_path(program: &str) -> PathBuf {
    Path::new(PROGRAMS).join(Path::new(program).file_name().unwrap_or_default())
}

impl<'a> Root<'a> {
    /// Finds the programs and reads the host's configuration.
    pub fn plan(command: &'a Command) -> Result<Self> {
        let links = LINKS.iter().map(|(path, target)| (path.into(), target.into())).collect();
        let Command { secrets, replaced, .. } = command;
        let mut root = Self { mounts: BTreeMap::new(), links, files: etc(command)?, secrets, replaced };
        SYSTEM.iter().for_each(|path| root.add_system(Path::new(path)));
        root.mounts.extend(DEVICES.map(|path| (path.into(), Access::Device)));
        root.add_program(&command.program).ok_or_else(|| Error::NotFound(command.program.clone()))?;
        command.helpers.iter().for_each(|name| _ = root.add_program(name));
        for (paths, writable) in [(&command.read, false), (&command.write, true)] {
            for path in paths {
                ensure!(path.is_absolute() && path.parent().is_some(), "invalid directory {}", path.display());
                root.mounts.insert(path.clone(), Access::Given { writable });
            }
        }
        Ok(root)
    }

    fn add_system(&mut self, path: &Path) {
        // After an error other than a refusal, the mount finds out, and reports it.
        let exists =
            util::fs::exists(path).unwrap_or_else(|error| error.kind() != std::io::ErrorKind::PermissionDenied);
        if exists && !self.mounts.keys().any(|outer| path.starts_with(outer)) {
            self.mounts.insert(path.to_owned(), Access::System);
        }
    }

    fn add_program(&mut self, name: &str) -> Option<()> {
        let file = find(name)?;
        self.add_system(&file);
        if let Some(prefix) = file.parent().filter(|it| it.ends_with("bin")).and_then(Path::parent) {
            OF_PREFIX.iter().for_each(|part| self.add_system(&prefix.join(part)));
        }
        self.links.insert(program_path(name), file);
        Some(())
    }

    /// Makes it the root of this thread, which must have a mount namespace of its own.
    pub fn enter(&self) -> Result<()> {
        let none = None::<&str>;
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
            .context("make mounts private")?;
        let mut trees = Vec::new();
        for (path, access) in &self.mounts {
            trees.push((
                path,
                util::fs::is_dir(path)?,
                open(path, access).with_context(|| format!("mount {}", path.display()))?,
            ));
        }
        empty_root().context("change the root")?;
        for directory in ["/dev", "/etc", "/proc", "/tmp", PROGRAMS, SECRETS] {
            util::fs::create_dir_all(directory)?;
        }
        tmpfs("/tmp", "mode=1777")?;
        for (path, is_directory, tree) in trees {
            attach(&tree, path, is_directory).with_context(|| format!("mount {}", path.display()))?;
        }
        self.links.iter().try_for_each(|(path, target)| symlink(target, path))?;
        self.files.iter().try_for_each(|(path, text)| fs::write(path, text))?;
        for (name, content) in self.secrets {
            ensure!(!name.contains('/'), "invalid name of a secret: {name:?}");
            write_secret(name, content)?;
        }
        for (index, (path, content)) in self.replaced.iter().enumerate() {
            let file = write_secret(&format!(".{index}"), content)?;
            nix::mount::mount(Some(&file), path, none, MsFlags::MS_BIND, none)
                .with_context(|| format!("replace {}", path.display()))?;
        }
        mount::remount_read_only("/").context("make the root read-only")
    }
}

fn write_secret(name: &str, content: &[u8]) -> Result<PathBuf> {
    let path = Path::new(SECRETS).join(name);
    fs::write(&path, content).with_context(|| format!("write the secret {name}"))?;
    fs::set_permissions(&path, Permissions::from_mode(0o400))?;
    chown(&path, Some(HOST_ID), Some(HOST_ID))?;
    Ok(path)
}

fn etc(command: &Command) -> Result<Vec<(&'static str, String)>> {
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for (name, address) in &command.hosts {
        ensure!(!name.contains(char::is_whitespace), "invalid host name {name:?}");
        hosts += &format!("{address} {name}\n");
    }
    let mut resolver = String::new();
    if let Some((network, _)) = &command.network {
        hosts += &fs::read_to_string("/etc/hosts").unwrap_or_default();
        let dns = network.dns()?;
        resolver.extend(dns.servers.iter().map(|server| format!("nameserver {server}\n")));
        for (keyword, words) in [("search", &dns.searches), ("options", &dns.options)] {
            resolver.extend((!words.is_empty()).then(|| format!("{keyword} {}\n", words.join(" "))));
        }
    }
    Ok(vec![
        ("/etc/hosts", hosts),
        ("/etc/resolv.conf", resolver),
        ("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n".to_owned()),
        ("/etc/passwd", "sandbox:x:0:0::/tmp:/bin/sh\n".to_owned()),
        ("/etc/group", "sandbox:x:0:\n".to_owned()),
    ])
}

fn open(path: &Path, access: &Access) -> Result<OwnedFd> {
    let tree = mount::clone_tree(path)?;
    let writable = match *access {
        Access::Device => return Ok(tree),
        Access::System => false,
        Access::Given { writable } => {
            let owner = path.metadata()?;
            let mapped = mount::translate_owners(&tree, &*users::namespace(owner.uid(), owner.gid())?);
            // Without a mapping, as on NFS, what everybody may read is still readable.
            if writable {
                mapped.context("its file system must support ID-mapped mounts, as ext4, XFS and Btrfs do")?;
            }
            writable
        }
    };
    ensure!(detached::restrict(&tree, !writable)?, "Linux 5.12 or later is required");
    Ok(tree)
}

fn attach(tree: &OwnedFd, path: &Path, is_directory: bool) -> Result<()> {
    if is_directory {
        util::fs::create_dir_all(path)?;
    } else if !util::fs::exists(path)? {
        util::fs::create_dir_all(path.parent().unwrap_or(path))?;
        File::create(path)?;
    }
    Ok(mount::attach_tree(tree, path)?)
}

fn tmpfs(path: &str, options: &str) -> nix::Result<()> {
    nix::mount::mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options))
}

fn empty_root() -> Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    tmpfs("/proc", "mode=755")?;
    chdir("/proc")?;
    pivot_root(".", ".")?;
    nix::mount::umount2(".", MntFlags::MNT_DETACH)?;
    // The kernel lets no process in a chroot create a user namespace, in which it would have capabilities again.
    fs::create_dir("/root")?;
    tmpfs("/root", "mode=755")?;
    chroot("/root")?;
    Ok(chdir("/")?)
}
