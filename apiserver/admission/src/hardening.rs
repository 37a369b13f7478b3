//! The plugins that the CIS benchmark asks for and that are off by default: AlwaysPullImages, DenyServiceExternalIPs.

use api::{FieldError, Gvr, Object, Path, Status, object};
use apiserver_auth::Objects;
use json::Value;
use views::core::v1::{Container, Pod, Service};

use crate::{Operation, Plugin, Request};

/// The plugins that run only if `--enable-admission-plugins` names them.
pub const NAMES: [&str; 2] = ["AlwaysPullImages", "DenyServiceExternalIPs"];

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

fn is_write_of(resource: &str, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
    let is_write = matches!(operation, Operation::Create | Operation::Update);
    is_write && gvr.group.is_empty() && gvr.resource == resource && subresource.is_empty()
}

/// Makes every Pod pull its images, so that it cannot use one that a node pulled with another Pod's credentials.
pub struct AlwaysPullImages;

/// The containers of each of the [`CONTAINER_LISTS`]. Ephemeral containers have all fields of ordinary ones.
fn containers(pod: &Object) -> [impl Iterator<Item = Container<'_>>; 3] {
    let spec = Pod::of_map(pod).spec();
    let lists =
        [spec.init_containers().as_slice(), spec.containers().as_slice(), spec.ephemeral_containers().as_slice()];
    lists.map(|list| list.iter().map(Container::of))
}

fn images(pod: &Object) -> impl Iterator<Item = &str> {
    containers(pod).into_iter().flatten().map(Container::image)
}

/// Pull policies are immutable, so a Pod from before the plugin was enabled could otherwise never be updated.
fn adds_no_image(request: &Request<'_>) -> bool {
    let (Some(new), Some(old)) = (&request.object, request.old) else { return false };
    images(new).all(|image| images(old).any(|known| known == image))
}

impl Plugin for AlwaysPullImages {
    fn name(&self) -> &'static str {
        NAMES[0]
    }

    fn handles(&self, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
        is_write_of("pods", operation, gvr, subresource)
    }

    fn admit(&self, request: &mut Request<'_>, _: &dyn Objects) -> Result<(), Status> {
        if adds_no_image(request) {
            return Ok(());
        }
        let Some(pod) = &mut request.object else { return Ok(()) };
        for (key, list) in object::child_mut(pod, "spec").iter_mut() {
            for item in list.as_array_mut().into_iter().flatten() {
                let (holder, field) = match key.as_str() {
                    "volumes" => (item.get_mut("image"), "pullPolicy"),
                    key if CONTAINER_LISTS.contains(&key) => (Some(item), "imagePullPolicy"),
                    _ => break,
                };
                if let Some(holder) = holder.and_then(Value::as_object_mut) {
                    holder.insert(field, "Always".into());
                }
            }
        }
        Ok(())
    }

    /// A mutating webhook may have changed the policy since `admit`.
    fn validate(&self, request: &Request<'_>, _: &dyn Objects) -> Result<(), Status> {
        let Some(pod) = request.object.as_ref().filter(|_| !adds_no_image(request)) else { return Ok(()) };
        let check = |list: &str, index: usize, field: &str, policy: &str| {
            if policy == "Always" {
                return Ok(());
            }
            let path = Path::new("spec").child(list).index(index).child(field);
            Err(request.forbidden(&FieldError::not_supported(&path, policy, &["Always"]).to_string()))
        };
        for (list, containers) in CONTAINER_LISTS.into_iter().zip(containers(pod)) {
            for (index, container) in containers.enumerate() {
                check(list, index, "imagePullPolicy", container.image_pull_policy())?;
            }
        }
        for (index, volume) in Pod::of_map(pod).spec().volumes().iter().enumerate() {
            if volume.image().is_set() {
                check("volumes", index, "image.pullPolicy", volume.image().pull_policy())?;
            }
        }
        Ok(())
    }
}

/// Rejects new entries in a Service's `externalIPs`, with which a user could intercept traffic to any address.
pub struct DenyServiceExternalIps;

impl Plugin for DenyServiceExternalIps {
    fn name(&self) -> &'static str {
        NAMES[1]
    }

    fn handles(&self, operation: Operation, gvr: &Gvr, subresource: &str) -> bool {
        is_write_of("services", operation, gvr, subresource)
    }

    fn validate(&self, request: &Request<'_>, _: &dyn Objects) -> Result<(), Status> {
        let Some(service) = &request.object else { return Ok(()) };
        let existing = request.old.map(|old| Service::of_map(old).spec().external_ips());
        let is_known = |address| existing.is_some_and(|existing| existing.contains(address));
        if Service::of_map(service).spec().external_ips().iter().all(is_known) {
            return Ok(());
        }
        Err(request.forbidden("Use of external IPs is denied by admission control"))
    }
}
