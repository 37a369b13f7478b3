//! Removing images: failures lose nothing, and garbage collection frees space but spares what is in use.

use std::fs;
use std::path::PathBuf;

use kubelet_runtime::images::{BUILD_CACHE, Origin, Store};

use crate::mock::Puller;
use crate::store::add_image;

fn layers(store: &Store, id: &str) -> Vec<String> {
    store.find(id).unwrap().unwrap().1.layers
}

fn root(store: &Store) -> PathBuf {
    store.scratch().unwrap().path().ancestors().nth(2).unwrap().to_owned()
}

#[test]
#[ignore = "needs root"]
fn an_image_stays_whole_if_the_index_cannot_be_written() {
    let node = Puller::new();
    let store = &node.store;
    let id = add_image(store, &["file"], "app", Origin::Cox);
    fs::create_dir(root(store).join("images.tmp")).unwrap();
    store.remove(&id).unwrap_err();
    assert!(store.has_layers(&layers(store, &id)) && store.config(&id).is_ok());
}

#[test]
#[ignore = "needs root"]
fn an_image_without_its_config_can_be_listed_and_removed() {
    let node = Puller::new();
    let id = add_image(&node.store, &["file"], "app", Origin::Cox);
    fs::remove_file(root(&node.store).join("content").join(id.replace(':', "/"))).unwrap();
    assert_eq!(node.store.list().unwrap()[0].id, id);
    node.store.remove(&id).unwrap();
    assert!(node.store.list().unwrap().is_empty());
}

#[test]
#[ignore = "needs root"]
fn layers_stay_while_a_container_state_is_unreadable() {
    let node = Puller::new();
    let store = &node.store;
    let id = add_image(store, &["file"], "app", Origin::Cox);
    let (layers, state) = (layers(store, &id), root(store).join("containers/c/state.json"));
    fs::create_dir_all(state.parent().unwrap()).unwrap();
    fs::write(&state, serde_json::json!({ "layers": layers }).to_string()).unwrap();
    store.remove(&id).unwrap();
    fs::remove_file(&state).unwrap();
    fs::create_dir(&state).unwrap();
    assert!(store.collect_layers().unwrap_err().to_string().contains("state.json"));
    assert!(store.has_layers(&layers));
}

#[test]
#[ignore = "needs root"]
fn garbage_collection_spares_what_docker_has_taken_since_the_listing() {
    let node = Puller::new();
    let store = &node.store;
    let [marked, running, cached] =
        ["marked", "running", "cached"].map(|name| add_image(store, &[name], name, Origin::Shared));
    assert!(store.list().unwrap().iter().all(|image| !image.pinned));
    let (of_container, of_cache) = (layers(store, &running), layers(store, &cached));
    store.mark(&marked, Origin::Docker).unwrap();
    store.retain("docker", "container", &of_container).unwrap();
    store.retain(BUILD_CACHE, "step", &of_cache).unwrap();
    assert!(store.list().unwrap().iter().all(|image| image.pinned == (image.id != cached)));
    assert_eq!([&marked, &running, &cached].map(|id| store.collect_image(id).unwrap()), [false, false, true]);

    store.remove(&running).unwrap();
    assert_eq!(store.collect_layers().unwrap(), 0);
    assert_eq!(store.collect_layers_and_build_cache().unwrap(), "cached".len() as u64);
    assert!(store.has_layers(&of_container) && store.has_layers(&layers(store, &marked)));
    assert!(!store.has_layers(&of_cache));
}
