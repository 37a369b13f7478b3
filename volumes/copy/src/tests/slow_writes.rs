//! Writes that an I/O limit holds until long after they have set the ctime.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use nix::libc;

use super::file_system::{BTRFS, EXT4, EXT4_WITHOUT_EXTENTS, FileSystem, Format, XFS};
use super::*;
use crate::stamps::Stamp;

/// More than the 4 MiB that XFS allocates in one step of a buffered write.
const LENGTH: usize = 6 << 20;
const PAGE: usize = 4096;
/// How long a round may wait for the write before the limit is lifted. The result does not depend on it.
const HOLD: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);

/// How the app writes [`LENGTH`] bytes to the start of the file `target`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Direct,
    Asynchronous,
    AsynchronousIntoHole,
    /// It copies from a mapped file, whose pages the limit holds.
    BufferedIntoHole,
}

const METHODS: [Method; 4] =
    [Method::Direct, Method::Asynchronous, Method::AsynchronousIntoHole, Method::BufferedIntoHole];

/// The process of a Pod, in a cgroup that limits its I/O on one disk.
struct App {
    cgroup: PathBuf,
    device: String,
    process: Option<Child>,
}

impl App {
    fn start(disk: &Disk, uid: &str, method: Method) -> Self {
        // The files of btrfs report an anonymous device.
        let source = Command::new("findmnt").args(["-no", "SOURCE", "-T"]).arg(disk.at("")).output().unwrap();
        let device = fs::metadata(str::from_utf8(&source.stdout).unwrap().trim()).unwrap().rdev();
        let root = ["/sys/fs/cgroup/blkio", "/sys/fs/cgroup"].map(Path::new).into_iter().find(|it| it.exists());
        // As the systemd driver names it.
        let cgroup = root.unwrap().join(format!("volume-copy-pod{}", uid.replace('-', "_")));
        fs::create_dir(&cgroup).unwrap();
        let mut app =
            Self { cgroup, device: format!("{}:{}", libc::major(device), libc::minor(device)), process: None };
        app.limit(method == Method::BufferedIntoHole, Some(2));
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "tests::slow_writes::app"]).current_dir(disk.at(""));
        command.env("CGROUP", &app.cgroup).env("METHOD", format!("{method:?}")).stdout(Stdio::null());
        app.process = Some(command.stdin(Stdio::piped()).spawn().unwrap());
        app
    }

    fn limit(&self, of_reads: bool, bytes_per_second: Option<u64>) {
        let (v1, v2) = if of_reads { ("read", "rbps") } else { ("write", "wbps") };
        let (v1, device) = (self.cgroup.join(format!("blkio.throttle.{v1}_bps_device")), &self.device);
        match (v1.exists(), bytes_per_second) {
            (true, limit) => fs::write(v1, format!("{device} {}", limit.unwrap_or(0))),
            (false, Some(limit)) => fs::write(self.cgroup.join("io.max"), format!("{device} {v2}={limit}")),
            (false, None) => fs::write(self.cgroup.join("io.max"), format!("{device} {v2}=max")),
        }
        .unwrap();
    }

    fn lift_limit(&self) {
        [false, true].into_iter().for_each(|of_reads| self.limit(of_reads, None));
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.lift_limit();
        // This closes its standard input, which ends it.
        let _ = self.process.as_mut().map(Child::wait);
        let _ = fs::remove_dir(&self.cgroup);
    }
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "timeout while waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "manual: the child process of the other tests in this file"]
fn app() {
    let buffer = vec![7; LENGTH + PAGE].leak();
    let bytes = &buffer[buffer.as_ptr().align_offset(PAGE)..][..LENGTH];
    let method = METHODS.into_iter().find(|it| format!("{it:?}") == std::env::var("METHOD").unwrap()).unwrap();
    let flags = if method == Method::BufferedIntoHole { 0 } else { libc::O_DIRECT };
    let file = File::options().write(true).custom_flags(flags).open("target").unwrap();
    fs::write(Path::new(&std::env::var("CGROUP").unwrap()).join("cgroup.procs"), "0").unwrap();
    match method {
        Method::Direct => file.write_all_at(bytes, 0).unwrap(),
        Method::Asynchronous | Method::AsynchronousIntoHole => write_asynchronously(&file, bytes),
        Method::BufferedIntoHole => {
            let source = File::open("../source").unwrap();
            nix::fcntl::posix_fadvise(&source, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
            // SAFETY: only the kernel reads the mapping, and it checks the address.
            let written = unsafe {
                let (anywhere, fd) = (std::ptr::null_mut(), source.as_raw_fd());
                let bytes = libc::mmap(anywhere, LENGTH, libc::PROT_READ, libc::MAP_SHARED, fd, 0);
                libc::write(file.as_raw_fd(), bytes, LENGTH)
            };
            assert_eq!(written, LENGTH as isize);
        }
    }
    file.sync_data().unwrap();
    fs::write("../confirmed", "").unwrap();
    // The file stays open, as that of a database does.
    io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

/// Uses Linux AIO, which holds no lock while the write is in flight.
fn write_asynchronously(file: &File, bytes: &'static [u8]) {
    const IOCB_CMD_PWRITE: u64 = 1;
    let operation = IOCB_CMD_PWRITE | (file.as_raw_fd() as u64) << 32;
    let request = [0, 0, operation, bytes.as_ptr() as u64, bytes.len() as u64, 0, 0, 0];
    let (mut context, mut event) = (0_usize, [0_u64; 4]);
    // SAFETY: the arrays have the little-endian layout of `iocb` and `io_event`, and outlive the write.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1_usize, &raw mut context), 0);
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1_usize, [request.as_ptr()].as_ptr()), 1);
        assert_eq!(libc::syscall(libc::SYS_io_getevents, context, 1_usize, 1_usize, event.as_mut_ptr(), 0_usize), 1);
    }
    assert_eq!(event[2], bytes.len() as u64);
}

/// Moves a volume while its app's write is held. Returns whether the round during the write made the file trusted.
fn check_move(format: Format, method: Method, is_pod: bool) -> bool {
    let file_system = FileSystem::new(format);
    let (disk, copy) = (Disk::new_in(&file_system.root), tempfile::tempdir().unwrap());
    let (pods, uid) = (disk.0.path().join("pods"), format!("a-b{}", disk.0.path().file_name().unwrap().display()));
    match is_pod {
        true => fs::rename(pods.join("uid"), pods.join(&uid)).unwrap(),
        false => fs::remove_dir_all(pods.join("uid")).unwrap(),
    }
    fs::write(disk.at("../source"), vec![7; LENGTH]).unwrap();
    match method {
        Method::Direct | Method::Asynchronous => fs::write(disk.at("target"), vec![1; LENGTH]).unwrap(),
        _ => File::create(disk.at("target")).unwrap().set_len(LENGTH as u64).unwrap(),
    }
    file_system.sync();
    let (mut stream, stamp) = (Vec::new(), || Stamp::of(&disk.at("target").metadata().unwrap()));
    let mut feed = Feed::start(disk.survey(), &mut stream, &mut io::empty()).unwrap();
    let (before, app, is_confirmed) = (stamp(), App::start(&disk, &uid, method), || disk.at("../confirmed").exists());
    wait_until("a settled ctime", || stamp() != before && stamps::is_settled(stamp().changed, stamps::now()));
    assert!(!is_confirmed(), "the limit does not hold {method:?}");
    let (held, (on_end, ended)) = (stamp(), mpsc::channel());
    std::thread::scope(|scope| {
        scope.spawn(|| on_end.send(feed.catch_up(&Node::default(), &|| false).unwrap()));
        let _ = ended.recv_timeout(HOLD);
        app.lift_limit();
    });
    wait_until("the confirmation", is_confirmed);
    assert_eq!(stamp(), held, "neither the end of the write nor the round changes the stamp");
    let is_trusted = feed.catch_up(&Node::default(), &|| false).unwrap().unwrap().is_quiet;
    feed.finish().unwrap();

    let (mut mirror, mut input) = (Mirror::open(&copy.path().join("mirror")).unwrap(), &stream[..]);
    mirror.greet(&mut input, &mut io::sink(), &|| Ok(())).unwrap();
    mirror.receive(&mut input).unwrap();
    mirror.build("pvc-1", copy.path()).unwrap();
    let copied = fs::read(copy.path().join("pvc-1/target")).unwrap();
    assert!(copied == vec![7; LENGTH], "the copy lacks the write of {method:?}");
    is_trusted
}

/// Checks each method, with and without a Pod, in a thread and on a file system of its own.
fn check_moves(format: Format, expects_trust: fn(Method) -> bool) {
    std::thread::scope(|scope| {
        let of_pods = METHODS.map(|method| (method, true));
        for (method, is_pod) in of_pods.into_iter().chain([(Method::Asynchronous, false)]) {
            scope.spawn(move || assert_eq!(check_move(format, method, is_pod), expects_trust(method), "{method:?}"));
        }
    });
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_round_waits_for_a_held_write_on_ext4() {
    check_moves(EXT4, |_| true);
}

#[test]
#[ignore = "needs root, e2fsprogs"]
fn a_file_is_read_again_where_no_call_waits_for_direct_writes() {
    check_moves(EXT4_WITHOUT_EXTENTS, |method| method == Method::BufferedIntoHole);
}

#[test]
#[ignore = "manual: needs root, and Debian's xfsprogs"]
fn a_round_waits_for_a_held_write_on_xfs() {
    check_moves(XFS, |_| true);
}

#[test]
#[ignore = "manual: needs root, and Debian's btrfs-progs"]
fn a_round_waits_for_a_held_write_on_btrfs() {
    check_moves(BTRFS, |_| true);
}

#[test]
fn a_file_that_is_written_after_the_scan_is_read_again() {
    /// When the first file arrives, it writes to the other one, and lets that ctime settle.
    struct Slow<'a>(Option<&'a Disk>);
    impl Replica for Slow<'_> {
        fn apply(&mut self, change: Change) -> Result<()> {
            if let (Change::Resize { size, .. }, Some(disk)) = (change, self.0.take()) {
                let other = if size == 1 { "data" } else { "small" };
                std::thread::sleep(stamps::SETTLE_TIME * 11 / 10);
                disk.write_at(other, 0, b"y");
                let changed = Stamp::of(&disk.at(other).metadata()?).changed;
                wait_until("a settled ctime", || stamps::is_settled(changed, stamps::now()));
            }
            Ok(())
        }
    }
    let disk = Disk::new();
    disk.write_at("small", 0, b"x");
    let (survey, mut replica) = (disk.survey(), Slow(Some(&disk)));
    let mut tracker = Tracker::new(&survey, i128::MIN).unwrap();
    let mut is_quiet = || tracker.catch_up(&survey, &mut replica, &|| Ok(())).unwrap().is_quiet;
    assert_eq!([is_quiet(), is_quiet(), is_quiet()], [false, false, true]);
}
