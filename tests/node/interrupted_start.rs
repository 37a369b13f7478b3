//! A Pod that may run only once survives a crash of `cox` while its container is being created.

use serde_json::json;
use testkit::kubectl::PATIENCE;
use testkit::wait_for;

use crate::node::{KUBELET, Node, Runtime, first, pod};

const MEMORY_LIMIT: u64 = 64 << 20;

#[test]
#[ignore = "long; needs root, 1 node"]
fn the_container_runs_once_and_with_its_limits() {
    let node = Node::up(Runtime::Within, &[]);
    let script = "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>/dev/null; true";
    for (name, fault_point) in [("recorded", "container recorded"), ("created", "container created")] {
        let hold = node.path("holds").join(fault_point);
        std::fs::write(&hold, "").unwrap();
        let limits = json!({"resources": {"limits": {"memory": MEMORY_LIMIT.to_string()}}});
        node.apply(&pod(name, script, limits, json!({"restartPolicy": "Never"})));
        wait_for(fault_point, PATIENCE, || Ok((!hold.exists()).then_some(()))).unwrap();
        node.kill(KUBELET);
        std::fs::remove_file(hold.with_extension("reached")).unwrap();
        node.start_kubelet();

        let api = node.api();
        let ended = api.wait(&["pod", name], "an exit", |pod| first(pod)["state"]["terminated"].is_object()).unwrap();
        assert_eq!(first(&ended)["state"]["terminated"]["reason"], "Completed", "{fault_point}: {ended}");
        assert_eq!(first(&ended)["restartCount"], 0, "{fault_point}");
        assert_eq!(api.kubectl(&["logs", name]).unwrap().trim(), MEMORY_LIMIT.to_string(), "{fault_point}");
    }
}
