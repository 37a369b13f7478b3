//! Statuses of Pods whose containers never ran, were lost, or may not leave their terminated state.

#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_runtime::cri::{ContainerState, ContainerStatus, User};
use serde_json::{Value, json};

use super::machine::containers::{Containers, Failure};
use super::start::StartError;
use super::status::{Input, status};

/// A Pod and what is observed of it. Each computed status becomes the previous one of the next.
#[derive(Default)]
struct Case {
    pod: Pod,
    previous: PodStatus,
    containers: Vec<ContainerStatus>,
    /// The container whose start has failed.
    waiting: Option<&'static str>,
    terminal: bool,
}

impl Case {
    fn new(spec: &Value) -> Self {
        Self { pod: serde_json::from_value(json!({"spec": spec})).unwrap(), ..Self::default() }
    }

    fn add(&mut self, name: &str, state: ContainerState, exit_code: i32) -> &mut Self {
        let id = format!("id{}", self.containers.len());
        self.containers.insert(0, ContainerStatus { id, name: name.into(), state, exit_code, ..Default::default() });
        self
    }

    fn compute(&mut self) -> Value {
        let mut containers = Containers::adopt(self.containers.clone(), &PodStatus::default());
        if let Some(name) = self.waiting {
            containers.record(name).failure = Some(Failure::Start(StartError::Run(String::new())));
        }
        self.previous = status(&Input {
            pod: &self.pod,
            previous: &self.previous,
            sandboxes: &[],
            containers: &containers,
            terminal: self.terminal,
            has_volumes: true,
            never_began: false,
            failure: None,
            host_ips: &[],
            runtime_name: "cox",
            can_recurse: false,
            is_resizing: false,
            resize_conditions: &[],
        });
        serde_json::to_value(&self.previous).unwrap()
    }

    /// The phase, and the exit code or state of each init, main and ephemeral container.
    fn summary(&mut self) -> String {
        let status = self.compute();
        let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
        let states = lists.iter().filter_map(|list| status[list].as_array()).flatten().map(|it| {
            let (name, details) = it["state"].as_object().unwrap().iter().next().unwrap();
            details.get("exitCode").map_or_else(|| name.clone(), Value::to_string)
        });
        format!("{}: {}", status["phase"].as_str().unwrap(), states.collect::<Vec<_>>().join(" "))
    }
}

#[test]
fn a_stopped_pod_fails_wherever_its_start_had_got_to() {
    let two = json!([{"name": "i"}, {"name": "j"}]);
    for (init, exits, expected) in [
        (&json!([]), &[][..], "Failed: 137"),
        (&two, &[], "Failed: 137 waiting waiting"),
        (&two, &[("i", 143)], "Failed: 143 waiting waiting"),
        (&two, &[("i", 0)], "Failed: 0 waiting waiting"),
        (&two, &[("i", 0), ("j", 0)], "Failed: 0 0 137"),
        (&two, &[("i", 0), ("j", 0), ("a", 0)], "Succeeded: 0 0 0"),
    ] {
        for policy in ["Always", "OnFailure", "Never"] {
            let mut case =
                Case::new(&json!({"restartPolicy": policy, "initContainers": init, "containers": [{"name": "a"}]}));
            for (name, code) in exits {
                case.add(name, ContainerState::Exited, *code);
            }
            if exits.len() < 3 {
                case.waiting = Some("a");
            }
            case.terminal = true;
            assert_eq!(case.summary(), expected, "{policy}");
            let first = case.previous.clone();
            case.terminal = false;
            case.compute();
            assert_eq!(case.previous, first, "{policy} {expected}: a restarted kubelet changes nothing");
        }
    }
}

#[test]
fn no_container_leaves_a_state_that_the_server_holds_it_to() {
    let (init, main) = (json!([{"name": "i"}]), json!([{"name": "a"}]));
    for (policy, expected) in [("OnFailure", "Pending: 0 waiting"), ("Always", "Pending: running waiting")] {
        let mut case = Case::new(&json!({"restartPolicy": policy, "initContainers": init, "containers": main}));
        case.add("i", ContainerState::Exited, 0).compute();
        assert_eq!(case.add("i", ContainerState::Running, 0).summary(), expected, "{policy}");
    }
    let mut case = Case::new(&json!({"containers": [{"name": "a"}], "ephemeralContainers": [{"name": "e"}]}));
    case.add("a", ContainerState::Running, 0).add("e", ContainerState::Exited, 128).compute();
    case.waiting = Some("e");
    assert_eq!(case.summary(), "Running: running 128");
}

#[test]
fn a_pod_without_a_sandbox_reports_why_it_cannot_start_containers() {
    let status = Case::new(&json!({"containers": [{"name": "c"}]})).compute();
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    let condition = conditions.find(|it| it["type"] == "PodReadyToStartContainers").unwrap();
    assert_eq!(condition["reason"], "PodSandboxNotReady");
    assert_eq!(condition["message"], "no pod sandbox exists");
}

#[test]
fn an_ephemeral_container_is_never_ready() {
    let mut case = Case::new(&json!({"containers": [], "ephemeralContainers": [{"name": "e"}]}));
    let status = &case.add("e", ContainerState::Running, 0).compute()["ephemeralContainerStatuses"][0];
    assert_eq!((&status["ready"], &status["started"]), (&json!(false), &Value::Null));
}

#[test]
fn containers_that_the_runtime_has_removed_are_accounted_for() {
    let mut case = Case::new(&json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}));
    assert_eq!(case.add("a", ContainerState::Exited, 7).summary(), "Running: 0 7");
    case.add("a", ContainerState::Running, 0).containers.pop();
    assert_eq!(case.compute()["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 7);
}

#[test]
fn a_user_that_the_server_would_refuse_is_left_out() {
    for (uid, expected) in [(1000, json!(1000)), (u32::MAX - 1, Value::Null)] {
        let mut case = Case::new(&json!({"containers": [{"name": "a"}]}));
        let user = User { uid, gid: 0, supplemental_groups: Vec::new() };
        case.add("a", ContainerState::Running, 0).containers[0].user = Some(user);
        assert_eq!(case.compute()["containerStatuses"][0]["user"]["linux"]["uid"], expected);
    }
}

#[test]
fn containers_share_the_room_for_termination_messages() {
    let containers: Vec<_> = ["a", "b", "c", "d", "e"].iter().map(|name| json!({"name": name})).collect();
    let mut case = Case::new(&json!({"containers": containers}));
    case.add("a", ContainerState::Exited, 1).containers[0].message = "é".repeat(2048);
    let status = case.compute();
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["message"].as_str().unwrap().len(), 2456);
}

#[test]
fn an_eviction_replaces_a_disruption_that_was_called_off() {
    let condition = |status: &str, reason: &str| {
        let one = json!({"type": "DisruptionTarget", "status": status, "reason": reason});
        json!({"conditions": [one]})
    };
    let mut case = Case::new(&json!({"containers": []}));
    case.pod.status = serde_json::from_value(condition("False", "")).unwrap();
    case.previous = serde_json::from_value(condition("True", "TerminationByKubelet")).unwrap();
    assert_eq!(case.compute()["conditions"][0]["status"], "True");
}

#[test]
fn a_container_that_has_run_shows_its_images_full_name() {
    let id = format!("sha256:{}", "a".repeat(64));
    for (image, expected) in [
        ("nginx", "docker.io/library/nginx:latest"),
        ("quay.io/me/app:1", "quay.io/me/app:1"),
        (&format!("me/app@{id}"), &format!("docker.io/me/app@{id}")),
        (&id, &id),
    ] {
        let mut case = Case::new(&json!({"containers": [{"name": "a", "image": image}]}));
        assert_eq!(case.compute()["containerStatuses"][0]["image"], image, "while it waits");
        assert_eq!(case.add("a", ContainerState::Running, 0).compute()["containerStatuses"][0]["image"], expected);
    }
}

#[test]
fn a_pod_that_is_deleted_before_its_last_init_container_ends_shows_no_exit_of_its_main_container() {
    let init = json!([{"name": "sidecar", "restartPolicy": "Always"}, {"name": "i"}]);
    let mut case = Case::new(&json!({"initContainers": init, "containers": [{"name": "a"}]}));
    case.add("sidecar", ContainerState::Running, 0).add("i", ContainerState::Running, 0).compute();
    case.pod.metadata.deletion_timestamp = Some(crate::time::api_time(1));
    case.containers[0].state = ContainerState::Exited;
    assert_eq!(case.summary(), "Pending: running 0 waiting");
    (case.containers[1].state, case.terminal) = (ContainerState::Exited, true);
    assert_eq!(case.summary(), "Failed: 0 0 waiting");
}
