//! Drills of four fragile apps and a sound one.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use super::{Lab, all_text};

#[test]
#[ignore = "needs root, 2 nodes"]
fn a_drill_names_each_flaw_and_passes_a_sound_app() {
    let lab = Lab::start();
    // With a node's name, the sound app's drain does not affect where the others run.
    let on_m1 = |spec: &mut Value| spec["nodeName"] = json!("m1");
    lab.deploy("sound", 2, |spec| {
        spec["containers"][0]["command"] = json!(["sh", "/graceful"]);
        spec["terminationGracePeriodSeconds"] = json!(120);
    });
    lab.deploy("single", 1, on_m1);
    lab.deploy("together", 2, on_m1);
    lab.deploy("unprobed", 2, |spec| drop(spec["containers"][0].as_object_mut().unwrap().remove("readinessProbe")));
    lab.deploy("abrupt", 2, on_m1);
    let drills = [
        ("single", "--faults=freeze", vec!["OneReplica"]),
        ("together", "--faults=partition", vec!["OneNode"]),
        ("unprobed", "--faults=freeze", vec!["NoReadinessProbe"]),
        ("abrupt", "--faults=restart --target=service/abrupt/cgi-bin/slow", vec!["NoGracefulStop"]),
        ("sound", "--faults=kill,partition,drain,restart", vec![]),
    ];
    drills.iter().for_each(|(name, ..)| lab.wait_for_rollout(name));
    lab.refuses("chaos drill deploy/sound", "pass --yes");
    lab.refuses("chaos drill deploy/sound --yes --faults=burn", "unknown fault \"burn\"");
    lab.refuses("chaos drill deploy/sound --yes --as=nobody", "forbidden");

    let running = drills.each_ref().map(|(name, flags, _)| {
        let mut command = lab.command(&format!("chaos drill deploy/{name} --yes --rate=20 -o json {flags}"));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // With its first line a drill has counted the nodes that take Pods, before the sound app's drain taints one.
        let mut summary = String::new();
        BufReader::with_capacity(1, child.stderr.as_mut().unwrap()).read_line(&mut summary).unwrap();
        assert!(summary.starts_with("Drill of"), "{name}: {summary}");
        child
    });
    let outputs = running.map(|child| child.wait_with_output().unwrap());
    for ((name, _, expected), output) in drills.iter().zip(outputs) {
        let text = all_text(&output);
        println!("{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(output.status.code(), Some(if expected.is_empty() { 0 } else { 99 }), "{name}: {text}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let steps = report["steps"].as_array().unwrap();
        let causes = steps.iter().flat_map(|step| step["causes"].as_array().unwrap());
        assert_eq!(causes.map(|cause| cause["reason"].as_str().unwrap()).collect::<Vec<_>>(), *expected, "{text}");
        assert!(steps.iter().all(|step| step["requests"].as_u64() > Some(0)), "{text}");
        assert_eq!(lab.kubectl.get(&["deploy", name]).unwrap()["metadata"]["generation"], 1);
    }
    assert_eq!(lab.cox("chaos list"), "No active faults.\n");
    assert!(!lab.cox("get nodes -o yaml").contains("chaos.coxswain.io"));
    let nodes = lab.cox("get pods -l app=sound -o jsonpath={.items[*].spec.nodeName}");
    assert!(nodes.contains("m1") && nodes.contains("m2"), "{nodes}");
}
