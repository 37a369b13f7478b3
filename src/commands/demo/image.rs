//! Builds the demo image from the running executable and the shared libraries that it has loaded.
//!
//! The layer is generated twice, once to compute its digest and once into the image store, so it is never held in
//! memory or in a temporary file.

use std::ffi::{CStr, OsStr, c_int, c_void};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use kubelet_runtime::images::{Store, digest_of};
use nix::libc;
use serde_json::json;
use sha2::{Digest as _, Sha256};

/// The image name. The tag is derived from the content, so a new binary rolls out new Pods.
const REPOSITORY: &str = "localhost/cox-demo";
const TAG_LENGTH: usize = 12;
/// Paths in the image.
const EXECUTABLE: &str = "/cox";
const LIBRARY_DIR: &str = "/libraries";
const BUFFER_BYTES: usize = 64 << 10;

/// A file to copy into the image.
struct Entry {
    source: PathBuf,
    target: PathBuf,
}

/// Adds the image to the store unless it is already there, and returns its name.
pub fn build(store: &Store) -> Result<String> {
    let entries = entries();
    let mut hasher = Hasher(Sha256::new());
    write_layer(&entries, &mut hasher)?;
    let digest: String = hasher.0.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    let config = serde_json::to_vec(&json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": {
            "Entrypoint": [EXECUTABLE, super::SERVE],
            "Env": [format!("LD_LIBRARY_PATH={LIBRARY_DIR}")],
            "User": "65534:65534",
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    }))?;
    let tag: String = digest_of(&config).trim_start_matches("sha256:").chars().take(TAG_LENGTH).collect();
    let name = format!("{REPOSITORY}:{tag}");
    if store.find(&name)?.is_none() {
        import(store, &name, &config, &entries)?;
    }
    Ok(name)
}

/// The names of the demo images that other versions of the binary built.
pub fn outdated(store: &Store, current: &str) -> Result<Vec<String>> {
    let is_demo = |name: &str| {
        let tag = name.strip_prefix(REPOSITORY).and_then(|rest| rest.strip_prefix(':'));
        tag.is_some_and(|tag| tag.len() == TAG_LENGTH && tag.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let images = store.all()?;
    let names = images.by_id.values().flat_map(|record| &record.tags);
    Ok(names.filter(|name| is_demo(name) && *name != current).cloned().collect())
}

fn import(store: &Store, name: &str, config: &[u8], entries: &[Entry]) -> Result<()> {
    let (reader, mut writer) = io::pipe().context("create a pipe")?;
    std::thread::scope(|scope| {
        let producer = std::thread::Builder::new().spawn_scoped(scope, move || write_layer(entries, &mut writer))?;
        // This closes the pipe when it returns, which ends a producer that is still writing.
        let imported = store.import(name, config, &mut BufReader::with_capacity(BUFFER_BYTES, reader));
        let produced = producer.join().map_err(|_| anyhow!("the thread that writes the layer panicked"))?;
        let is_closed_pipe = |error: &anyhow::Error| {
            error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
        };
        match produced {
            Err(error) if !is_closed_pipe(&error) => Err(error),
            _ => imported.map(drop).context("write the image to the node's image store"),
        }
    })
}

/// Writes an uncompressed layer. Times and owners are fixed, so the same files give the same digest.
fn write_layer(entries: &[Entry], out: &mut dyn Write) -> Result<()> {
    let header = |kind, size| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(0o755);
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        header
    };
    let mut tar = tar::Builder::new(BufWriter::with_capacity(BUFFER_BYTES, out));
    let relative = |path: &Path| path.strip_prefix("/").unwrap_or(path).to_owned();
    let parents = entries.iter().flat_map(|entry| entry.target.ancestors().skip(1)).map(relative);
    for directory in parents.filter(|path| path != Path::new("")).collect::<std::collections::BTreeSet<_>>() {
        tar.append_data(&mut header(tar::EntryType::Directory, 0), directory, io::empty())?;
    }
    for Entry { source, target } in entries {
        let mut append = || -> io::Result<()> {
            let file = File::open(source)?;
            tar.append_data(&mut header(tar::EntryType::Regular, file.metadata()?.len()), relative(target), file)
        };
        append().with_context(|| format!("copy {}", source.display()))?;
    }
    Ok(tar.into_inner()?.flush()?)
}

struct Hasher(Sha256);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The executable and, if it is dynamically linked, its interpreter and libraries.
fn entries() -> Vec<Entry> {
    /// Collects one loaded object into the `Vec<Entry>` that `entries` points to.
    unsafe extern "C" fn collect(info: *mut libc::dl_phdr_info, _size: usize, entries: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid `info`, and the caller below passes an exclusive pointer to its vector.
        let (info, entries) = unsafe { (&*info, &mut *entries.cast::<Vec<Entry>>()) };
        // The executable has no name, or the one that it was started with. It is always the first object.
        if entries.is_empty() {
            entries.push(Entry { source: "/proc/self/exe".into(), target: EXECUTABLE.into() });
        } else if !info.dlpi_name.is_null() {
            // SAFETY: a name is a NUL-terminated string that is valid during the callback. `getauxval` only reads.
            let (name, interpreter) = unsafe { (CStr::from_ptr(info.dlpi_name), libc::getauxval(libc::AT_BASE)) };
            entries.extend(library(Path::new(OsStr::from_bytes(name.to_bytes())), info.dlpi_addr == interpreter));
        }
        0
    }

    // /proc/self/maps would not do: it resolves symbolic links, and the loader looks libraries up by their link names.
    let mut entries: Vec<Entry> = Vec::new();
    // SAFETY: `collect` has the required signature and uses the pointer only during this call.
    unsafe { libc::dl_iterate_phdr(Some(collect), (&raw mut entries).cast()) };
    entries
}

/// Where a loaded object goes in the image. Returns `None` for the vDSO, which is not a file.
fn library(path: &Path, is_interpreter: bool) -> Option<Entry> {
    // A library that cannot be inspected stays, so that copying it reports the error.
    if matches!(util::fs::is_file(path), Ok(false)) {
        return None;
    }
    // The kernel opens the interpreter by the path in the executable's header.
    let target = if is_interpreter { path.to_owned() } else { Path::new(LIBRARY_DIR).join(path.file_name()?) };
    Some(Entry { source: path.to_owned(), target })
}
