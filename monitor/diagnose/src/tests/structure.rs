//! Grouping, evidence, cycles, the graph and updates of the world.

use super::*;
use crate::{Evidence, Health, LogRequest, Need};

fn container(host: &str) -> Value {
    json!({"name": "c", "env": [{"name": "DB_HOST", "value": host}]})
}

fn with_log(pod: &str, log: &str) -> Evidence {
    let request = LogRequest { pod: key("Pod", pod), container: "c".to_owned(), previous: true };
    Evidence { logs: [(request, Ok(log.to_owned()))].into(), ..Evidence::default() }
}

#[test]
fn alike_pods_need_one_log() {
    let pods = (0..300).map(|number| pod(&format!("p{number:03}"), crashing(number % 3))).collect();
    let world = world(shop(&[container("postgres"), container("db")], pods));
    let nothing = Evidence::default();
    let first = engine(&world).with_evidence(&nothing);
    assert_eq!(first.problems(None).len(), 1);
    let needs = Vec::from_iter(first.needs().into_iter().filter(|need| !matches!(need, Need::List(_))));
    assert!(matches!(needs.as_slice(), [Need::Log(request)] if request.pod.name == "p000"));

    let evidence = with_log("p000", "starting\npanic: no route\n\tmain.go:7\n\n");
    let chain = engine(&world).with_evidence(&evidence).explain(&key("Service", "shop")).unwrap();
    assert_eq!(chain.root_cause().statement(), "container c exits with code 3 within 1 s");
    assert_eq!(chain.root_cause().main_detail(), Some("panic: no route"));
    let without_log = first.explain(&key("Service", "shop")).unwrap();
    assert_eq!((without_log.root_cause().details.len(), without_log.root_cause().main_detail()), (1, None));
    assert_eq!(
        render(&[chain], false),
        "Service shop has no ready endpoints
└─ Deployment shop: 0 of 300 Pods are ready
   └─ container c exits with code 3 within 1 s (5 restarts, 300 Pods alike)
      last error: panic: no route
      last output: main.go:7
      changed 4 min ago, revision 2: env DB_HOST \"postgres\" → \"db\"
try: cox rollout undo deployment/shop
"
    );
}

#[test]
fn a_log_leads_to_the_service_that_it_names() {
    let evidence = with_log("p", "cannot connect to db.n.svc:5432.");
    let explain = |more: Vec<Value>| {
        let world = world([vec![pod("p", crashing(0))], more].concat());
        render(&[engine(&world).with_evidence(&evidence).explain(&key("Pod", "p")).unwrap()], false)
    };
    let service =
        |port| object("Service", "db", json!({"spec": {"selector": {"app": "db"}, "ports": [{"port": port}]}}));
    let db = with(pod("db", running(60, true)), json!({"metadata": {"labels": {"app": "db"}}}));
    let policy = |kind| {
        object(
            "NetworkPolicy",
            "deny",
            json!({"spec": {"podSelector": {}, "policyTypes": [kind],
                "ingress": [{"from": [{"podSelector": {"matchLabels": {"role": "api"}}}]}]}}),
        )
    };
    assert_has(&explain(vec![service(5432)]), "└─ it refers to Service db\n      └─ Service db has no ready endpoints");
    assert_has(&explain(vec![service(3306), db.clone()]), "Service db has no port 5432");
    assert_has(
        &explain(vec![service(5432), db.clone(), policy("Ingress")]),
        "deny blocks its connections to Service db",
    );
    assert_has(&explain(vec![service(5432), db.clone(), policy("Egress")]), "deny blocks its DNS queries");
    assert!(!explain(vec![service(5432), db]).contains("Service db"));
}

#[test]
fn cycles_end() {
    // A webhook that blocks the creation of its own Pods.
    let mut objects = shop(&[json!({"name": "c"})], Vec::new());
    objects[0]["spec"]["replicas"] = 1.into();
    let message = "Internal error occurred: failed calling webhook \"w\": no endpoints available";
    objects[2]["status"] = json!({"conditions": [{"type": "ReplicaFailure", "status": "True", "message": message}]});
    let webhooks =
        json!({"webhooks": [{"name": "w", "clientConfig": {"service": {"namespace": "n", "name": "shop"}}}]});
    objects.push(object("MutatingWebhookConfiguration", "own", webhooks));
    let text = problems(objects);
    assert_has(&text, "own does not work\n└─ webhook w is down and blocks");
    assert_has(&text, "└─ Pods cannot be created: admission webhook w cannot be called");

    let failed = json!({"apiVersion": "example.com/v1", "status": {"phase": "Failed"}});
    let link = |number: usize| {
        with(object("Link", &number.to_string(), failed.clone()), owned_by("Link", &((number + 1) % 500).to_string()))
    };
    assert_has(&problems((0..500).map(link)), "Link 0 is not healthy");
}

#[test]
fn the_graph_is_the_same_from_each_level_and_follows_changes() {
    let mut objects = shop(&[json!({"name": "c"})], vec![pod("p", running(60, true))]);
    let backend = json!({"service": {"name": "shop", "port": {"number": 80}}});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
    objects.push(object("Ingress", "shop", json!({"spec": {"defaultBackend": backend}, "status": status})));
    objects.push(object("Node", "m1", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})));
    let mut world = world(objects);
    for start in [key("Ingress", "shop"), key("Service", "shop"), key("Deployment", "shop"), key("Pod", "p")] {
        let graph = engine(&world).graph(&start);
        let kind = |position: usize| &graph.nodes[position].key.kind;
        let edges: Vec<String> =
            graph.edges.iter().map(|(from, to)| format!("{}>{}", kind(*from), kind(*to))).collect();
        assert_eq!(edges, ["Deployment>Pod", "Ingress>Service", "Pod>Node", "Service>Deployment"]);
        assert!(graph.nodes.iter().all(|node| node.health == Health::Healthy));
    }
    let health = |world: &World| engine(world).health(&key("Ingress", "shop"));
    let crashed = with(pod("p", crashing(0)), owned_by("ReplicaSet", "shop-1"));
    world.apply(Change::Upsert(Arc::new(Object::new("Pod", crashed))));
    assert_eq!(health(&world), Health::Broken);
    world.apply(Change::Remove(key("Pod", "p")));
    assert_eq!(health(&world), Health::Progressing);
}

#[test]
fn only_the_first_failed_containers_of_a_pod_are_examined() {
    let names = (0..100).map(|number| format!("c{number}"));
    let containers: Vec<_> = names.clone().map(|name| json!({"name": name})).collect();
    let failed = |name: String| json!({"name": name, "restartCount": 2, "state": {"terminated": {"exitCode": 1}}});
    let statuses: Vec<_> = names.map(failed).collect();
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "m", "containers": containers},
        "status": {"containerStatuses": statuses}});
    let pod = std::sync::Arc::new(Object::new("Pod", pod));
    let (mut world, evidence) = (World::default(), Evidence::default());
    world.apply(Change::Upsert(pod.clone()));

    let engine = Engine::new(&world, 1_800_000_000).with_evidence(&evidence);
    assert_eq!(engine.explain(&pod.key).unwrap().causes.len(), 100);
    assert_eq!(engine.needs().iter().filter(|need| matches!(need, Need::Log(_))).count(), 16);
}
