//! Reads objects through the generated views.

use json::json;

use crate::core::v1::{Pod, Service};
use crate::{ConditionType, IntOrString, PodPhase, ServiceType};

#[test]
fn fields_are_read_by_their_published_names_and_types() {
    let value = json!({
        "metadata": {"labels": {"app": "web"}, "ownerReferences": [{"name": "a"}, {"name": "b", "controller": true}]},
        "spec": {"hostPID": true, "priority": 0, "volumes": [{"emptyDir": {}}]},
        "status": {"phase": "Failed", "podIPs": [{"ip": "::1"}], "conditions": [{"type": "Ready", "status": "Unknown"}]},
    });
    let pod = Pod::of(&value);
    assert_eq!(Vec::from_iter(pod.metadata().labels().iter()), [("app", "web")]);
    assert_eq!(pod.metadata().controller().map(|owner| owner.name()), Some("b"));
    assert_eq!((pod.spec().host_pid(), pod.spec().priority()), (Some(true), Some(0)));
    assert!(pod.spec().volumes().iter().any(|volume| volume.empty_dir().is_set() && !volume.secret().is_set()));
    assert_eq!(pod.status().phase(), Some(PodPhase::Failed));
    assert_eq!(pod.status().pod_ips().first().map(|address| address.ip()), Some("::1"));
    assert!(!pod.is_ready() && !pod.status().conditions().is_false(ConditionType::Ready));

    let value = json!({"spec": {"type": "ClusterIP", "ports": [{"targetPort": 80}, {"targetPort": "http"}, {}]}});
    let spec = Service::of(&value).spec();
    assert_eq!(spec.type_(), Some(ServiceType::ClusterIp));
    let targets = Vec::from_iter(spec.ports().iter().map(|port| port.target_port()));
    assert_eq!(targets, [Some(IntOrString::Int(80)), Some(IntOrString::String("http")), None]);
}

#[test]
fn absent_and_mistyped_fields_are_empty() {
    let mistyped = json!({"metadata": [], "spec": {"nodeName": 1, "containers": {}}, "status": {"phase": "Other"}});
    for value in [json!(null), json!("text"), mistyped] {
        let pod = Pod::of(&value);
        assert_eq!((pod.spec().node_name(), pod.status().phase()), ("", None));
        assert!(pod.spec().containers().is_empty() && pod.metadata().labels().is_empty());
    }
}
