//! A test machine that stands for the laptop, so that labs change nothing of this machine's network and mounts.

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Kubectl, Machines, tools};

const COX: &str = env!("CARGO_BIN_EXE_cox");

/// Labs run on the first machine. The others stand for the rest of the world.
pub struct Host {
    pub machines: Machines,
    data_dir: PathBuf,
}

impl Host {
    pub fn new(count: usize) -> Self {
        let machines = Machines::new(COX, count).unwrap();
        Self { data_dir: machines.machine(1).data(), machines }
    }

    /// Moves the data directory to its default path, which a node's own /var/lib covers. It lasts until a power cut.
    pub fn with_default_data_dir(mut self) -> Self {
        self.sh("mkdir var-lib; mount --bind var-lib /var/lib").unwrap();
        self.data_dir = "/var/lib/cox".into();
        self
    }

    /// A command in root's environment, with `cox` on its path.
    pub fn command(&self, program: &str) -> Command {
        let machine = self.machines.machine(1);
        let mut command = machine.command(program).unwrap();
        command.env("HOME", self.machines.home()).env("COX_DATA_DIR", &self.data_dir);
        command.env("PATH", tools::search_path(&[std::path::Path::new(COX).parent().unwrap()]));
        command.env_remove("KUBECONFIG").env_remove("SUDO_UID");
        // A start gets as long as the tests' other waits.
        command.env("COX_READY_TIMEOUT", format!("{}s", TIMEOUT.as_secs()));
        command
    }

    /// `line` is split at spaces.
    pub fn cox(&self, line: &str) -> Command {
        let mut command = self.command(COX);
        command.args(line.split(' '));
        command
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        run(&mut self.cox(line)).unwrap()
    }

    /// Runs a script in the home directory.
    pub fn sh(&self, script: &str) -> anyhow::Result<String> {
        run(self.command("sh").args(["-ec", &format!("cd\n{script}")]))
    }

    /// A client of the current context.
    pub fn kubectl(&self) -> Kubectl {
        Kubectl { kubeconfig: self.machines.home().join(".kube/config"), ..self.machines.kubectl().unwrap() }
    }

    /// As `cox lab list` describes them.
    pub fn labs(&self) -> Vec<Value> {
        serde_json::from_str::<Value>(&self.run("lab list -o json")).unwrap()["labs"].as_array().unwrap().clone()
    }
}

impl Drop for Host {
    /// A lab's cgroups would outlast the machine.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = "tail -n 20 $COX_DATA_DIR/labs/*/*/data/log/cox.log $COX_DATA_DIR/labs/*/*.log || true";
            eprintln!("{}", self.sh(logs).unwrap_or_default());
        }
        if let Err(error) = self.sh("for name in $(ls $COX_DATA_DIR/labs); do cox lab down --name $name; done") {
            eprintln!("the cgroups of a lab may be left behind: {error:#}");
        }
    }
}
