//! The image store without a registry: layers leave it as they came, and only unused layers are removed.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice::from_ref;

use kubelet_runtime::images::document::Document;
use kubelet_runtime::images::{Hold, Layer, Origin, Store, digest_of};
use tar::EntryType::{self, Directory, Link, Regular, Symlink};
use testkit::net::run;

use crate::mock::Puller;

/// A tar stream of entries with a kind, a path, and content or a link target.
pub fn tar(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, path, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        if matches!(kind, Link | Symlink) {
            header.set_size(0);
            builder.append_link(&mut header, path, content).unwrap();
        } else {
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, content.as_bytes()).unwrap();
        }
    }
    builder.into_inner().unwrap()
}

/// Adds an image with one layer for each name, which has a file of that name.
pub fn add_image(store: &Store, files: &[&str], tag: &str, origin: Origin) -> String {
    let (hold, mut document) = (store.hold().unwrap(), Document::scratch());
    for name in files {
        let layer = store.add_layer(&*tar(&[(Regular, name, name)]), &document.chain_ids(), None, &hold).unwrap();
        document.rootfs.diff_ids.push(layer.diff_id);
    }
    store.add_image(&document.to_bytes(), &[tag.to_owned()], origin).unwrap()
}

fn add_layer(store: &Store, name: &str, hold: &Hold) -> String {
    store.add_layer(&*tar(&[(Regular, name, name)]), &[], None, hold).unwrap().chain_id
}

fn written(store: &Store, layer: &Layer) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.write_layer(&layer.chain_id, &mut bytes).unwrap();
    assert_eq!(store.tar_size(&layer.chain_id).unwrap(), bytes.len() as u64);
    bytes
}

fn root_of(store: &Store, chain_id: &String) -> PathBuf {
    store.directories(from_ref(chain_id)).remove(0)
}

fn shell(directory: &Path, script: &str) -> String {
    run(Command::new("sh").args(["-ec", script]).current_dir(directory)).unwrap()
}

#[test]
#[ignore = "needs root"]
fn layers_are_reassembled_byte_for_byte() {
    let long = "long/".repeat(60) + "name";
    let plain = tar(&[(Regular, "f", "content")]);
    let mut pax = tar::Builder::new(Vec::new());
    pax.append_pax_extensions([("SCHILY.xattr.user.a", &b"\n\0"[..]), ("mtime", b"1.5"), ("path", b"other")]).unwrap();
    let mut cases = vec![
        ("empty", Vec::new()),
        ("no padding", plain[..519].to_vec()),
        ("trailing bytes", [&plain[..], &b"trailer".repeat(50_000)].concat()),
        ("PAX records", [pax.get_ref(), &plain[..]].concat()),
        ("links", tar(&[(Regular, &long, "x"), (Link, "hard", &long), (Symlink, "s", "long"), (Regular, "s/f", "y")])),
        ("whiteouts", tar(&[(Regular, "d/.wh..wh..opq", ""), (Regular, ".wh.f", "ignored"), (Regular, "f", "new")])),
        ("a repeated file", tar(&[(Regular, "f", "one"), (Link, "g", "f"), (Regular, "f", "two"), (Regular, "f", "")])),
        ("a replaced directory", tar(&[(Regular, "d/f", "one"), (Regular, "d", "two"), (Directory, "d", "")])),
        (
            "a replaced link",
            tar(&[(Directory, "a", ""), (Symlink, "s", "a"), (Regular, "s/f", "1"), (Symlink, "s", "b")]),
        ),
    ];
    let source = tempfile::tempdir().unwrap();
    let sparse = fs::File::create(source.path().join("sparse")).unwrap();
    (1..=8).for_each(|number| sparse.write_all_at(b"data", number << 16).unwrap());
    for format in ["--sparse-version=0.1", "--sparse-version=1.0", "--format=gnu"] {
        shell(source.path(), &format!("tar --format=posix {format} -Scf out sparse"));
        cases.push((format, fs::read(source.path().join("out")).unwrap()));
    }
    let node = Puller::new();
    let hold = node.store.hold().unwrap();
    for (name, stream) in cases {
        let layer = node.store.add_layer(&*stream, &[], Some(&digest_of(&stream)), &hold).unwrap();
        assert!(written(&node.store, &layer) == stream, "{name}");
    }
    assert!(node.store.add_layer(&*plain, &[], Some(&digest_of(b"other")), &hold).is_err());
    let layer = add_layer(&node.store, "f", &hold);
    fs::write(root_of(&node.store, &layer).join("f"), "g").unwrap();
    let error = node.store.write_layer(&layer, &mut Vec::new()).unwrap_err().to_string();
    assert!(error.contains("do not match its digest"), "{error}");
}

#[test]
#[ignore = "needs root, python3"]
fn a_committed_directory_unpacks_to_the_same_tree() {
    let (node, other) = (Puller::new(), Puller::new());
    let (scratch, hold) = (node.store.scratch().unwrap(), node.store.hold().unwrap());
    let upper = scratch.path().join("upper");
    fs::create_dir(&upper).unwrap();
    shell(
        &upper,
        r#"long=$(printf '%0120d' 0); mkdir opaque; echo data > $long; ln $long opaque/hard; ln -s $long link
        mknod gone c 0 0; ln gone gone2; mknod null c 1 3; mkfifo pipe; chown 3000000:7 $long; chmod 4711 $long
        python3 -c 'import os, socket
os.setxattr("opaque", "trusted.overlay.opaque", b"y")
os.setxattr("opaque/hard", "user.note", b"a\nb")
socket.socket(socket.AF_UNIX).bind("socket")'"#,
    );
    let inode = fs::metadata(upper.join("opaque/hard")).unwrap().ino();
    let snapshot = other.store.snapshot_directory(&upper, &[], &other.store.hold().unwrap()).unwrap();
    let layer = node.store.commit_directory(&upper, &[], &hold).unwrap();
    assert_eq!(layer, snapshot);
    let (moved, unpacked) = (root_of(&node.store, &layer.chain_id), root_of(&other.store, &layer.chain_id));
    assert_eq!(fs::metadata(moved.join("opaque/hard")).unwrap().ino(), inode, "files are moved, not copied");
    let list = r#"find . ! -name 'gone*' -printf '%p %y %m %U %G %n %l\n' | sort; stat -c '%n %F %t:%T' gone* null
        python3 -c 'import os; print(os.getxattr("opaque", "trusted.overlay.opaque"))'
        python3 -c 'import os; print(os.getxattr("opaque/hard", "user.note"))'"#;
    assert_eq!(shell(&moved, list), shell(&unpacked, list));
    fs::write(scratch.path().join("layer.tar"), written(&node.store, &layer)).unwrap();
    let names = format!("{:0120} .wh.gone .wh.gone2 link null opaque/ opaque/.wh..wh..opq opaque/hard pipe ", 0);
    assert_eq!(shell(scratch.path(), "tar -tf layer.tar").replace('\n', " "), names);

    shell(scratch.path(), "mkdir reserved; touch reserved/.wh.file");
    let error = node.store.snapshot_directory(&scratch.path().join("reserved"), &[], &hold).unwrap_err();
    assert!(error.to_string().contains("begins with .wh."), "{error}");
}

#[test]
#[ignore = "needs root"]
fn holds_and_owners_keep_layers_from_removal() {
    let node = Puller::new();
    let store = &node.store;
    let id = add_image(store, &["held", "top"], "app", Origin::Cox);
    let [held, top] = <[String; 2]>::try_from(store.find(&id).unwrap().unwrap().1.layers).unwrap();
    // A second store on the directory stands for another process.
    let other = Store::open(root_of(store, &held).ancestors().nth(3).unwrap(), Vec::new()).unwrap();
    let hold = other.hold().unwrap();
    hold.add(from_ref(&held)).unwrap();
    let retained = add_layer(store, "retained", &store.hold().unwrap());
    other.retain("owner", "a/key", from_ref(&retained)).unwrap();
    store.remove(&id).unwrap();
    assert_eq!(store.collect_layers().unwrap(), 0);
    assert!(store.has_layers(&[held.clone(), retained.clone()]));
    assert_eq!(hold.add(from_ref(&top)).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(store.retained("owner").unwrap(), ["a/key"]);
    drop(hold);
    assert_eq!(store.collect_layers().unwrap(), "held".len() as u64);
    store.release("owner", "a/key").unwrap();
    assert_eq!(store.collect_layers().unwrap(), "retained".len() as u64);
    assert!(!store.has_layers(&[held]) && !store.has_layers(&[retained]));
}

#[test]
#[ignore = "needs root"]
fn unsynced_layers_are_verified_after_a_reboot() {
    let node = Puller::new();
    let hold = node.store.hold().unwrap();
    for (name, content) in [("whole", "whole"), ("truncated", "")] {
        let layer = add_layer(&node.store, name, &hold);
        let root = root_of(&node.store, &layer);
        assert!(root.with_file_name("unsynced").exists());
        fs::write(root.with_file_name("unsynced"), "an earlier boot").unwrap();
        fs::write(root.join(name), content).unwrap();
        assert_eq!(node.store.has_layers(from_ref(&layer)), name == content);
        assert_eq!(
            fs::read_to_string(root_of(&node.store, &add_layer(&node.store, name, &hold)).join(name)).unwrap(),
            name
        );
    }
}

#[test]
#[ignore = "needs root"]
fn saved_images_load_with_the_same_ids() {
    let (node, other) = (Puller::new(), Puller::new());
    let app = add_image(&node.store, &["a", "b", "a"], "app:1", Origin::Cox);
    let empty = add_image(&node.store, &[], "r.lan/empty", Origin::Cox);
    node.store.tag("app:1", "app:2", Origin::Cox).unwrap();
    let mut archive = Vec::new();
    assert_eq!(node.store.save(&["app".into(), "app:3".into()], &mut archive).unwrap_err().kind(), ErrorKind::NotFound);
    assert!(archive.is_empty());
    node.store.save(&["app".into(), empty[7..19].into()], &mut archive).unwrap();
    let loaded = other.store.load_stream(&*archive, Origin::Docker).unwrap();
    assert_eq!(loaded.len(), 3, "{loaded:?}");
    assert!(loaded.contains(&empty));
    for tag in ["app:1", "app:2"] {
        assert_eq!(other.store.find(tag).unwrap().unwrap().0, app);
    }
}

#[test]
#[ignore = "needs root"]
fn layers_of_earlier_releases_are_packed_again() {
    let (node, other) = (Puller::new(), Puller::new());
    let id = add_image(&node.store, &["old", "new"], "app", Origin::Cox);
    let mut original = Vec::new();
    node.store.save(&["app".into()], &mut original).unwrap();
    let old = root_of(&node.store, &node.store.find(&id).unwrap().unwrap().1.layers[0]);
    shell(old.parent().unwrap(), "rm recipe tar");
    assert!(!node.store.is_exportable(&id).unwrap());
    let repacked = node.store.exportable(&id).unwrap();
    assert!(repacked != id && repacked == node.store.exportable(&id).unwrap());
    let mut archive = Vec::new();
    node.store.save(&["app".into()], &mut archive).unwrap();
    other.store.load_stream(&*archive, Origin::Cox).unwrap();
    let (loaded, record) = other.store.find("app").unwrap().unwrap();
    assert_eq!(loaded, repacked);
    for (root, name) in other.store.layer_directories(&record).iter().zip(["old", "new"]) {
        assert_eq!(fs::read_to_string(root.join(name)).unwrap(), name);
    }
    // Loading the original archive again restores the exact layer.
    node.store.load_stream(&*original, Origin::Cox).unwrap();
    assert_eq!(node.store.exportable(&id).unwrap(), id);
}

#[test]
#[ignore = "needs root"]
fn origins_decide_who_may_collect_an_image() {
    let node = Puller::new();
    let store = &node.store;
    let marks = |id: &str| store.find(id).unwrap().map(|(_, record)| (record.is_pinned(), record.is_cox())).unwrap();
    let built = add_image(store, &["1"], "app", Origin::Cox);
    let docker = add_image(store, &["2"], "docker", Origin::Docker);
    let fetched = add_image(store, &["3"], "fetched", Origin::Shared);
    assert_eq!([marks(&built), marks(&docker), marks(&fetched)], [(true, true), (true, false), (false, false)]);

    let index = root_of(store, &store.find(&built).unwrap().unwrap().1.layers[0]).join("../../../images.json");
    let changed = || fs::metadata(&index).map(|file| (file.ino(), file.ctime(), file.ctime_nsec())).unwrap();
    let before = changed();
    assert_eq!(add_image(store, &["1"], "app", Origin::Cox), built);
    assert_eq!(changed(), before, "an unchanged image is not written again");

    add_image(store, &["4"], "app", Origin::Cox);
    assert!(store.untag("docker").unwrap() && !store.untag("docker").unwrap());
    assert_eq!([marks(&built), marks(&docker)], [(false, false), (true, false)]);
    for name in ["Upper", &built, &format!("app@{built}")] {
        assert_eq!(store.tag("app", name, Origin::Cox).unwrap_err().kind(), ErrorKind::InvalidInput, "{name}");
    }
}
