//! Writes the image as an OCI layout in a tar file, with the `manifest.json` that Docker's classic image store reads.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};
use tar::EntryType;

use super::layer::{Layer, digest, header};
use super::{COX, VERSION};
use crate::command::output;
use crate::dist::Metadata;

const NAME: &str = "coxswain";
const TAGS: [&str; 2] = [VERSION, "latest"];
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

struct Archive(tar::Builder<File>);

struct Blob {
    descriptor: Value,
    path: String,
}

impl Archive {
    fn file(&mut self, name: &str, content: &[u8]) -> Result<()> {
        Ok(self.0.append_data(&mut header(EntryType::Regular, 0o644, content.len()), name, content)?)
    }

    fn blob(&mut self, media_type: &str, content: &[u8]) -> Result<Blob> {
        let digest = digest(content);
        let path = format!("blobs/{}", digest.replace(':', "/"));
        self.file(&path, content)?;
        Ok(Blob { descriptor: json!({"mediaType": media_type, "digest": digest, "size": content.len()}), path })
    }
}

/// Writes an image of `layers`, the lowest first, to `path`.
pub(super) fn write(layers: &[&Layer], metadata: &Metadata, path: &Path) -> Result<()> {
    let mut archive = Archive(tar::Builder::new(File::create(path)?));
    for directory in ["blobs", "blobs/sha256"] {
        archive.0.append_data(&mut header(EntryType::Directory, 0o755, 0), directory, std::io::empty())?;
    }
    let config = archive.blob(CONFIG, config(layers, metadata)?.to_string().as_bytes())?;
    let layers = layers.iter().map(|layer| archive.blob(LAYER, &layer.gzip)).collect::<Result<Vec<_>>>()?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config.descriptor,
        "layers": Vec::from_iter(layers.iter().map(|layer| &layer.descriptor)),
    });
    let manifest = archive.blob(MANIFEST, manifest.to_string().as_bytes())?;
    let tagged = TAGS.map(|tag| {
        let mut descriptor = manifest.descriptor.clone();
        descriptor["platform"] = json!({"os": "linux", "architecture": metadata.arch.debian()});
        descriptor["annotations"] = json!({
            "io.containerd.image.name": format!("docker.io/library/{NAME}:{tag}"),
            "org.opencontainers.image.ref.name": tag,
        });
        descriptor
    });
    let docker = json!([{
        "Config": config.path,
        "RepoTags": TAGS.map(|tag| format!("{NAME}:{tag}")),
        "Layers": Vec::from_iter(layers.iter().map(|layer| &layer.path)),
    }]);
    for (name, document) in [
        ("index.json", json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": tagged})),
        ("manifest.json", docker),
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
    ] {
        archive.file(name, document.to_string().as_bytes())?;
    }
    Ok(archive.0.finish()?)
}

fn config(layers: &[&Layer], metadata: &Metadata) -> Result<Value> {
    let time = format!("--date=@{}", metadata.commit_time.trim());
    let created = output(Command::new("date").args(["--utc", &time, "+%FT%TZ"]))?;
    Ok(json!({
        "created": created.trim(),
        "os": "linux",
        "architecture": metadata.arch.debian(),
        "config": {
            // No wrapper: cox acts as the container's init when it is PID 1.
            "Entrypoint": [COX],
            "Cmd": ["up"],
            "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
            // Pods' overlay mounts cannot have their upper directories on the container's own overlay.
            "Volumes": {"/var/lib/cox": {}},
            "ExposedPorts": {"6443/tcp": {}, "80/tcp": {}, "443/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "Coxswain",
                "org.opencontainers.image.description": "Kubernetes cluster in one binary",
                "org.opencontainers.image.version": VERSION,
            },
        },
        "rootfs": {"type": "layers", "diff_ids": Vec::from_iter(layers.iter().map(|layer| &layer.diff_id))},
        "history": vec![json!({"created": created.trim(), "created_by": "cargo xtask image"}); layers.len()],
    }))
}
