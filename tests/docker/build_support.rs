//! A node without a cluster to run `cox build` on, and ways to look at what it built.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kubelet_runtime::images::Store;
use kubelet_runtime::rootfs::View;
use testkit::Cluster;
use testkit::net::run;

use crate::COX;

/// It has the image `shell:dev` and an empty context.
pub struct Node {
    pub cluster: Cluster,
    pub context: PathBuf,
}

/// A successful build.
pub struct Built {
    pub id: String,
    /// Its progress.
    pub log: String,
}

impl Built {
    /// The numbers of the steps that came from the cache, in ascending order.
    pub fn cached(&self) -> Vec<usize> {
        let lines = self.log.lines().filter(|line| line.ends_with("] cached"));
        let mut steps: Vec<_> = lines.map(|line| line[1..].split('/').next().unwrap().parse().unwrap()).collect();
        steps.sort_unstable();
        steps
    }
}

impl Node {
    pub fn new() -> Self {
        let cluster = Cluster::prepare(COX, &[]).unwrap();
        cluster.load(&testkit::images::shell().unwrap()).unwrap();
        let context = cluster.home().join("context");
        fs::create_dir(&context).unwrap();
        Self { cluster, context }
    }

    /// Writes a file of the context with mode 0644.
    pub fn write(&self, path: &str, content: &str) {
        let path = self.context.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    }

    /// Runs a script in the context.
    pub fn shell(&self, script: &str) {
        run(Command::new("sh").args(["-ec", &format!("umask 022; {script}")]).current_dir(&self.context)).unwrap();
    }

    /// `cox build` for a Dockerfile that is stored outside the context.
    pub fn command(&self, dockerfile: &str, arguments: &[&str]) -> Command {
        let directory = tempfile::tempdir_in(self.cluster.home()).unwrap().keep();
        fs::write(directory.join("Dockerfile"), dockerfile).unwrap();
        let mut command = self.cluster.cox(&["build", "-f", "Dockerfile"]);
        command.args(arguments).arg(&self.context).current_dir(directory);
        command
    }

    pub fn build(&self, dockerfile: &str, arguments: &[&str]) -> Built {
        succeeded(self.command(dockerfile, arguments).output().unwrap())
    }

    /// Returns the error of a build that must fail, without the progress before it.
    pub fn fail(&self, dockerfile: &str, arguments: &[&str]) -> String {
        let output = self.command(dockerfile, arguments).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{dockerfile}\n{log}");
        log[log.find("error: ").unwrap_or_else(|| panic!("{log}"))..].to_owned()
    }

    pub fn store(&self) -> Store {
        Store::open(&self.cluster.dir.join("runtime"), Vec::new()).unwrap()
    }

    /// The file system of an image.
    pub fn view(&self, image: &str) -> View {
        let store = self.store();
        View::open(&store.layer_directories(&store.find(image).unwrap().unwrap().1), None).unwrap()
    }

    pub fn read(&self, image: &str, path: &str) -> String {
        fs::read_to_string(self.view(image).path().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Everything below a directory of an image, as `dir/`, `file=CONTENT` or `link->TARGET`. A mode other than 755 or
    /// 644 and an owner other than root follow in brackets.
    pub fn tree(&self, image: &str, directory: &str) -> String {
        let mut words = Vec::new();
        describe(&self.view(image).path().join(directory), "", &mut words);
        words.join(" ")
    }

    /// The names in a directory below the data directory.
    pub fn state(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.cluster.dir.join(directory)).into_iter().flatten();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

pub fn succeeded(output: Output) -> Built {
    let (out, log) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(output.status.success(), "{log}");
    Built { id: out.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap().to_owned(), log }
}

fn describe(directory: &Path, prefix: &str, words: &mut Vec<String>) {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    for path in paths {
        let metadata = path.symlink_metadata().unwrap();
        let name = format!("{prefix}{}", path.file_name().unwrap().display());
        let (mut word, usual_mode) = match fs::read_link(&path) {
            Ok(target) => (format!("{name}->{}", target.display()), 0o777),
            Err(_) if metadata.is_dir() => (format!("{name}/"), 0o755),
            Err(_) if metadata.is_file() => (format!("{name}={}", fs::read_to_string(&path).unwrap().trim()), 0o644),
            Err(_) => (format!("{name}|"), 0o644),
        };
        if metadata.mode() & 0o7777 != usual_mode {
            word += &format!("[{:o}]", metadata.mode() & 0o7777);
        }
        if (metadata.uid(), metadata.gid()) != (0, 0) {
            word += &format!("[{}:{}]", metadata.uid(), metadata.gid());
        }
        words.push(word);
        if metadata.is_dir() {
            describe(&path, &format!("{name}/"), words);
        }
    }
}
