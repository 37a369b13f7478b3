//! The one loop device of an image. Two devices for one file would be two file systems that corrupt each other.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};

const LOOP_GET_STATUS64: libc::Ioctl = 0x4C05;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4C07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
/// Another process may take a free device first.
const MAX_ATTEMPTS: usize = 64;

/// `struct loop_info64`.
#[repr(C)]
#[derive(Default)]
struct Info {
    device: u64,
    inode: u64,
    _ranges: [u64; 3],
    _numbers: [u32; 3],
    flags: u32,
    _names: [u64; 22],
}

/// `struct loop_config`.
#[repr(C)]
#[derive(Default)]
struct Configuration {
    fd: u32,
    _block_size: u32,
    info: Info,
    _reserved: [u64; 8],
}

/// An open loop device. The kernel detaches it when it is neither open nor mounted.
pub struct LoopDevice {
    path: PathBuf,
    file: File,
}

impl LoopDevice {
    /// Finds the image's device, or attaches one.
    pub fn of(image: &Path) -> io::Result<Self> {
        let open = || File::options().read(true).write(true).custom_flags(libc::O_NOFOLLOW).open(image);
        // The lock has its own descriptor, because the device keeps the one that it is given.
        let lock = open()?;
        lock.lock()?;
        let device = Self::find(&lock.metadata()?).and_then(|found| found.map_or_else(|| Self::attach(&open()?), Ok));
        lock.unlock()?;
        device.map_err(|error| io::Error::other(format!("set up a loop device for {}: {error}", image.display())))
    }

    fn open(name: &str) -> io::Result<Self> {
        let path = device_node(name)?;
        Ok(Self { file: File::open(&path)?, path })
    }

    fn find(image: &fs::Metadata) -> io::Result<Option<Self>> {
        // Without /sys, an empty list would not mean that the image has no device.
        fs::metadata("/sys/block")?;
        for entry in util::fs::list("/sys/block")? {
            if !util::fs::exists(entry.path.join("loop/backing_file"))? {
                continue;
            }
            let device = match Self::open(&entry.name.to_string_lossy()) {
                // It is being detached.
                Err(error) if error.raw_os_error() == Some(libc::ENXIO) => continue,
                other => other?,
            };
            let mut info = Info::default();
            // SAFETY: the kernel writes a `loop_info64`, which `Info` matches.
            let result = unsafe { libc::ioctl(device.file.as_raw_fd(), LOOP_GET_STATUS64, &raw mut info) };
            match Errno::result(result) {
                Ok(_) if (info.device, info.inode) == (image.dev(), image.ino()) => return Ok(Some(device)),
                Ok(_) | Err(Errno::ENXIO) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(None)
    }

    fn attach(image: &File) -> io::Result<Self> {
        let control = File::open("/dev/loop-control")?;
        let info = Info { flags: LO_FLAGS_AUTOCLEAR, ..Info::default() };
        let configuration = Configuration { fd: image.as_raw_fd().cast_unsigned(), info, ..Configuration::default() };
        for _ in 0..MAX_ATTEMPTS {
            // SAFETY: the request takes no argument.
            let number = Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
            let name = format!("loop{number}");
            let writable = File::options().read(true).write(true).open(device_node(&name)?)?;
            // SAFETY: the kernel reads a `loop_config`, which `Configuration` matches.
            let result = unsafe { libc::ioctl(writable.as_raw_fd(), LOOP_CONFIGURE, &raw const configuration) };
            match Errno::result(result) {
                // Some kernels do not mount a device that is open for writing.
                Ok(_) => return Self::open(&name),
                Err(Errno::EBUSY) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::EBUSY.into())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// Makes the device as large as its image.
    pub fn refresh_size(&self) -> io::Result<()> {
        // SAFETY: the request takes no argument.
        Errno::result(unsafe { libc::ioctl(self.file.as_raw_fd(), LOOP_SET_CAPACITY, 0) })?;
        Ok(())
    }

    /// Whether it is mounted in any namespace.
    pub fn is_mounted(&self) -> io::Result<bool> {
        match File::options().read(true).custom_flags(libc::O_EXCL).open(&self.path) {
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => Ok(true),
            opened => opened.map(|_| false),
        }
    }
}

/// The device's node, created if it is missing. A container's /dev has only the devices that existed at its start.
fn device_node(name: &str) -> io::Result<PathBuf> {
    let path = Path::new("/dev").join(name);
    if util::fs::exists(&path)? {
        return Ok(path);
    }
    let text = fs::read_to_string(format!("/sys/block/{name}/dev"))?;
    let parse = |(major, minor): (&str, &str)| Some(makedev(major.parse().ok()?, minor.parse().ok()?));
    let number = text.trim().split_once(':').and_then(parse).ok_or(Errno::ENODEV)?;
    match mknod(&path, SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, number) {
        Ok(()) | Err(Errno::EEXIST) => Ok(path),
        Err(errno) => Err(io::Error::other(format!("create {}: {}", path.display(), errno.desc()))),
    }
}

const _: () = assert!(size_of::<Info>() == 232 && size_of::<Configuration>() == 304);
