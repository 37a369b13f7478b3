//! Builds the Dockerfiles in `buildah/` with `cox` and with Debian's buildah, and compares the images' files, modes,
//! owners and configuration. buildah also unpacks our image, so the comparison is of what another tool sees in it.
//!
//! Where buildah differs from Docker we follow Docker; `differences.txt` lists those cases. For features that buildah
//! lacks, it builds `NAME.buildah.Dockerfile`, which spells out Docker's result.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use sha2::{Digest, Sha256};
use testkit::net::run;
use testkit::{Cluster, Image};

use crate::COX;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/docker/buildah").join(name)
}

/// Runs buildah with its storage in the test's directory. It keeps a cache in /var/lib whatever its flags say, so it
/// gets an empty one.
fn buildah(host: &Cluster, arguments: &[&str]) -> String {
    let mut command = host.network.command("unshare");
    command.args(["--mount", "sh", "-c", "mount -t tmpfs tmpfs /var/lib && exec buildah \"$@\"", "buildah"]);
    command.arg("--root").arg(host.home().join("storage")).arg("--runroot").arg(host.home().join("run"));
    command.args(["--storage-driver", "vfs"]).args(arguments).current_dir(host.home());
    command.env("BUILDAH_ISOLATION", "chroot").env("HOME", host.home()).env("TMPDIR", host.home());
    run(&mut command).unwrap().trim().to_owned()
}

/// One line for each file and each setting of an image in buildah's storage.
fn describe(host: &Cluster, image: &str) -> BTreeSet<String> {
    let container = buildah(host, &["from", "--pull-never", image]);
    let root = PathBuf::from(buildah(host, &["mount", &container]));
    let mut lines = BTreeSet::new();
    describe_files(&root, Path::new(""), &mut BTreeMap::new(), &mut lines);

    let inspected: Value = serde_json::from_str(&buildah(host, &["inspect", "--type=image", image])).unwrap();
    let document: Value = serde_json::from_str(inspected["Config"].as_str().unwrap()).unwrap();
    let mut settings = document["config"].as_object().unwrap().clone();
    settings.extend(["architecture", "os", "author"].map(|key| (key.to_owned(), document[key].clone())));
    // buildah moves a variable to the end when it is set again.
    settings["Env"].as_array_mut().unwrap().sort_by_key(Value::to_string);
    // buildah writes the unset fields of Docker's container configuration, and names the base image.
    let is_set = |value: &Value| !matches!(&*value.to_string(), "null" | "false" | "\"\"" | "[]" | "{}");
    let compared =
        settings.iter().filter(|(key, value)| is_set(value) && !matches!(key.as_str(), "Hostname" | "Image"));
    lines.extend(compared.map(|(key, value)| format!("{key}: {value}")));
    lines
}

fn describe_files(root: &Path, directory: &Path, inodes: &mut BTreeMap<u64, PathBuf>, lines: &mut BTreeSet<String>) {
    let names = fs::read_dir(root.join(directory)).unwrap().map(|entry| entry.unwrap().file_name());
    for path in names.collect::<BTreeSet<_>>().iter().map(|name| directory.join(name)) {
        let full = root.join(&path);
        let metadata = full.symlink_metadata().unwrap();
        let content = if metadata.is_symlink() {
            format!(" -> {}", full.read_link().unwrap().display())
        } else if metadata.is_file() {
            let bytes = fs::read(&full).unwrap();
            let text = String::from_utf8(bytes.clone()).ok().filter(|text| text.len() < 200);
            let text = text.unwrap_or_else(|| hex::encode(Sha256::digest(&bytes)));
            let first = inodes.entry(metadata.ino()).or_insert_with(|| path.clone());
            if *first == path { format!(" {text:?}") } else { format!(" hard link to /{}", first.display()) }
        } else {
            String::new()
        };
        lines.insert(format!(
            "/{} {:o} {}:{}{content}",
            path.display(),
            metadata.mode(),
            metadata.uid(),
            metadata.gid()
        ));
        if metadata.is_dir() {
            describe_files(root, &path, inodes, lines);
        }
    }
}

#[test]
#[ignore = "long; needs root, buildah, busybox, xz"]
fn images_equal_those_of_buildah() {
    let host = Cluster::prepare(COX, &[]).unwrap();
    let cox = |words: &[&str]| run(host.cox(words).current_dir(host.home())).unwrap();
    let context = host.home().join("context");
    fs::create_dir(&context).unwrap();
    run(Command::new("sh").arg(fixture("context.sh")).current_dir(&context)).unwrap();
    let base = Image::named("docker.io/library/base:latest").busybox().unwrap();
    base.write(&host.home().join("base.tar")).unwrap();
    cox(&["image", "load", "base.tar"]);
    buildah(&host, &["pull", "docker-archive:base.tar"]);

    let mut differences = BTreeSet::new();
    for name in ["copy", "run", "config", "newer"] {
        let ours = fixture(&format!("{name}.Dockerfile"));
        let theirs = Some(fixture(&format!("{name}.buildah.Dockerfile"))).filter(|path| path.exists());
        let common = |file: &Path| [format!("--file={}", file.display()), "--build-arg=FLAVOR=given".to_owned()];
        let (tag, their_tag) = (format!("cox.test/{name}"), format!("buildah.test/{name}"));
        let archive = format!("{name}.tar");

        let [file, argument] = common(&ours);
        cox(&["build", "-t", &tag, &file, &argument, "context"]);
        cox(&["image", "save", "-o", &archive, &tag]);
        buildah(&host, &["pull", &format!("docker-archive:{archive}")]);

        let [file, argument] = common(theirs.as_ref().unwrap_or(&ours));
        let flags = ["build", "--format=docker", "--pull-never", "--identity-label=false", "--no-hosts"];
        buildah(&host, &[&flags[..], &["-t", &their_tag, &file, &argument, "context"]].concat());

        let (actual, expected) = (describe(&host, &tag), describe(&host, &their_tag));
        assert!(actual.iter().any(|line| line.starts_with("/bin/busybox ")), "{actual:?}");
        differences.extend(actual.difference(&expected).map(|line| format!("{name}: cox {line}")));
        differences.extend(expected.difference(&actual).map(|line| format!("{name}: buildah {line}")));
    }
    let known =
        include_str!("buildah/differences.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let known = known.map(str::to_owned).collect();
    let unexpected: Vec<&str> = differences.symmetric_difference(&known).map(String::as_str).collect();
    assert!(unexpected.is_empty(), "these differences are new or have disappeared:\n{}", unexpected.join("\n"));
}
