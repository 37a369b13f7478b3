//! Runs the Docker CLI on a pseudo-terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::pty::{Winsize, openpty};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::wait_for;

pub struct Terminal {
    child: Child,
    master: File,
    /// Output that no expectation has consumed.
    screen: Arc<Mutex<String>>,
}

fn size(rows: u16, columns: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

impl Terminal {
    /// The terminal has 30 rows and 100 columns.
    pub fn run(mut command: Command) -> Self {
        let pair = openpty(&size(30, 100), None).unwrap();
        for fd in [&pair.master, &pair.slave] {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).unwrap();
        }
        let slave = || pair.slave.try_clone().unwrap();
        let child = command.stdin(slave()).stdout(slave()).stderr(slave()).spawn().unwrap();
        let (master, screen) = (File::from(pair.master), Arc::<Mutex<String>>::default());
        let (mut reader, shown) = (master.try_clone().unwrap(), Arc::clone(&screen));
        std::thread::spawn(move || {
            let mut chunk = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut chunk) {
                shown.lock().unwrap().push_str(&String::from_utf8_lossy(&chunk[..length]));
            }
        });
        Self { child, master, screen }
    }

    pub fn send(&mut self, keys: &str) {
        self.master.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for the text, and consumes the output up to it.
    #[track_caller]
    pub fn expect(&self, text: &str) {
        let look = || {
            let mut screen = self.screen.lock().unwrap();
            let Some(position) = screen.find(text) else { anyhow::bail!("the terminal shows {screen:?}") };
            screen.drain(..position + text.len());
            Ok(Some(()))
        };
        wait_for(&format!("{text:?}"), TIMEOUT, look).unwrap();
    }

    /// Resizes the terminal, and waits until the new size is printed on it.
    pub fn resize(&self, rows: u16, columns: u16) {
        // SAFETY: the descriptor is open, and the structure outlives the call.
        let result = unsafe { nix::libc::ioctl(self.master.as_raw_fd(), nix::libc::TIOCSWINSZ, &size(rows, columns)) };
        assert_eq!(result, 0);
        // The signal is repeated, because the CLI may not have its handler yet.
        let look = || {
            kill(Pid::from_raw(self.child.id() as i32), Signal::SIGWINCH)?;
            Ok(self.screen.lock().unwrap().contains(&format!("{rows} {columns}")).then_some(()))
        };
        wait_for("the new size", TIMEOUT, look).unwrap();
    }

    #[track_caller]
    pub fn exit_code(mut self) -> Option<i32> {
        wait_for("the CLI's exit", TIMEOUT, || Ok(self.child.try_wait()?)).unwrap().code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
