//! Packages that are built with tar and dpkg-deb, and the copy step of `host.sh` in a temporary directory.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::*;

/// Both formats for x86_64, and a .deb for aarch64. Each binary is only an ELF header.
const RELEASE: &str = r"mkdir -p tree/DEBIAN tree/usr/bin; chmod 755 tree/DEBIAN
    printf 'Package: coxswain\nVersion: 1\nArchitecture: all\n' >tree/DEBIAN/control
    printf '\177ELF%14s\267\0' >tree/usr/bin/cox
    dpkg-deb -Znone --build tree coxswain_1.2.3_arm64.deb
    printf '\177ELF%14s\076\0' | tee cox >tree/usr/bin/cox
    dpkg-deb -Zxz --build tree coxswain_1.2.3_amd64.deb
    tar -C tree -czf coxswain-1.2.3-linux-x86_64.tar.gz usr
    sha256sum coxswain* >SHA256SUMS";

fn sh(dir: &TempDir, script: &str) -> Result<(), String> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn release() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    sh(&dir, RELEASE).unwrap();
    dir
}

#[test]
fn a_host_gets_the_package_for_its_architecture_and_installation() {
    let dir = release();
    let packages = Packages::load(&[dir.path().into()]).unwrap();
    for (arch, has_dpkg, program, expected) in [
        ("x86_64", true, None, "amd64.deb"),
        ("x86_64", true, Some(DEB_PROGRAM), "amd64.deb"),
        ("x86_64", true, Some(LOCAL_PROGRAM), "x86_64.tar.gz"),
        ("x86_64", false, None, "x86_64.tar.gz"),
        ("aarch64", true, Some(LOCAL_PROGRAM), "arm64.deb"),
        ("aarch64", false, None, "also pass the tarball for aarch64"),
        ("riscv64", true, None, "no package for its architecture, riscv64"),
    ] {
        let facts = Facts { arch: arch.into(), has_dpkg, program: program.map(Into::into), ..Facts::default() };
        let found = packages.select(&facts).map_or_else(|it| it.to_string(), |it| it.path.display().to_string());
        assert!(found.contains(expected), "{found}");
    }
    let bare = Package::open(&dir.path().join("cox")).unwrap();
    for package in &packages.0 {
        let is_same = package.checksums().unwrap().binary == bare.checksums().unwrap().file;
        assert_eq!(is_same, package.architecture == "x86_64");
    }
}

#[test]
fn a_damaged_or_ambiguous_release_is_refused() {
    for (damage, expected) in [
        ("echo >>coxswain_1.2.3_amd64.deb", "its checksum differs"),
        ("sed -i /arm64/d SHA256SUMS", "does not list it"),
        ("truncate -s 100 *arm64.deb", "read the .deb"),
        ("echo '<html>' >coxswain_1.2.3_amd64.deb", "it is not a .deb"),
        ("mv *arm64.deb coxswain_1.2.4_arm64.deb", "cannot choose between"),
        ("rm coxswain*", "contains no coxswain"),
    ] {
        let dir = release();
        sh(&dir, damage).unwrap();
        let verify = |all: Packages| all.0.iter().try_for_each(|package| package.checksums().map(drop));
        let error = format!("{:#}", Packages::load(&[dir.path().into()]).and_then(verify).unwrap_err());
        assert!(error.contains(expected), "{damage}: {error}");
    }
}

#[test]
fn a_failed_copy_leaves_nothing_on_the_host() {
    let dir = release();
    let name = "coxswain-1.2.3-linux-x86_64.tar.gz";
    let package = Package::open(&dir.path().join(name)).unwrap();
    let checksums = package.checksums().unwrap();
    fs::write(dir.path().join("cut"), &fs::read(&package.path).unwrap()[..50]).unwrap();
    for (input, kib, expected) in
        [("cut", "1", "incomplete or damaged"), (name, "1000000000000000", "MiB free"), (name, "1", "does not run")]
    {
        let receive = script("store", &["receive", kib, &checksums.file]);
        let error = sh(&dir, &format!("{receive} <{input}\nunpack tarball {}", checksums.binary)).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!dir.path().join("store").exists());
    }
}

#[test]
fn a_copy_whose_connection_was_lost_leaves_the_next_copy_alone() {
    let dir = release();
    let package = Package::open(&dir.path().join("cox")).unwrap();
    fs::write(dir.path().join("receive"), script("store", &["receive", "1", &package.checksums().unwrap().file]))
        .unwrap();
    // The input of the first copy ends after the second copy.
    let second = "timeout 60 sh -c 'until ls store/new/partial*; do sleep 0.05; done'; sh receive <cox";
    sh(&dir, &format!("{{ {second}; true; }} | sh receive")).unwrap_err();
    sh(&dir, "cmp cox store/new/package").unwrap();
}

#[test]
fn a_failed_write_leaves_the_previous_unit() {
    let dir = tempfile::tempdir().unwrap();
    let unit = "lib/systemd/system/cox.service";
    let prepare = format!(
        "mkdir -p store/new new/lib/systemd/system; cp -r new local; seq 10000 >new/{unit}; echo old >local/{unit}
        tar -czf store/new/package new"
    );
    sh(&dir, &prepare).unwrap();
    // A real sync would wait for the writes of all other tests.
    let unpack = format!("sync() {{ :; }}\n{}", script("store", &["unpack_rest", "local"]));
    sh(&dir, &format!("trap '' XFSZ; ulimit -f 1\n{unpack}")).unwrap_err();
    sh(&dir, &format!("grep -x old local/{unit}\n{unpack}\ndiff -r new local")).unwrap();
}

#[test]
fn the_client_is_no_package() {
    let packages = Packages::load(&[]).unwrap();
    assert!(packages.version().is_none() && packages.accepts(Some(&Version::new(1, 2, 3))));
    let error = packages.select(&Facts::default()).unwrap_err().to_string();
    assert!(error.contains("only the client") && error.contains("--package"), "{error}");
}

#[test]
fn the_program_is_linked_only_if_sudo_would_not_find_it() {
    for (sudoers, is_linked) in [
        ("Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin", true),
        ("Defaults secure_path=/usr/local/sbin:/usr/local/bin:/usr/bin", false),
        ("# Defaults secure_path = /bin", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("sudoers"), sudoers).unwrap();
        sh(&dir, &script("store", &["link_for_sudo", "/usr/local/bin/cox", "sudoers", "link"])).unwrap();
        assert_eq!(dir.path().join("link").is_symlink(), is_linked, "{sudoers}");
    }
}
