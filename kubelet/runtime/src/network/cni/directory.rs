//! Which of the files in a CNI configuration directory applies to new Pods.
//!
//! It is the first by name, as with containerd. The directory is read for each Pod, so a change needs no restart.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::Value;

use super::list::List;
use super::parse::{self, PluginFile};
use super::published::{FILE_NAME, PLUGIN_TYPE};
use super::switch::{Record, Stamp};
use crate::config::NetworkRole;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Plugins in the folder that has a network's name.
const MAX_PLUGIN_FILES: usize = 64;
/// The bridge that the plugins `bridge` and `flannel` use unless they are given another.
const DEFAULT_BRIDGE: &str = "cni0";

/// A configuration file.
pub(super) struct Entry {
    pub path: PathBuf,
    text: Vec<u8>,
    pub stamp: Stamp,
    /// The files in the folder that has the network's name. An error counts only if the configuration is used.
    plugin_files: Result<Vec<PluginFile>, String>,
}

impl Entry {
    /// `None` if it is not a regular file, or has been removed since the directory was listed.
    fn read(path: PathBuf) -> io::Result<Option<Self>> {
        let Some((text, modified)) = read_file(&path)? else { return Ok(None) };
        let folder = parse::folder(&text).map(|name| path.with_file_name(name));
        let plugin_files = folder.map_or(Ok(Vec::new()), |folder| plugin_files(&folder).map_err(|e| e.to_string()));
        Ok(Some(Self { path, stamp: Stamp::new(&text, modified), text, plugin_files }))
    }

    pub fn is_ours(&self) -> bool {
        self.path.ends_with(FILE_NAME)
    }

    /// Whether it names our plugin or our file. Each plugin that delegates has its own field for that.
    fn calls_built_in(&self) -> bool {
        let calls = |text: &[u8]| {
            let text = match serde_json::from_slice::<Value>(text) {
                // A user's own network may have our name.
                Ok(Value::Object(mut fields)) => {
                    fields.remove("name");
                    Value::Object(fields).to_string()
                }
                _ => String::from_utf8_lossy(text).into_owned(),
            };
            text.contains(FILE_NAME) || text.contains(&format!("\"{PLUGIN_TYPE}\""))
        };
        let mut files = self.plugin_files.iter().flatten().filter(|_| self.is_conflist());
        self.is_ours() || calls(&self.text) || files.any(|file| calls(&file.text))
    }

    fn is_conflist(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "conflist")
    }

    /// An agent that is left running writes its file again, which changes nothing. But Multus writes the same text as
    /// an earlier installation did, and that must count.
    fn is_leftover(&self, record: &Record) -> bool {
        let recorded = record.leftovers.get(&self.path);
        recorded
            .is_some_and(|old| if self.calls_built_in() { *old == self.stamp } else { old.has_text_of(&self.stamp) })
    }

    /// Fails if the configuration uses plugin files, and they could not be read.
    fn check_plugin_files(&self) -> io::Result<()> {
        match &self.plugin_files {
            Err(error) if self.is_conflist() => Err(io::Error::other(error.clone())),
            _ => Ok(()),
        }
    }

    fn parse(&self) -> io::Result<List> {
        self.check_plugin_files()?;
        let files = self.plugin_files.as_deref().unwrap_or_default();
        let list = parse::list(&self.text, self.is_conflist(), files).map_err(|error| {
            let error = util::redact::parse_error(&error);
            io::Error::other(format!("invalid cni config {}: {error}", self.path.display()))
        })?;
        Ok(List { calls_built_in: self.calls_built_in(), ..list })
    }
}

/// A file's content and the time of its last change. `None` if there is no regular file.
fn read_file(path: &Path) -> io::Result<Option<(Vec<u8>, SystemTime)>> {
    if !util::fs::is_file(path)? {
        return Ok(None);
    }
    let read = || -> io::Result<(Vec<u8>, SystemTime)> {
        let (file, mut text) = (File::open(path)?, Vec::new());
        let modified = file.metadata()?.modified()?;
        if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut text)? as u64 > MAX_FILE_BYTES {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than 1 MiB"));
        }
        Ok((text, modified))
    };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("read cni config {}: {error}", path.display()))),
        Ok(found) => Ok(Some(found)),
    }
}

/// The paths in a directory, by name. A directory that does not exist has none.
fn paths_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(util::fs::list(directory)?.into_iter().map(|entry| entry.path).collect())
}

fn plugin_files(folder: &Path) -> io::Result<Vec<PluginFile>> {
    let mut paths = if util::fs::is_file(folder)? { Vec::new() } else { paths_in(folder)? };
    paths.retain(|path| path.extension().is_some_and(|it| it == "conf"));
    if paths.len() > MAX_PLUGIN_FILES {
        return Err(io::Error::other(format!("{} has more than {MAX_PLUGIN_FILES} plugins", folder.display())));
    }
    let read = |path: PathBuf| Ok(read_file(&path)?.map(|(text, _)| PluginFile { path, text }));
    paths.into_iter().map(read).filter_map(io::Result::transpose).collect()
}

/// The configuration files, by name. Each is read when the iterator reaches it.
pub(super) fn entries(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
    let mut paths = paths_in(directory)?;
    paths.retain(|path| {
        let has_extension = path.extension().is_some_and(|it| it == "conf" || it == "conflist" || it == "json");
        // Installing podman adds this network for its own containers. No Service reaches a Pod in it.
        let is_podmans = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("87-podman"));
        has_extension && !is_podmans
    });
    Ok(paths.into_iter().filter_map(|path| Entry::read(path).transpose()))
}

/// As [`entries`], without the leftovers that the runtime in `root` has recorded.
fn current_entries(directory: &Path, root: &Path) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
    let record = Record::load(root)?;
    let is_leftover = move |entry: &Entry| !entry.is_ours() && entry.is_leftover(&record);
    Ok(entries(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(&is_leftover)))
}

/// The plugins that connect new Pods, or `None` if the runtime does that itself. An invalid file is an error, because
/// a typing mistake must not put Pods on another network than their neighbours.
pub(super) fn select(directory: &Path, root: &Path, role: NetworkRole) -> io::Result<Option<List>> {
    for entry in current_entries(directory, root)? {
        let entry = entry?;
        if entry.calls_built_in() && !matches!(role, NetworkRole::Primary { .. }) {
            continue;
        }
        let list = entry.parse()?;
        if list.plugins.iter().any(|plugin| plugin.kind != PLUGIN_TYPE) {
            return Ok(Some(list));
        }
    }
    Ok(None)
}

/// Whether the directory has a configuration, valid or not, of another network than the built-in one. `root` is the
/// runtime's directory.
///
/// # Errors
/// A file that could change the result cannot be read.
pub fn has_configuration(directory: &Path, root: &Path) -> io::Result<bool> {
    for entry in current_entries(directory, root)? {
        let entry = entry?;
        if !entry.calls_built_in() {
            return entry.check_plugin_files().map(|()| true);
        }
    }
    Ok(false)
}

/// The files that are ignored, because they were there before the built-in network was. For messages: it is
/// empty after an error.
#[must_use]
pub fn leftovers(directory: &Path, root: &Path) -> Vec<PathBuf> {
    try_leftovers(directory, root).unwrap_or_default()
}

/// As [`leftovers`], but fails if the directory or a recorded file cannot be read.
pub(super) fn try_leftovers(directory: &Path, root: &Path) -> io::Result<Vec<PathBuf>> {
    let record = Record::load(root)?;
    let mut found = Vec::new();
    for path in paths_in(directory)?.into_iter().filter(|path| record.leftovers.contains_key(path)) {
        found.extend(Entry::read(path)?.filter(|entry| entry.is_leftover(&record)).map(|entry| entry.path));
    }
    Ok(found)
}

/// Other plugins' files that chain or delegate to the built-in network. They are skipped while that is replaced.
#[must_use]
pub fn dependents(directory: &Path) -> Vec<PathBuf> {
    let all = entries(directory).into_iter().flatten().flatten();
    all.filter(|entry| entry.calls_built_in() && !entry.is_ours()).map(|entry| entry.path).collect()
}

/// The plugin that gives Pods their default network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MainPlugin {
    /// The name of its program.
    pub kind: String,
    /// The Linux bridge to which it attaches Pods, if it is known to use one.
    pub bridge: Option<String>,
}

/// The main plugin of a node whose built-in network is replaced. `None` while there is no valid configuration.
///
/// # Errors
/// A file that could change the result cannot be read.
pub fn main_plugin(directory: &Path) -> io::Result<Option<MainPlugin>> {
    for entry in entries(directory)? {
        let entry = entry?;
        entry.check_plugin_files()?;
        let Ok(list) = entry.parse() else { break };
        let Some(plugin) = list.plugins.first() else { break };
        // Multus delegates to the next file.
        if list.calls_built_in || plugin.kind.starts_with("multus") {
            continue;
        }
        let delegate = plugin.settings.get("delegate").unwrap_or(&Value::Null);
        let name = match plugin.kind.as_str() {
            "bridge" => Some(plugin.settings.get("bridge")),
            "flannel" if delegate.get("type").is_none_or(|kind| kind == "bridge") => Some(delegate.get("bridge")),
            _ => None,
        };
        let bridge = name.map(|name| name.and_then(Value::as_str).unwrap_or(DEFAULT_BRIDGE).to_owned());
        return Ok(Some(MainPlugin { kind: plugin.kind.clone(), bridge }));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use std::fs;

    use serde_json::json;

    use super::super::switch;
    use super::*;
    use crate::config::Config;

    const PRIMARY: NetworkRole = NetworkRole::Primary { ignores_leftovers: true };

    struct Node(tempfile::TempDir);

    impl Node {
        fn new() -> Self {
            let node = Self(tempfile::tempdir().unwrap());
            for name in ["net.d", "runtime/sandboxes"] {
                fs::create_dir_all(node.0.path().join(name)).unwrap();
            }
            node
        }

        fn directory(&self) -> PathBuf {
            self.0.path().join("net.d")
        }

        fn root(&self) -> PathBuf {
            self.0.path().join("runtime")
        }

        /// Writes a list with these plugins, whose network is named after the file.
        fn write(&self, file: &str, plugins: &Value) {
            fs::write(self.directory().join(file), json!({"name": file, "plugins": plugins}).to_string()).unwrap();
        }

        fn start(&self, network_role: NetworkRole) {
            let cni_conf_dir = Some(self.directory());
            switch::apply(&Config { cni_conf_dir, network_role, ..Config::new(self.0.path(), "0123abcd") }).unwrap();
            fs::write(self.root().join("ipam.json"), "{}").unwrap();
        }

        fn selected(&self, role: NetworkRole) -> Option<String> {
            select(&self.directory(), &self.root(), role).unwrap().map(|list| list.name)
        }
    }

    #[test]
    fn podmans_default_network_and_our_unchanged_file_are_skipped() {
        let node = Node::new();
        node.write("87-podman-bridge.conflist", &json!([{"type": "bridge"}]));
        node.write(FILE_NAME, &json!([{"type": PLUGIN_TYPE}]));
        assert_eq!(node.selected(PRIMARY), None);
        assert!(!has_configuration(&node.directory(), &node.root()).unwrap());
        node.write("99-pods.conf", &json!([{"type": "bridge"}]));
        assert_eq!(node.selected(PRIMARY).as_deref(), Some("99-pods.conf"));
        assert!(has_configuration(&node.directory(), &node.root()).unwrap());
    }

    #[test]
    fn a_file_that_calls_the_built_in_network_counts_only_while_that_is_in_use() {
        let node = Node::new();
        node.write("00-multus.conf", &json!([{"type": "multus-shim", "clusterNetwork": format!("/host/{FILE_NAME}")}]));
        assert!(select(&node.directory(), &node.root(), PRIMARY).unwrap().unwrap().calls_built_in);
        assert!(!has_configuration(&node.directory(), &node.root()).unwrap());
        assert_eq!(node.selected(NetworkRole::Replaced), None);
        node.write(FILE_NAME, &json!([{"type": PLUGIN_TYPE}]));
        node.write("10-flannel.conflist", &json!([{"type": "flannel"}]));
        assert_eq!(dependents(&node.directory()), [node.directory().join("00-multus.conf")]);
    }

    #[test]
    fn another_network_may_have_the_name_of_ours() {
        let node = Node::new();
        let list = json!({"name": PLUGIN_TYPE, "plugins": [{"type": "bridge"}]});
        fs::write(node.directory().join("10-pods.conflist"), list.to_string()).unwrap();
        assert_eq!(node.selected(NetworkRole::Replaced).as_deref(), Some(PLUGIN_TYPE));
        assert!(has_configuration(&node.directory(), &node.root()).unwrap());
    }

    #[test]
    fn a_new_node_ignores_what_it_finds_until_that_changes() {
        let node = Node::new();
        let multus = json!([{"type": "multus", "delegates": [{"type": PLUGIN_TYPE}]}]);
        node.write("00-multus.conf", &multus);
        node.write("10-calico.conflist", &json!([{"type": "calico"}]));
        node.start(PRIMARY);
        node.start(PRIMARY);
        assert_eq!((node.selected(PRIMARY), leftovers(&node.directory(), &node.root()).len()), (None, 2));
        node.write("10-calico.conflist", &json!([{"type": "calico", "mtu": 1400}]));
        assert_eq!(node.selected(PRIMARY).as_deref(), Some("10-calico.conflist"));
        File::open(node.directory().join("00-multus.conf")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(node.selected(PRIMARY).as_deref(), Some("00-multus.conf"));
    }

    #[test]
    fn an_upgraded_node_keeps_its_plugin_and_one_that_switches_back_drops_it() {
        let node = Node::new();
        fs::write(node.root().join("ipam.json"), "{}").unwrap();
        node.write("10-flannel.conflist", &json!([{"type": "flannel"}]));
        for (role, is_used) in
            [(PRIMARY, true), (NetworkRole::Replaced, true), (PRIMARY, false), (NetworkRole::Replaced, true)]
        {
            node.start(role);
            node.write("10-flannel.conflist", &json!([{"type": "flannel"}]));
            assert_eq!(node.selected(role).is_some(), is_used, "{role:?}");
        }
    }

    #[test]
    fn the_main_plugin_is_found_behind_multus() {
        let node = Node::new();
        node.write("00-multus.conf", &json!([{"type": "multus-shim"}]));
        assert_eq!(main_plugin(&node.directory()).unwrap(), None);
        for (plugin, bridge) in [
            (json!({"type": "flannel", "delegate": {"hairpinMode": true}}), Some("cni0")),
            (json!({"type": "flannel", "delegate": {"type": "ipvlan"}}), None),
            (json!({"type": "bridge", "bridge": "pods"}), Some("pods")),
            (json!({"type": "cilium-cni"}), None),
        ] {
            node.write("10-main.conflist", &json!([plugin, {"type": "portmap"}]));
            let found = main_plugin(&node.directory()).unwrap().unwrap();
            assert_eq!((Some(found.kind.as_str()), found.bridge.as_deref()), (plugin["type"].as_str(), bridge));
        }
    }

    #[test]
    fn the_plugins_in_the_networks_folder_follow_the_inlined_ones() {
        let node = Node::new();
        let write = |path: &str, value: Value| fs::write(node.directory().join(path), value.to_string()).unwrap();
        let select = || select(&node.directory(), &node.root(), PRIMARY).map(Option::unwrap);
        let kinds = || select().unwrap().plugins.into_iter().map(|plugin| plugin.kind).collect::<Vec<_>>();
        fs::create_dir(node.directory().join("pods")).unwrap();
        for (file, kind) in [("pods/20.conf", "portmap"), ("pods/10.conf", "ptp"), ("pods/30.conf.off", "tuning")] {
            write(file, json!({"type": kind}));
        }
        write("10.conflist", json!({"name": "pods"}));
        assert_eq!(kinds(), ["ptp", "portmap"]);
        write("10.conflist", json!({"name": "pods", "plugins": [{"type": "bridge"}]}));
        assert_eq!(kinds(), ["bridge", "ptp", "portmap"]);
        write("pods/00.conf", json!({"type": PLUGIN_TYPE}));
        assert!(select().unwrap().calls_built_in);
        write("pods/40.conf", json!({"mtu": 1400}));
        assert!(select().unwrap_err().to_string().contains("pods/40.conf: missing field `type`"));
        write("10.conflist", json!({"name": "pods", "plugins": [{"type": "bridge"}], "loadOnlyInlinedPlugins": true}));
        assert_eq!(kinds(), ["bridge"]);
        write("10.conflist", json!({"name": "pods", "loadOnlyInlinedPlugins": true}));
        assert!(select().is_err());
    }

    #[test]
    fn an_oversized_file_is_an_error() {
        let node = Node::new();
        File::create(node.directory().join("10-big.conf")).unwrap().set_len(MAX_FILE_BYTES + 1).unwrap();
        let error = select(&node.directory(), &node.root(), PRIMARY).unwrap_err().to_string();
        assert!(error.contains("10-big.conf") && error.contains("larger than 1 MiB"), "{error}");
    }

    #[test]
    fn an_unreadable_file_is_neither_absent_nor_another_network() {
        let node = Node::new();
        std::os::unix::fs::symlink("10-loop.conf", node.directory().join("10-loop.conf")).unwrap();
        assert!(select(&node.directory(), &node.root(), PRIMARY).is_err());
        assert!(has_configuration(&node.directory(), &node.root()).is_err());
    }
}
