//! persistentVolumeClaim and ephemeral: from the claim to its PersistentVolume, and to that on the node.

use std::path::PathBuf;

use client::selectors::{matches_any, node_terms};
use client::{Api, volumes};
use k8s_openapi::api::core::v1::{Container, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kube::ResourceExt;

use crate::agent::Agent;
use crate::spec;

use super::{Error, MountedVolume, ReadyVolume, dirs, local, local_storage, mount_options, nfs};

const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// Sets up the volume behind a claim that the Pod names, or that was made for it (`is_own`).
pub(super) async fn set_up(
    agent: &Agent,
    pod: &Pod,
    volume: &Volume,
    name: &str,
    is_own: bool,
) -> Result<ReadyVolume, Error> {
    let unknown = |message| Error::Unknown { volume: volume.name.clone(), message };
    let namespace = spec::namespace(pod);
    let wrap = |why| unknown(format!("error processing PVC {namespace}/{name}: {why}"));
    let claim = claim(agent, namespace, name).await.map_err(wrap)?;
    if is_own {
        volumes::is_of_pod(&claim, namespace, spec::name(pod), spec::uid(pod)).map_err(unknown)?;
    }
    let found = volume_of(agent, &claim).await.map_err(wrap)?;
    let storage = agent.config.local_storage.as_deref();
    storage.map_or(Ok(()), |storage| storage.check(&agent.config, &found)).map_err(wrap)?;
    check_mode(pod, &volume.name, &found).map_err(unknown)?;
    check_affinity(agent, &found).await.map_err(|message| Error::SetUp { volume: found.name_any(), message })?;
    for hooks in &agent.config.pod_hooks {
        hooks.admit_volume(&agent.config, pod, &found).map_err(Error::Denied)?;
    }
    if let Some(storage) = storage {
        let prepared = storage.prepare(&agent.config, &claim, &found).await;
        prepared.map_err(|message| Error::SetUp { volume: found.name_any(), message })?;
    }
    // A Pod that names a claim twice has one mount of it on the node.
    let read_only = !is_own && !is_written(pod, name);
    let csi = kubelet_csi::Spec::of_volume(&found);
    let (path, refresh_at) = match csi.map_err(|message| Error::SetUp { volume: found.name_any(), message })? {
        Some(csi) => super::csi::set_up(agent, pod, &csi, Some(&claim), read_only).await?,
        None => (mount(agent, pod, volume, &found, read_only).await?, None),
    };
    let read_write_once_claim = is_read_write_once(&claim).then(|| name.to_owned());
    let volume = MountedVolume::of_claim(&agent.config, &volume.name, &claim, &found, &path);
    Ok(ReadyVolume { path, refresh_at, read_write_once_claim, volume })
}

/// Fails if the volume's node affinity excludes this node, as it can for a Pod that bypasses the scheduler. The same
/// path or device would hold other data here.
async fn check_affinity(agent: &Agent, volume: &PersistentVolume) -> Result<(), String> {
    // The affinity of a translated disk may name labels that only the scheduler derives.
    let spec = volume.spec.as_ref().filter(|spec| spec.csi.is_some() || client::csi::driver(spec).is_none());
    let Some(terms) = node_terms(spec.and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref())) else {
        return Ok(());
    };
    let (mut updates, name) = (agent.node.subscribe(), &agent.config.node_name);
    let node = updates.wait_for(Option::is_some).await.ok().and_then(|node| node.clone());
    if node.is_some_and(|node| matches_any(&terms, name, node.labels())) {
        return Ok(());
    }
    Err(format!("the volume's node affinity does not match node {name}"))
}

/// Whether one of the Pod's used volumes names this claim without `readOnly`.
fn is_written(pod: &Pod, claim: &str) -> bool {
    let mut sources = super::used(pod).filter_map(|it| it.persistent_volume_claim.as_ref());
    sources.any(|source| source.claim_name == claim && source.read_only != Some(true))
}

/// Whether the claim asks for a single writer. One that also lists ReadWriteMany is meant to be shared.
fn is_read_write_once(claim: &PersistentVolumeClaim) -> bool {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    let has = |wanted: &str| modes.iter().any(|mode| mode == wanted);
    (has("ReadWriteOnce") || has("ReadWriteOncePod")) && !has("ReadWriteMany")
}

/// The claim, if it may be used.
async fn claim(agent: &Agent, namespace: &str, name: &str) -> Result<PersistentVolumeClaim, String> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(agent.client.clone(), namespace);
    let claim = claims.get(name).await.map_err(|e| format!("failed to fetch PVC from API server: {e}"))?;
    let protected = claim.finalizers().iter().any(|one| one == PROTECTION);
    if claim.metadata.deletion_timestamp.is_some() && !protected {
        return Err("PVC is being deleted".to_owned());
    }
    if claim.status.as_ref().and_then(|s| s.phase.as_deref()) != Some("Bound") {
        return Err("PVC is not bound".to_owned());
    }
    Ok(claim)
}

/// The claim's volume, which must be bound to it.
async fn volume_of(agent: &Agent, claim: &PersistentVolumeClaim) -> Result<PersistentVolume, String> {
    let name = volumes::volume_name(claim);
    if name.is_empty() {
        return Err("PVC has empty pvc.Spec.VolumeName".to_owned());
    }
    let all: Api<PersistentVolume> = Api::all(agent.client.clone());
    let volume = all.get(name).await.map_err(|e| format!("failed to fetch PV {name} from API server: {e}"))?;
    let Some(of) = volumes::claimant(&volume) else {
        return Err(format!(
            "found PV object {name} but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim"
        ));
    };
    if of.uid != claim.metadata.uid {
        return Err(format!(
            "found PV object {name} but its pv.Spec.ClaimRef.UID {} does not point to claim.UID {}",
            of.uid.as_deref().unwrap_or_default(),
            claim.metadata.uid.as_deref().unwrap_or_default()
        ));
    }
    Ok(volume)
}

/// File systems are for `volumeMounts`, block devices for `volumeDevices`.
fn check_mode(pod: &Pod, name: &str, volume: &PersistentVolume) -> Result<(), String> {
    let mode = volume.spec.as_ref().and_then(|s| s.volume_mode.as_deref()).unwrap_or("Filesystem");
    let ephemeral = spec::ephemeral_containers(pod);
    let all = || spec::containers(pod).iter().chain(spec::init_containers(pod)).chain(&ephemeral);
    let mounts = |c: &Container| c.volume_mounts.iter().flatten().any(|mount| mount.name == name);
    let devices = |c: &Container| c.volume_devices.iter().flatten().any(|device| device.name == name);
    let wrong = |place| Err(format!("volume {name} has volumeMode {mode}, but is specified in {place}"));
    match mode {
        "Filesystem" if all().any(devices) => wrong("volumeDevices"),
        "Filesystem" => Ok(()),
        _ if all().any(mounts) => wrong("volumeMounts"),
        _ => Ok(()),
    }
}

async fn mount(
    agent: &Agent,
    pod: &Pod,
    volume: &Volume,
    found: &PersistentVolume,
    read_only: bool,
) -> Result<PathBuf, Error> {
    let name = found.name_any();
    let failed = |message| Error::SetUp { volume: name.clone(), message };
    let Some(source) = &found.spec else { return Err(failed("the PersistentVolume has no spec".to_owned())) };
    if let Some(host) = &source.host_path {
        mount_options::report_ignored(agent, pod, &name, &mount_options::of(found, false));
        // As upstream, what belongs to the node keeps its owners.
        return dirs::host_path(&agent.config, host).await.map_err(failed);
    }
    if let Some(local) = &source.local {
        let moved = local_storage::moved(&agent.config, found, local).await.map_err(failed)?;
        return local::set_up(agent, pod, &name, moved.as_ref().unwrap_or(local), found, read_only).await;
    }
    if let Some(nfs) = &source.nfs {
        return nfs::set_up(agent, pod, &name, nfs, mount_options::of(found, read_only)).await.map_err(failed);
    }
    let why = super::unsupported(&client::json::to_value(source).unwrap_or_default());
    let message = format!("failed to get Plugin from volumeSpec for volume {name:?} err={why}");
    Err(Error::Unknown { volume: volume.name.clone(), message })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use serde_json::json;

    use super::*;

    #[test]
    fn modes_and_places_belong_together() {
        let pod = |field: &str| -> Pod {
            serde_json::from_value(json!({"spec": {"containers": [{"name": "c", field:
                [{"name": "v", "mountPath": "/v", "devicePath": "/dev/v"}]}]}}))
            .unwrap()
        };
        let volume =
            |mode: &str| -> PersistentVolume { serde_json::from_value(json!({"spec": {"volumeMode": mode}})).unwrap() };
        for (field, mode, ok) in [
            ("volumeMounts", "Filesystem", true),
            ("volumeDevices", "Filesystem", false),
            ("volumeMounts", "Block", false),
            ("volumeDevices", "Block", true),
        ] {
            let got = check_mode(&pod(field), "v", &volume(mode));
            let want = format!("volume v has volumeMode {mode}, but is specified in {field}");
            assert_eq!(got, if ok { Ok(()) } else { Err(want) });
        }
    }
}
