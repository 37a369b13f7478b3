//! The engine of `cox why`, which parses messages and logs that any workload can write.

use std::sync::Arc;

use diagnose::{Change, Engine, Evidence, Need, Object, SOURCES, World};
use json::Value;

use super::{JSON, Target};
use crate::corpus::texts;

pub const TARGETS: &[Target] = &[Target { name: "diagnose", words: JSON, inputs: 1000, corpus, run }];

/// Each input is a log, followed by objects.
fn corpus() -> Vec<Vec<u8>> {
    texts(&[
        r#"["\u001b[31mpassword=a cannot reach http://u:p@db:1",
          {"kind":"Service","metadata":{"name":"db"},"spec":{"selector":{"app":"a"},"ports":[{"port":1,
              "targetPort":"x"}]}},
          {"kind":"Pod","metadata":{"name":"p","labels":{"app":"b"}},
           "spec":{"nodeName":"m","containers":[{"name":"c","envFrom":[{"secretRef":{"name":"s"}}]}]},
           "status":{"containerStatuses":[{"name":"c","restartCount":2,"state":{"terminated":{"exitCode":1,
             "message":"x","startedAt":"2020-01-01T00:00:00Z","finishedAt":"2020-01-01T00:00:09Z"}}}]}}]"#,
        r#"["",{"kind":"Pod","metadata":{"name":"p"},"spec":{"containers":[{"resources":{"requests":{"cpu":"9"}}}]},
           "status":{"conditions":[{"type":"PodScheduled","status":"False",
             "message":"0/3 nodes are available: 1 Insufficient cpu, 2 node(s) had untolerated taint {a: b}. x"}]}},
          {"kind":"Node","metadata":{"name":"m"},"spec":{"taints":[{"key":"a"}]},
              "status":{"allocatable":{"cpu":"2"}}}]"#,
        r#"["",{"kind":"Deployment","metadata":{"name":"d","uid":"d"},"spec":{"replicas":2}},
          {"kind":"ReplicaSet","metadata":{"name":"a","ownerReferences":[{"uid":"d"}],
            "annotations":{"deployment.kubernetes.io/revision":"1"}},
           "spec":{"template":{"spec":{"containers":[{"name":"c","args":["a"],"env":[{"name":"A","value":"1"}]}]}}}},
          {"kind":"ReplicaSet","metadata":{"name":"b","ownerReferences":[{"uid":"d"}],
            "annotations":{"deployment.kubernetes.io/revision":"2"}},
           "spec":{"template":{"spec":{"containers":[{"name":"c","image":"i"}]}}},
           "status":{"conditions":[{"type":"ReplicaFailure","status":"True",
               "message":"exceeded quota: q, used: 1"}]}}]"#,
    ])
}

fn run(input: &[u8]) {
    const NOW: i64 = 1_800_000_000;
    let Ok(Value::Array(values)) = json::from_slice(input) else { return };
    let log = values.first().and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut world = World::default();
    for source in SOURCES {
        world.apply(Change::Replace { kind: source.kind.to_owned(), namespace: None, objects: Vec::new() });
    }
    for value in values {
        let kind = value["kind"].as_str().unwrap_or_default().to_owned();
        world.apply(Change::Upsert(Arc::new(Object::new(&kind, value))));
    }
    let mut evidence = Evidence::default();
    for _ in 0..2 {
        let engine = Engine::new(&world, NOW).with_evidence(&evidence);
        let mut chains = engine.problems(None);
        chains.extend(world.objects().filter_map(|object| engine.explain(&object.key)));
        assert!(diagnose::render(&chains, false).chars().all(|letter| letter == '\n' || !letter.is_control()));
        for need in engine.needs() {
            match need {
                Need::Log(request) => drop(evidence.logs.insert(request, Ok(log.clone()))),
                Need::Secret(key) => drop(evidence.secrets.insert(key, Some(json::json!({"key": "cmVhY2g="})))),
                _ => {}
            }
        }
    }
}
