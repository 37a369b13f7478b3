//! Deleted volumes on a real directory, also as a power cut leaves them.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use super::*;

fn delete(storage: &Path, volume: &str, deleted: i64) {
    fs::create_dir_all(storage.join(volume)).unwrap();
    fs::write(storage.join(volume).join("file"), vec![1; 64 << 10]).unwrap();
    let record =
        Record { volume: volume.into(), deleted: Some(deleted), expires: Some(deleted + 100), ..Record::default() };
    keep(storage, &record).unwrap();
}

fn names(storage: &Path) -> Vec<String> {
    list(storage).unwrap().into_iter().map(|record| record.volume).collect()
}

#[test]
fn a_deleted_volume_returns_until_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let storage = dir.path();
    delete(storage, "pvc-a", 10);
    delete(storage, "pvc-b", 20);
    keep(storage, &Record { volume: "pvc-a".into(), ..Record::default() }).unwrap();
    assert_eq!(sweep(storage, 109).unwrap(), Some(110), "a repeated request changes nothing");
    assert_eq!(sweep(storage, 110).unwrap(), Some(120));
    assert!(!restore(storage, "pvc-a").unwrap());
    assert!(restore(storage, "pvc-b").unwrap() && restore(storage, "pvc-b").unwrap());
    assert_eq!(sweep(storage, 999).unwrap(), None);
    assert!(storage.join("pvc-b/file").exists() && !storage.join(DELETED_DIRECTORY).exists());
}

#[test]
fn the_oldest_go_first_and_no_more_than_needed() {
    let dir = tempfile::tempdir().unwrap();
    let storage = dir.path();
    for (volume, time) in [("pvc-a", 30), ("pvc-b", 10), ("pvc-c", 20)] {
        delete(storage, volume, time);
    }
    fs::create_dir(storage.join("pvc-live")).unwrap();
    assert!(deleted_bytes(storage) >= 192 << 10 && holds_space(storage, storage));
    assert_eq!(free_space(storage, 0), 0);
    assert!(free_space(storage, 100 << 10) >= 128 << 10);
    assert_eq!(names(storage), ["pvc-a"]);
    free_space(storage, u64::MAX);
    assert!(!holds_space(storage, storage) && storage.join("pvc-live").exists());
}

#[test]
fn an_interrupted_step_leaves_the_whole_volume_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let storage = dir.path();
    for volume in ["pvc-moved", "pvc-erased", "pvc-damaged"] {
        delete(storage, volume, 10);
    }
    // The state before the rename of a deletion, and after that of a restore.
    fs::rename(path_of(storage, "pvc-moved"), storage.join("pvc-moved")).unwrap();
    fs::remove_file(path_of(storage, "pvc-erased.json")).unwrap();
    fs::write(path_of(storage, "pvc-damaged.json"), "{").unwrap();
    assert!(!restore(storage, "pvc-erased").unwrap(), "some of its files may be missing");
    assert_eq!(remains(storage).unwrap(), [path_of(storage, "pvc-erased")]);
    sweep(storage, i64::MAX).unwrap();
    assert_eq!((names(storage), entries(storage).unwrap().count()), (vec!["pvc-damaged".to_owned()], 2));
    assert!(storage.join("pvc-moved/file").exists());
}

#[test]
fn a_restore_replaces_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let storage = dir.path();
    delete(storage, "pvc-a", 10);
    fs::write(storage.join("pvc-a"), "an image from a backup").unwrap();
    assert!(restore(storage, "pvc-a").unwrap());
    assert!(storage.join("pvc-a").is_file() && names(storage).is_empty());
    let mut entries = fs::read_dir(storage).unwrap().map(|entry| entry.unwrap().path());
    assert!(entries.any(|aside| aside.to_string_lossy().contains("/replaced-") && aside.join("pvc-a/file").exists()));
}

#[test]
fn a_volume_whose_record_cannot_be_read_stays() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, record) = (dir.path(), path_of(dir.path(), "pvc-a.json"));
    delete(storage, "pvc-a", 10);
    delete(storage, "pvc-b", 10);
    fs::remove_file(&record).unwrap();
    fs::create_dir(&record).unwrap();
    assert!(list(storage).is_err() && sweep(storage, i64::MAX).is_err());
    assert!(path_of(storage, "pvc-a/file").exists() && !path_of(storage, "pvc-b").exists());
}
