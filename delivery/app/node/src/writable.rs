//! The part of a claim that a container can write, for the node when it writes there on the container's behalf.
//!
//! Containers can change the claim meanwhile. So a path is walked one directory at a time, and no link is followed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, VolumeMount};
use kubelet::pod_hooks::{clean_path, sub_path};
use kubelet_runtime::cri::SecurityContext;
use kubelet_runtime::syscall::fs as at;

/// The containers that share a directory may have different users.
const DIRECTORY_MODE: u32 = 0o777;
const SEARCH: u32 = 0o1;
const CHANGE: u32 = 0o3;
/// With any of these, root can get past a directory's mode.
const OVERRIDING_CAPABILITIES: [&str; 4] = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "SETUID"];

/// Whom a container runs as.
#[derive(Clone, Debug)]
pub enum User {
    /// Root, with a capability that overrides permissions.
    Root,
    Ordinary {
        /// `None` for a name that only the image can number. It stands for any user but root.
        uid: Option<u32>,
        /// `None` if the image decides.
        groups: Option<Vec<i64>>,
    },
}

impl User {
    /// `uid` is `None` for a user that has only a name.
    pub fn new(uid: Option<u32>, security: &SecurityContext) -> Self {
        let lists = |names: &[String], name: &str| {
            names.iter().map(|it| it.to_ascii_uppercase()).any(|it| it.trim_start_matches("CAP_") == name)
        };
        let is_in = |names: &[String], name: &str| lists(names, name) || lists(names, "ALL");
        let has = |name: &&str| is_in(&security.add_capabilities, name) || !is_in(&security.drop_capabilities, name);
        if uid == Some(0) && (security.privileged || OVERRIDING_CAPABILITIES.iter().any(has)) {
            return Self::Root;
        }
        let groups = security.run_as_group.map(|group| [&security.supplemental_groups[..], &[group]].concat());
        Self::Ordinary { uid, groups }
    }

    fn owns(&self, file: &Metadata) -> bool {
        match self {
            Self::Root => true,
            Self::Ordinary { uid, .. } => uid.map_or(file.uid() != 0, |uid| uid == file.uid()),
        }
    }

    /// An owner can change the mode, so it has every permission.
    fn require(&self, directory: &File, bits: u32) -> io::Result<()> {
        let Self::Ordinary { groups, .. } = self else { return Ok(()) };
        let metadata = directory.metadata()?;
        let is_member = groups.as_ref().map(|groups| groups.contains(&metadata.gid().into()));
        let grants = |shift: u32| (metadata.mode() >> shift) & bits == bits;
        let is_granted = (is_member != Some(false) && grants(3)) || (is_member != Some(true) && grants(0));
        if is_granted || self.owns(&metadata) { Ok(()) } else { Err(refusal()) }
    }
}

fn refusal() -> io::Error {
    ErrorKind::PermissionDenied.into()
}

/// Whether an error means that the container could not do it either, and not that the storage has failed.
pub fn is_refusal(error: &io::Error) -> bool {
    match error.kind() {
        ErrorKind::PermissionDenied => error.raw_os_error().is_none(),
        kind => matches!(kind, ErrorKind::NotADirectory | ErrorKind::DirectoryNotEmpty),
    }
}

/// One writable mount of a container. Paths are relative to the claim's root.
#[derive(Clone, Debug)]
pub struct Writable {
    /// The mount's `subPath`.
    pub base: PathBuf,
    /// What other mounts hide from the container.
    covered: BTreeSet<PathBuf>,
    user: User,
}

impl Writable {
    /// The whole claim, for the node's own files.
    pub fn everything() -> Self {
        Self { base: PathBuf::new(), covered: BTreeSet::new(), user: User::Root }
    }

    /// The innermost mount through which the container can write `path` of a volume. `envs` expand `subPathExpr`.
    pub fn find(
        container: &Container,
        envs: &[(String, String)],
        user: &User,
        volume: &str,
        path: &Path,
    ) -> Option<Self> {
        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        let target = |mount: &VolumeMount| PathBuf::from(clean_path(&mount.mount_path));
        // Several mounts can have one path, in different spellings.
        let mut targets: BTreeMap<PathBuf, usize> = BTreeMap::new();
        for mount in mounts {
            *targets.entry(target(mount)).or_default() += 1;
        }
        let reaches = |mount: &VolumeMount| {
            let (base, target) = (PathBuf::from(sub_path(mount, envs).ok()?), target(mount));
            let inside = target.join(path.strip_prefix(&base).ok()?);
            let on_the_way = inside.ancestors().take_while(|it| it.starts_with(&target));
            (on_the_way.filter_map(|it| targets.get(it)).sum::<usize>() == 1).then_some((base, target))
        };
        let writable = mounts.iter().filter(|mount| mount.name == volume && mount.read_only != Some(true));
        let (base, target) = writable.filter_map(reaches).max_by_key(|(base, _)| base.as_os_str().len())?;
        let below = targets.keys().filter(|it| **it != target).filter_map(|it| it.strip_prefix(&target).ok());
        Some(Self { covered: below.map(|it| base.join(it)).collect(), base, user: user.clone() })
    }

    /// Whether another mount hides the path.
    pub fn is_covered(&self, path: &Path) -> bool {
        path.ancestors().any(|it| self.covered.contains(it))
    }

    fn check(&self, path: &Path) -> io::Result<()> {
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if is_plain && path.starts_with(&self.base) && !self.is_covered(path) { Ok(()) } else { Err(refusal()) }
    }

    /// Creates a directory, with its parents.
    ///
    /// # Errors
    /// See [`is_refusal`], here and below.
    pub fn create_directory(&self, root: &File, path: &Path) -> io::Result<()> {
        self.check(path)?;
        self.walk(root, path, Missing::Create).map(drop)
    }

    /// An entry to read. Fails with `NotFound` if its directory is missing.
    pub fn entry(&self, root: &File, path: &Path) -> io::Result<Entry> {
        self.open(root, path, Missing::Fail, SEARCH)
    }

    /// An entry to create, replace, rename or remove. Its directory is created if it is missing.
    pub fn entry_to_change(&self, root: &File, path: &Path) -> io::Result<Entry> {
        let entry = self.open(root, path, Missing::Create, CHANGE)?;
        let directory = entry.directory.metadata()?;
        let is_sticky = directory.mode() & libc::S_ISVTX != 0 && !self.user.owns(&directory);
        if is_sticky && util::fs::symlink_metadata(entry.path())?.is_some_and(|file| !self.user.owns(&file)) {
            return Err(refusal());
        }
        Ok(entry)
    }

    fn open(&self, root: &File, path: &Path, missing: Missing, bits: u32) -> io::Result<Entry> {
        self.check(path)?;
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(refusal)?;
        let directory = self.walk(root, parent, missing)?;
        self.user.require(&directory, bits)?;
        Ok(Entry { directory, name: name.into() })
    }

    /// The directories down to `base` need no permission: the kubelet creates and opens them for any `subPath`.
    fn walk(&self, root: &File, path: &Path, missing: Missing) -> io::Result<File> {
        let (mut here, outside) = (root.try_clone()?, self.base.components().count());
        for (depth, name) in path.iter().enumerate() {
            let require = |bits| if depth < outside { Ok(()) } else { self.user.require(&here, bits) };
            let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
            let open = || at::open_in_root(&here, Path::new(name), flags, 0).map(File::from);
            require(SEARCH)?;
            here = match open() {
                Err(error) if error.kind() == ErrorKind::NotFound && missing == Missing::Create => {
                    require(CHANGE)?;
                    let created = fs::create_dir(path_of(&here).join(name));
                    created.or_else(|error| (error.kind() == ErrorKind::AlreadyExists).then_some(()).ok_or(error))?;
                    let inner = open()?;
                    // A container may have put another directory in its place.
                    #[expect(
                        clippy::disallowed_methods,
                        reason = "a container decides the size, and one entry suffices"
                    )]
                    let is_empty = fs::read_dir(path_of(&inner))?.next().transpose()?.is_none();
                    if is_empty {
                        fs::set_permissions(path_of(&inner), Permissions::from_mode(DIRECTORY_MODE))?;
                    }
                    inner
                }
                opened => opened?,
            };
        }
        Ok(here)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Create,
    Fail,
}

/// A name in an open directory of the claim.
pub struct Entry {
    pub directory: File,
    pub name: PathBuf,
}

impl Entry {
    /// Valid while `self` lives.
    pub fn path(&self) -> PathBuf {
        path_of(&self.directory).join(&self.name)
    }

    /// Removes a file or an empty directory. What a directory holds may be another user's.
    pub fn remove(&self) -> io::Result<()> {
        match self.path().symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Ok(found) if found.is_dir() => fs::remove_dir(self.path()),
            _ => fs::remove_file(self.path()),
        }
    }
}

/// A path to an open file.
pub fn path_of(file: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}
