//! Runs shell scripts as root on a host, through one connection of the system's `ssh`.
//!
//! The remote command line is constant, and means the same in every login shell. The sudo password, the script and its
//! input follow on standard input, so they appear in no process list and in no log of sudo.

mod login;
mod process;

use std::io::{Read, Write as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use parking_lot::Mutex;
use tempfile::TempDir;

pub use self::login::{Login, SshArgs};
use self::process::{MARK, NoShell};
pub use self::process::{Output, Process};
use crate::target::Target;

/// Skips lines until the script's. So a password that sudo did not ask for never reaches the script.
const LOADER: &str = concat!(
    r#"sh -c 'while IFS= read -r l; do case $l in "cox-script "*) "#,
    r#"eval "$(printf %b "${l#* }")"; exit;; esac; done; exit 1'"#
);
/// sudo's `secure_path` may lack /usr/local. A login's proxy, as from /etc/environment, is for the internet, and the
/// scripts talk only to the cluster.
const PRELUDE: &str = "set -e; umask 022; cd /; \
    export LC_ALL=C PATH=\"$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"; \
    login_proxy=${HTTPS_PROXY:-${https_proxy:-}}; \
    unset HTTPS_PROXY https_proxy HTTP_PROXY http_proxy ALL_PROXY all_proxy";
/// Gives the rest of a script the login's proxy back.
pub const RESTORE_PROXY: &str = r#"[ -z "$login_proxy" ] || export HTTPS_PROXY="$login_proxy""#;
/// The timeout of a script that waits for nothing.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// Put this before a command that may outlive an interrupted run. The next run waits for it to end.
pub const EXCLUSIVE: &str = "flock -o /run/cox-cluster.step";
/// Defines `exists PATH`. Unlike `[ -e PATH ]`, it ends the script after an error other than absence.
pub const EXISTS: &str = r#"exists() {
    [ ! -e "$1" ] || return 0
    why=$(ls -dL -- "$1" 2>&1) && return 0
    case $why in *"No such file or directory" | *"Not a directory") return 1 ;; esac
    echo "$why" >&2; exit 1
}"#;
const HEARTBEAT: Duration = Duration::from_secs(10);
/// Holds the lock while heartbeats arrive, or prints `held` and its holder.
///
/// BusyBox's `flock` has no `-w`. With `-n`, both it and util-linux's exit silently with 1 only if the lock is held.
const LOCK: &str = r#"umask 077
command -v flock >/dev/null || {
    [ -d /run/systemd/system ] || echo "systemd is missing or not running" >&2
    echo "flock is not installed" >&2; exit 1
}
take() {
    seconds=$2
    until why=$(flock -n "$1" 2>&1); do
        status=$?
        [ "$status:$why" = 1: ] || { echo "flock failed with exit status $status: $why" >&2; exit 1; }
        [ $((seconds -= 1)) -ge 0 ] || return 1
        sleep 1
    done
}
exec 9>>/run/cox-cluster.lock
take 9 2 || { echo "held $(cat /run/cox-cluster.lock)"; exit; }
echo "$holder" >/run/cox-cluster.lock
exec 8>>/run/cox-cluster.step
take 8 150 || { echo "a step of an earlier run is still running" >&2; exit 1; }
exec 8>&-
echo locked
while [ -n "$(timeout 60 head -c 1)" ]; do :; done"#;

/// Quotes a word for `sh`.
pub fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

fn encode(script: &str) -> String {
    let script = format!("echo {MARK}; echo {MARK} >&2; {PRELUDE}\n{script}");
    format!("cox-script {}", script.replace('\\', r"\\").replace('\n', r"\n"))
}

enum Privilege {
    Root,
    Sudo,
    Password(String),
}

/// A connection to a host. It ends on drop, and when this process dies.
pub struct Ssh {
    pub target: Target,
    login: Arc<Login>,
    privilege: Privilege,
    lock: Mutex<Option<Process>>,
    master: Mutex<Option<Process>>,
    /// Several threads may find the connection lost.
    reconnecting: Mutex<()>,
    socket_dir: TempDir,
}

impl Ssh {
    /// Connects, and finds out how to become root. It may prompt on the terminal.
    pub fn connect(login: &Arc<Login>, target: &Target) -> Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("cox-ssh-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        // TMPDIR may be too long for a socket's address.
        let socket_dir = builder.tempdir_in("/tmp").or_else(|_| builder.tempdir());
        let mut ssh = Self {
            target: target.clone(),
            login: login.clone(),
            privilege: Privilege::Root,
            lock: Mutex::default(),
            master: Mutex::default(),
            reconnecting: Mutex::default(),
            socket_dir: socket_dir.context("cannot create a directory for the SSH socket")?,
        };
        ssh.open().map_err(|error| {
            let hint = if error.is::<NoShell>() {
                "name a user who has a shell and may use sudo, as in USER@HOST. If the password has expired, change it \
                 with `ssh` first"
            } else {
                "check that `ssh` can log in to this host. Without a terminal, its host key must be known already"
            };
            anyhow!("cannot connect: {error:#}\nhint: {hint}")
        })?;
        let script = r#"if [ "$(id -u)" = 0 ]; then echo root
            elif sudo -n sh -c : ; then echo sudo
            elif command -v sudo >/dev/null; then echo password; fi"#;
        let output = ssh.output(script, TIMEOUT)?;
        let refusal = util::terminal::escape(output.stderr.trim()).into_owned();
        ssh.privilege = match output.checked()?.trim() {
            "root" => Privilege::Root,
            "sudo" => Privilege::Sudo,
            "password" => Privilege::Password(login.password(target, &refusal, |password| ssh.verify(password))?),
            _ => bail!("the user is not root, and sudo is not installed\nhint: log in as root, or install sudo"),
        };
        Ok(ssh)
    }

    fn socket(&self) -> String {
        format!("{}/socket", self.socket_dir.path().display())
    }

    fn open(&self) -> Result<()> {
        let socket = self.socket();
        let attempt = |batch_mode: &str| {
            drop(std::fs::remove_file(&socket));
            let flags = ["-S", &socket, "-oControlMaster=yes", "-oControlPersist=no", batch_mode];
            let mut master = Process::spawn(self.login.command(&self.target, &flags).arg(LOADER))?;
            master.send(&encode("echo connected; exec cat"));
            master.line(TIMEOUT).map(|_| master)
        };
        let master = match attempt("-oBatchMode=yes") {
            Err(error) if self.login.is_interactive && !error.is::<NoShell>() => {
                let _terminal = self.login.terminal.lock();
                attempt("-oBatchMode=no")?
            }
            result => result?,
        };
        *self.master.lock() = Some(master);
        Ok(())
    }

    /// If the connection was lost, as in a reboot, makes one attempt to connect and lock again.
    pub fn reconnect(&self) -> Result<()> {
        let _reconnecting = self.reconnecting.lock();
        if self.is_connected() {
            return Ok(());
        }
        *self.lock.lock() = None;
        *self.master.lock() = None;
        self.open().and_then(|()| self.lock()).inspect_err(|_| *self.master.lock() = None)
    }

    /// Excludes other runs from the host until this connection ends.
    pub fn lock(&self) -> Result<()> {
        let machine = nix::unistd::gethostname().unwrap_or_default();
        let (id, pid) = (&self.login.run_id, std::process::id());
        let holder = format!("{id} {} process {pid} on {}", self.target, machine.display());
        let mut process = self.start(&format!("holder={}\n{LOCK}", quote(&holder)))?;
        let response = process.line(TIMEOUT).context("cannot lock the host")?;
        match util::terminal::escape_line(&response).splitn(4, ' ').collect::<Vec<_>>()[..] {
            ["locked"] => {}
            ["held", run, other, _] if run == id && other != self.target.to_string() => {
                bail!("it is the same machine as {other}\nhint: list each machine once")
            }
            ["held", ref holder @ ..] => bail!(
                "another `cox cluster` holds this host's lock ({})\nhint: wait until it has ended",
                holder.get(2).unwrap_or(&"unknown process")
            ),
            ref words => bail!("cannot lock the host: unexpected output: {}", words.join(" ")),
        }
        let mut stdin = process.take_stdin()?;
        std::thread::spawn(move || {
            while stdin.write_all(b".").is_ok() {
                std::thread::sleep(HEARTBEAT);
            }
        });
        *self.lock.lock() = Some(process);
        Ok(())
    }

    fn is_connected(&self) -> bool {
        let has_master = self.master.lock().as_mut().is_some_and(Process::is_running);
        has_master && self.lock.lock().as_mut().is_none_or(Process::is_running)
    }

    fn session(&self, remote: &str) -> Result<Process> {
        if !self.is_connected() {
            bail!("the SSH connection was lost");
        }
        let flags = ["-S", &self.socket(), "-oControlMaster=no", "-oBatchMode=yes"];
        Process::spawn(self.login.command(&self.target, &flags).arg(remote))
    }

    /// Sends only the password, so that sudo counts a wrong one as one failure.
    fn verify(&self, password: &str) -> Result<()> {
        let mut process = self.session("sudo -S -p '' sh -c :")?;
        process.send(password);
        process.finish(TIMEOUT)?.checked().map(drop)
    }

    /// Starts a script for an exchange of lines. All scripts run as root, with `set -e` and the umask 022.
    pub fn start(&self, script: &str) -> Result<Process> {
        let mut process = self.session(&match self.privilege {
            Privilege::Root => LOADER.to_owned(),
            Privilege::Sudo => format!("sudo -n {LOADER}"),
            Privilege::Password(_) => format!("sudo -S -p '' {LOADER}"),
        })?;
        if let Privilege::Password(password) = &self.privilege {
            process.send(password);
        }
        process.send(&encode(script));
        Ok(process)
    }

    /// Runs a script with `input` as its standard input. The input may end early, so the script must verify it.
    ///
    /// # Errors
    /// The connection was lost, or the timeout passed. The script may still be running then.
    pub fn exec(&self, script: &str, mut input: impl Read + Send + 'static, timeout: Duration) -> Result<Output> {
        let mut process = self.start(script)?;
        let mut stdin = process.take_stdin()?;
        std::thread::spawn(move || std::io::copy(&mut input, &mut stdin));
        process.finish(timeout)
    }

    /// Runs a script without input, and returns its output whether it succeeds or not.
    pub fn output(&self, script: &str, timeout: Duration) -> Result<Output> {
        self.start(script)?.finish(timeout)
    }

    /// Runs a short script that must succeed, and returns its standard output.
    pub fn run(&self, script: &str) -> Result<String> {
        self.output(script, TIMEOUT)?.checked()
    }

    /// The name or address that the target's alias stands for.
    pub fn host_name(&self) -> String {
        let output = self.login.command(&self.target, &["-G"]).output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        text.lines().find_map(|line| line.strip_prefix("hostname ")).unwrap_or(&self.target.host).to_owned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_script_sees_neither_the_banner_nor_an_unused_password() {
        let mut command = std::process::Command::new("sh");
        let mut process = Process::spawn(command.args(["-c", &format!("printf Welcome; {LOADER}")])).unwrap();
        let word = "it's \\n \\c $HOME\n%s";
        for line in ["password", &encode(&format!("printf %s {}\ncat", quote(word))), "input"] {
            process.send(line);
        }
        assert_eq!(process.finish(TIMEOUT).unwrap().checked().unwrap(), format!("{word}input\n"));
    }

    #[test]
    fn a_stream_has_any_bytes_and_the_exit_code() {
        let mut command = std::process::Command::new("sh");
        let mut process = Process::spawn(command.args(["-c", &format!("echo Hi; echo Hi >&2; {LOADER}")])).unwrap();
        process.send(&encode("cat; echo done >&2; exit 3"));
        let (input, mut stdout, mut stderr) = (Vec::from_iter(0..=u8::MAX), Vec::new(), Vec::new());
        let code = process.stream(Box::new(std::io::Cursor::new(input.clone())), &mut stdout, &mut stderr).unwrap();
        assert_eq!((code, stdout, stderr), (3, input, b"done\n".to_vec()));
    }

    fn run(script: &str) -> Result<String> {
        let mut command = std::process::Command::new("/bin/sh");
        command.env_clear().env("PATH", "/sbin:/bin:/usr/sbin:/usr/bin");
        command.envs(["https_proxy", "HTTP_PROXY", "all_proxy"].map(|name| (name, "http://proxy.test")));
        let mut process = Process::spawn(command.args(["-c", LOADER]))?;
        process.send(&encode(script));
        process.finish(TIMEOUT)?.checked()
    }

    #[test]
    fn a_script_has_the_local_programs_and_no_proxy() {
        assert!(run("echo $PATH").unwrap().contains(":/usr/local/bin:"));
        assert!(!run("env").unwrap().contains("proxy.test"));
        assert!(run(&format!("{RESTORE_PROXY}; env")).unwrap().contains("HTTPS_PROXY=http://proxy.test"));
    }

    #[test]
    fn only_a_conflict_counts_as_a_held_lock() {
        let dir = tempfile::tempdir().unwrap();
        let script = LOCK.replace("/run/", &format!("{}/", dir.path().display()));
        let lock = |flock: &str| run(&format!("holder=me; sleep() {{ :; }}; flock() {{ {flock}; }}\n{script}"));
        // BusyBox has none of the other options.
        assert_eq!(lock(r#"[ "$1" = -n ] || { echo Usage >&2; return 1; }"#).unwrap(), "locked\n");
        assert_eq!(lock("return 1").unwrap(), "held me\n");
        for (flock, expected) in [
            ("echo No locks available >&2; return 1", "flock failed with exit status 1: No locks available"),
            ("return 65", "flock failed with exit status 65:"),
            (r#"[ "$2" = 9 ]"#, "a step of an earlier run is still running"),
            (r#"[ "$2" = 9 ] || return 65"#, "flock failed with exit status 65:"),
        ] {
            assert_eq!(lock(flock).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn a_failure_has_the_output_or_the_status() {
        for (script, expected) in [
            ("echo full >&2; exit 1", "full"),
            ("exit 7", "the command ended with exit status 7, and printed no error"),
            ("echo closed by peer >&2; exit 255", "ssh failed (exit status: 255): closed by peer"),
        ] {
            assert_eq!(run(script).unwrap_err().to_string(), expected);
        }
    }
}
