//! A Git server for tests, over HTTP, HTTPS and SSH, on a host of its own beside a test's cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::kubectl::PATIENCE as TIMEOUT;
use crate::net::{Network, run};
use crate::{Machines, Service, wait_for};

/// The password for any user name, and the bearer token.
pub const TOKEN: &str = "glpat-test-0123456789abcdef";

/// Stopped when dropped. Its address is no node's, so Apps reach it without an `allow` setting.
pub struct Server {
    pub ip: String,
    /// Other servers of the test, such as a registry or a forge's mock, can run here too.
    pub network: Network,
    home: TempDir,
    http: Option<Service>,
    ssh: Option<Service>,
}

impl Server {
    /// Starts a server at 172.31.98.2, which only the namespace `cluster` reaches.
    pub fn beside(cluster: &Network) -> Result<Self> {
        let network = host()?;
        ip(cluster.command("ip"), &format!("link add git0 type veth peer name git0 netns {}", network.name))?;
        ip(cluster.command("ip"), "address add 172.31.98.1/24 dev git0")?;
        ip(cluster.command("ip"), "link set git0 up")?;
        Self::create(network, "172.31.98.2")
    }

    /// Starts a server at 172.31.99.200, on the switch of `machines`.
    pub fn on_switch(machines: &Machines) -> Result<Self> {
        let network = host()?;
        ip(machines.on_switch("ip"), &format!("link add gitport type veth peer name git0 netns {}", network.name))?;
        ip(machines.on_switch("ip"), "link set gitport master switch up")?;
        Self::create(network, "172.31.99.200")
    }

    fn create(network: Network, address: &str) -> Result<Self> {
        ip(network.command("ip"), &format!("address add {address}/24 dev git0"))?;
        ip(network.command("ip"), "link set git0 up")?;
        let home = tempfile::Builder::new().prefix("cox-test-").tempdir().context("create the server's directory")?;
        for name in ["repositories", "files", "work"] {
            fs::create_dir(home.path().join(name))?;
        }
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=git".split(' '));
        openssl.args(["-keyout", "tls.key", "-out", "tls.crt", "-addext", &format!("subjectAltName=IP:{address}")]);
        run(openssl.current_dir(home.path()))?;
        let mut server = Self { ip: address.to_owned(), network, home, http: None, ssh: None };
        server.start()?;
        Ok(server)
    }

    /// Starts serving HTTP and HTTPS again after [`Server::stop`].
    pub fn start(&mut self) -> Result<()> {
        let mut python = self.network.command("python3");
        python.args(["-c", include_str!("git_server.py")]).arg(self.home.path()).args([&self.ip, TOKEN]);
        self.http = Some(Service::start(&mut python, &self.home.path().join("http.log"))?);
        self.wait_for_port(80)
    }

    /// Connections are refused afterwards.
    pub fn stop(&mut self) {
        (self.http, self.ssh) = (None, None);
    }

    /// Starts OpenSSH's server. It accepts the key in [`Server::identity`].
    pub fn start_ssh(&mut self) -> Result<()> {
        let home = self.home.path();
        let program = crate::sshd::configure(home, &format!("ListenAddress {}\nAcceptEnv GIT_PROTOCOL", self.ip))?;
        let dir = home.display();
        let users = format!("git:*:0:0::{dir}/repositories:/usr/bin/git-shell\nsshd:*:990:990::/run/sshd:/bin/false\n");
        fs::write(home.join("passwd"), users)?;
        // Its users and its directory exist only in its own mount namespace.
        let script = "mount --bind \"$1/passwd\" /etc/passwd; mount -t tmpfs run /run; mkdir -m 755 /run/sshd; \
                      exec \"$0\" -D -e -f \"$1/sshd_config\"";
        let mut sshd = self.network.command("unshare");
        sshd.args(["--mount", "sh", "-ec", script]).arg(program).arg(home);
        self.ssh = Some(Service::start(&mut sshd, &home.join("ssh.log"))?);
        self.wait_for_port(22)
    }

    /// Waits until something listens on a TCP port of the server's host.
    pub fn wait_for_port(&self, port: u16) -> Result<()> {
        let listening = wait_for(&format!("port {port} of the Git server"), TIMEOUT, || {
            let sockets = run(self.network.command("ss").args(["-Hltn", &format!("sport = {port}")]))?;
            Ok((!sockets.is_empty()).then_some(()))
        });
        listening.with_context(|| self.log())
    }

    /// The private deploy key. It exists after [`Server::start_ssh`].
    pub fn identity(&self) -> PathBuf {
        self.home.path().join("identity")
    }

    /// The server's line for a `known_hosts` file. It exists after [`Server::start_ssh`].
    pub fn known_hosts(&self) -> Result<String> {
        Ok(format!("{} {}", self.ip, fs::read_to_string(self.home.path().join("host_key.pub"))?))
    }

    /// The self-signed HTTPS certificate. Its key is `tls.key` beside it.
    pub fn certificate(&self) -> PathBuf {
        self.home.path().join("tls.crt")
    }

    /// The directory that is served at `/`, such as for a Helm repository.
    pub fn files(&self) -> PathBuf {
        self.home.path().join("files")
    }

    /// The requests so far, and the servers' errors.
    pub fn log(&self) -> String {
        ["http.log", "ssh.log"].map(|name| fs::read_to_string(self.home.path().join(name)).unwrap_or_default()).concat()
    }

    /// Creates an empty repository with the branch `main`. HTTP needs [`TOKEN`] unless `name` contains `public`.
    pub fn repository(&self, name: &str) -> Result<Repository> {
        let bare = self.home.path().join(format!("repositories/{name}.git"));
        let dir = self.home.path().join("work").join(name);
        fs::create_dir(&dir).with_context(|| format!("create the repository {name}"))?;
        let (url, ssh_url) = (format!("http://{}/{name}.git", self.ip), format!("git@{}:{name}.git", self.ip));
        let (repository, bare) = (Repository { url, ssh_url, dir }, bare.to_string_lossy());
        repository.git(&["init", "--quiet", "--bare", "--initial-branch=main", &bare])?;
        repository.git(&["init", "--quiet", "--initial-branch=main"])?;
        repository.git(&["remote", "add", "origin", &bare])?;
        Ok(repository)
    }
}

/// A namespace with no link and no route out.
fn host() -> Result<Network> {
    let network = Network::lonely()?;
    ip(network.command("ip"), "link delete eth0")?;
    Ok(network)
}

fn ip(mut command: Command, words: &str) -> Result<()> {
    run(command.args(words.split(' '))).map(drop)
}

/// A developer's clone of a repository of a [`Server`]. Its pushes work while the server is stopped, too.
pub struct Repository {
    /// With `http://`. The server also has `https://`.
    pub url: String,
    pub ssh_url: String,
    /// The working directory.
    pub dir: PathBuf,
}

impl Repository {
    /// Runs git in the working directory, and returns its trimmed output.
    pub fn git(&self, words: &[&str]) -> Result<String> {
        let mut git = Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1").current_dir(&self.dir);
        // A test that runs from a Git hook has these set to the project's own repository.
        git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
        git.args(["-c", "user.name=Test", "-c", "user.email=test@example.com"]).args(words);
        Ok(run(&mut git)?.trim().to_owned())
    }

    /// Writes a file in the working directory, with its parents.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) -> Result<()> {
        let file = self.dir.join(path);
        fs::create_dir_all(file.parent().unwrap_or(Path::new("/")))?;
        fs::write(file, content).with_context(|| format!("write {path}"))
    }

    /// Writes `files` (path and content), commits all changes, and returns the commit's hash.
    pub fn commit(&self, message: &str, files: &[(&str, &str)]) -> Result<String> {
        files.iter().try_for_each(|(path, content)| self.write(path, content))?;
        self.git(&["add", "--all"])?;
        self.git(&["commit", "--quiet", "--allow-empty", "--message", message])?;
        self.git(&["rev-parse", "HEAD"])
    }

    /// As [`Repository::commit`], and pushes the current branch and all tags.
    pub fn push(&self, message: &str, files: &[(&str, &str)]) -> Result<String> {
        let commit = self.commit(message, files)?;
        self.git(&["push", "--quiet", "--force", "--tags", "origin", "HEAD"])?;
        Ok(commit)
    }

    /// As [`Repository::push`], but the new commit replaces the last one, whose changes are dropped.
    pub fn force_push(&self, message: &str, files: &[(&str, &str)]) -> Result<String> {
        self.git(&["reset", "--quiet", "--hard", "HEAD~"])?;
        self.push(message, files)
    }
}
