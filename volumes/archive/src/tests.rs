//! Round trips, GNU tar as a second reader, and hostile archives.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::time::{Duration, UNIX_EPOCH};

use super::*;

fn archive(storage: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    pack(storage, "pvc-1", &mut Writer::new(&mut bytes)).unwrap();
    bytes
}

/// Extracts into a new directory `out` in `dir`.
fn extract(bytes: &[u8], dir: &Path) -> anyhow::Result<PathBuf> {
    fs::create_dir(dir.join("out"))?;
    let mut unpacker = Unpacker::new(&dir.join("out"))?;
    read_volume(&mut &*bytes, "pvc-1", &mut unpacker)?;
    assert_eq!(unpacker.finish()?, 0);
    Ok(dir.join("out/pvc-1"))
}

fn attribute() -> ExtendedAttribute {
    ExtendedAttribute { name: b"user.a=b%3D".to_vec(), value: b"line\nbreak\0\xff".to_vec() }
}

/// A volume with a sparse file of 1 TiB, written zeros, an extended attribute, exact times and links.
fn fill(volume: &Path) {
    let deep = volume.join("d".repeat(120));
    fs::create_dir_all(&deep).unwrap();
    let sparse = File::create(deep.join("sparse")).unwrap();
    sparse.set_len(1 << 40).unwrap();
    sparse.write_all_at(b"first", 1 << 20).unwrap();
    sparse.write_all_at(b"second", 1 << 39).unwrap();
    sparse.set_modified(UNIX_EPOCH - Duration::from_millis(1500)).unwrap();
    fs::write(volume.join("zeros"), vec![0; 1 << 20]).unwrap();
    assert!(xattr::set(&volume.join("zeros"), &attribute()).unwrap());
    fs::hard_link(deep.join("sparse"), volume.join("same")).unwrap();
    symlink(&deep, volume.join("link")).unwrap();
}

fn assert_same(from: &Path, to: &Path) {
    for name in ["", "same", "zeros", "link"] {
        let describe = |dir: &Path| {
            let it = dir.join(name).symlink_metadata().unwrap();
            (it.len(), it.mode(), it.nlink(), it.modified().unwrap())
        };
        assert_eq!(describe(from), describe(to), "{name}");
    }
    let (sparse, mut word) = (File::open(to.join("same")).unwrap(), [0; 6]);
    sparse.read_exact_at(&mut word, 1 << 39).unwrap();
    assert!(word == *b"second" && sparse.metadata().unwrap().blocks() < 1024);
    assert_eq!(xattr::list(&to.join("zeros"), &mut Vec::new()).unwrap(), (vec![attribute()], 0));
    assert_eq!(fs::read_link(to.join("link")).unwrap(), fs::read_link(from.join("link")).unwrap());
}

#[test]
fn holes_times_links_and_extended_attributes_survive() {
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("pvc-1");
    fill(&from);
    let bytes = archive(dir.path());
    let to = extract(&bytes, dir.path()).unwrap();
    assert_same(&from, &to);
    let blocks = |dir: &Path| dir.join("zeros").metadata().unwrap().blocks();
    assert_eq!(blocks(&to), blocks(&from), "written zeros are no hole");
    let checksum = |dir: &Path| Inventory::of(dir, "pvc-1").unwrap().checksum();
    assert_eq!(checksum(dir.path()), checksum(&dir.path().join("out")));

    fs::write(dir.path().join("archive.tar"), [&bytes[..], &[0; 1024]].concat()).unwrap();
    let mut tar = std::process::Command::new("tar");
    let output = tar.args(["--xattrs", "-xpf", "archive.tar"]).current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_same(&from, &dir.path().join("storage/pvc-1"));
}

#[test]
fn sockets_are_counted() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("pvc-1")).unwrap();
    let volume = File::open(dir.path().join("pvc-1")).unwrap();
    std::os::unix::net::UnixListener::bind(within(&volume, "socket")).unwrap();
    let packed = pack(dir.path(), "pvc-1", &mut Writer::new(&mut Vec::new())).unwrap();
    assert_eq!(packed.warnings(), ["left out 1 socket"]);
}

#[test]
fn a_whiteout_is_copied_and_no_other_device_is_accepted() {
    use nix::sys::stat::{Mode, SFlag, mknod};
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("pvc-1")).unwrap();
    mknod(&dir.path().join("pvc-1/deleted"), SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
    let mut bytes = archive(dir.path());
    let copy = extract(&bytes, dir.path()).unwrap().join("deleted").symlink_metadata().unwrap();
    assert_eq!((copy.mode(), copy.rdev()), (SFlag::S_IFCHR.bits(), 0));

    let mut header = tar::Header::from_byte_slice(&bytes.split_off(bytes.len() - 512)).clone();
    header.set_device_major(1).unwrap();
    header.set_cksum();
    bytes.extend(header.as_bytes());
    let error = extract(&bytes, tempfile::tempdir().unwrap().path()).unwrap_err();
    assert!(error.to_string().starts_with("invalid entry"), "{error}");
}

#[test]
fn a_volume_or_file_that_vanishes_during_the_copy_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("pvc-1");
    let pack_while = |change: &dyn Fn() -> io::Result<()>| {
        ["a", "b"].iter().for_each(|name| fs::create_dir_all(volume.join(name)).unwrap());
        let mut sink = |entry: &Entry, _: &mut dyn Read| if entry.path.ends_with("a") { change() } else { Ok(()) };
        pack(dir.path(), "pvc-1", &mut sink)
    };
    assert_eq!(pack_while(&|| fs::remove_dir(volume.join("b"))).unwrap().changed, 1);
    let error = pack_while(&|| fs::remove_dir_all(&volume)).unwrap_err();
    assert_eq!(error.to_string(), "it was moved or deleted while it was read");
}

#[test]
fn a_large_directory_is_listed_in_batches() {
    let dir = tempfile::tempdir().unwrap();
    ["d", "a", "e", "c", "b"].iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
    for (after, expected) in [("", &["a", "b"][..]), ("b", &["c", "d"]), ("d", &["e"])] {
        let names = pack::next_names(&File::open(dir.path()).unwrap(), after.as_ref(), 2).unwrap();
        assert_eq!(Vec::from_iter(names), expected);
    }
}

#[test]
fn a_stream_can_hold_nothing_but_its_own_volume() {
    let entry = |path: &str, kind: Kind| {
        let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        Entry { path: path.into(), kind, attributes: Attributes { mode: 0o700, uid, gid, ..Attributes::default() } }
    };
    let file = |extents: &[(u64, u64)]| {
        let extents = extents.iter().map(|&(offset, length)| Extent { offset, length }).collect();
        Kind::File(Data { size: 100, extents, hides_holes: false })
    };
    let (root, link) = (entry("pvc-1", Kind::Directory), entry("pvc-1/l", Kind::SymbolicLink("../..".into())));
    for (last, is_valid) in [
        (entry("pvc-1/f", file(&[(5, 5)])), true),
        (entry("pvc-1/l/escaped", file(&[])), false),
        (entry("pvc-1/l", file(&[])), false),
        (entry("pvc-1/../../escaped", file(&[])), false),
        (entry("../pki/ca.key", file(&[])), false),
        (entry("pvc-2", Kind::Directory), false),
        (entry("pvc-1", Kind::Directory), false),
        (entry("pvc-1/h", Kind::HardLink("pvc-2/f".into())), false),
        (entry("pvc-1/h", Kind::HardLink("pvc-1/l/victim".into())), false),
        (entry("pvc-1/f", file(&[(50, 5), (0, 5)])), false),
        (entry("pvc-1/f", file(&[(99, 5)])), false),
    ] {
        let (dir, mut bytes) = (tempfile::tempdir().unwrap(), Vec::new());
        fs::write(dir.path().join("victim"), "kept").unwrap();
        for entry in [&root, &link, &last] {
            Writer::new(&mut bytes).add(entry, &mut io::repeat(1)).unwrap();
        }
        assert_eq!(extract(&bytes, dir.path()).is_ok(), is_valid, "{last:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "{last:?}");
        assert_eq!(dir.path().join("victim").metadata().unwrap().nlink(), 1, "{last:?}");
    }
}

#[test]
fn files_that_are_replaced_during_the_copy_are_stored_once() {
    let dir = tempfile::tempdir().unwrap();
    let (volume, mut paths) = (dir.path().join("pvc-1"), Vec::new());
    fs::create_dir(&volume).unwrap();
    (0..8).for_each(|name| fs::write(volume.join(name.to_string()), "").unwrap());
    let mut churn = |entry: &Entry, _: &mut dyn Read| {
        paths.push(entry.path.clone());
        ["0", "3", "7"].iter().try_for_each(|name| {
            fs::write(volume.join("new"), "")?;
            fs::rename(volume.join("new"), volume.join(name))
        })
    };
    pack(dir.path(), "pvc-1", &mut churn).unwrap();
    assert_eq!(paths[1..], (0..8).map(|name| PathBuf::from(format!("pvc-1/{name}"))).collect::<Vec<_>>());
}

#[test]
fn a_directory_that_becomes_a_link_is_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (volume, mut paths) = (dir.path().join("pvc-1"), Vec::new());
    for name in ["pvc-1/a", "pvc-1/b", "secrets/key"] {
        fs::create_dir_all(dir.path().join(name)).unwrap();
    }
    let mut swap = |entry: &Entry, _: &mut dyn Read| {
        paths.push(entry.path.display().to_string());
        for name in ["a", "b"].iter().filter(|_| entry.path.ends_with("a")) {
            fs::rename(volume.join(name), dir.path().join(name))?;
            symlink("../secrets", volume.join(name))?;
        }
        Ok(())
    };
    pack(dir.path(), "pvc-1", &mut swap).unwrap();
    assert_eq!(paths, ["pvc-1", "pvc-1/a", "pvc-1/b"]);
}
