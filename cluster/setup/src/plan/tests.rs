//! Table tests of the planner.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::file::File;
use config::record::Record;
use config::schema::Schema;
use config::setting::Source;

use super::Action::{Create, Join, Keep, Restart, Start};
use super::*;
use crate::file::ClusterFile;
use crate::settings::DROP_IN;
use crate::state::{Health, Member, MemberRole, Node, Volume};

const THREE: &str = "servers: [a, b]\nagents: [c]\n";

fn blank(name: &str) -> Facts {
    Facts { node_name: name.into(), has_systemd: true, data_dir: "/var/lib/cox".into(), ..Facts::default() }
}

fn config(path: &str, text: &str) -> Vec<File> {
    vec![File { path: path.into(), entries: config::yaml::parse(text).unwrap() }]
}

fn running(name: &str, role: Role, files: Vec<File>) -> Facts {
    let started = config::file::settings(&Schema::of(role.mode()), &files, &mut Vec::new()).unwrap();
    Facts {
        role: Some(role),
        service: Some(role.mode()),
        is_active: true,
        has_identity: true,
        authorities: ["ca".to_owned()].into(),
        network: Some(ClusterNetwork::default()),
        record: Record::of_start(role.mode(), &started),
        shared: config::shared::own_effective(&started),
        files,
        ..blank(name)
    }
}

fn server(name: &str) -> Facts {
    running(name, Role::Server, Vec::new())
}

fn agent(name: &str) -> Facts {
    running(name, Role::Agent, Vec::new())
}

fn plan(text: &str, facts: &[Facts]) -> Result<Vec<Step>> {
    let file = ClusterFile::parse(Path::new("c.yaml"), text)?;
    let hosts: Vec<_> = file.hosts.iter().zip(facts).map(|(spec, facts)| Observed { spec, facts }).collect();
    let nodes = facts.iter().filter(|it| it.role.is_some()).map(|it| (it.node_name.clone(), Node::default()));
    let cluster = Cluster { nodes: nodes.collect(), ..Cluster::default() };
    require_one_cluster(&hosts)?;
    steps(&hosts, facts.iter().any(|it| it.role == Some(Role::Server)).then_some(&cluster))
}

#[test]
fn chooses_an_action_for_each_host() {
    let joining = running("b", Role::Server, config(DROP_IN, "join: https://a:6443"));
    let joining = Facts { is_active: false, record: Record::default(), ..joining };
    for (facts, expected) in [
        ([blank("a"), blank("b"), blank("c")], [Create, Join, Join]),
        ([server("a"), server("b"), agent("c")], [Keep, Keep, Keep]),
        ([blank("a"), server("b"), agent("c")], [Join, Keep, Keep]),
        ([server("a"), joining, blank("c")], [Keep, Join, Join]),
        ([server("a"), agent("b"), Facts { is_active: false, ..agent("c") }], [Keep, Join, Start]),
        ([Facts { service: Some(Mode::Up), ..server("a") }, blank("b"), agent("c")], [Restart, Join, Keep]),
    ] {
        assert_eq!(plan(THREE, &facts).unwrap().iter().map(|step| step.action).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn refuses_what_cannot_work() {
    let foreign = Facts { authorities: ["other".to_owned()].into(), ..server("a") };
    let healthy = || [server("a"), server("b"), agent("c")];
    let overriding = running("c", Role::Agent, config("/etc/cox/config.yaml.d/90.yaml", "pod-mtu: 1300"));
    for (rest, facts, expected) in [
        ("", [foreign, server("b"), agent("c")], "a: it belongs to another cluster than b"),
        ("", [blank("a"), blank("b"), agent("c")], "has lost all listed servers"),
        ("", [blank("a"), blank("b"), blank("a")], "c: it has the same node name as a"),
        ("", [server("a"), server("b"), server("c")], "cannot become an agent"),
        ("", [Facts { clock_offset: -61, ..blank("a") }, server("b"), agent("c")], "a: its clock differs"),
        ("agent-settings: {node-name: x}", healthy(), "node-name cannot change"),
        ("settings: {data-dir: /srv}", healthy(), "data-dir cannot change"),
        ("settings: {cluster-cidr: 10.9.0.0/16}", healthy(), "cluster-cidr"),
        ("settings: {https-port: 7443}", healthy(), "https-port"),
        ("settings: {etcd-servers: 'http://e:2379'}", healthy(), "external etcd"),
        ("settings: {pod-mtu: 1400}", [server("a"), server("b"), overriding], "c: pod-mtu is overridden"),
    ] {
        let error = format!("{:#}", plan(&format!("{THREE}{rest}"), &facts).err().unwrap());
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn settings_converge_from_every_source() {
    let with = |path, text| running("a", Role::Server, config(path, text));
    let installed = with(DROP_IN, "pod-mtu: 1300");
    let mut flags = installed.record.last_start.clone();
    flags.values_mut().for_each(|setting| setting.source = Source::Flag);
    let remembered = Facts { record: Record::of_start(Mode::Server, &flags), ..server("a") };
    let adopted = Facts { shared: with(DROP_IN, "disable: traefik").shared, ..server("a") };
    let not_restarted = Facts { record: server("a").record, ..installed.clone() };
    let secret = "registry-mirror: \"docker.io=https://u:p@m\"\n";
    for (facts, declared, changes, drop_in) in [
        (&installed, "pod-mtu: 1400", "set pod-mtu", "pod-mtu: 1400\n"),
        (&installed, "", "unset pod-mtu", ""),
        (&not_restarted, "pod-mtu: 1300", "set pod-mtu", "pod-mtu: 1300\n"),
        (&remembered, "", "unset pod-mtu", "pod-mtu: []\n"),
        (&adopted, "", "unset disable", "disable: []\n"),
        (&with(config::file::DEFAULT, "disable: dns"), "", "", ""),
        (&with(DROP_IN, "node-name: a\njoin: https://b:6443"), "", "", "join: https://b:6443\n"),
        (&with(DROP_IN, secret), "", "", secret),
    ] {
        let steps = plan(&format!("servers: [a]\nsettings: {{{declared}}}"), std::slice::from_ref(facts)).unwrap();
        let update = &steps[0].settings;
        assert_eq!((&*update.changes.join(","), &*settings::render(&update.drop_in)), (changes, drop_in));
    }
    for facts in [installed, remembered, adopted] {
        let text = format!("servers: [a]\nsettings:\n  {}", settings::render(&settings::import(&facts)));
        assert_eq!(plan(&text, &[facts]).unwrap()[0].action, Keep, "{text}");
    }
}

#[test]
fn a_removal_keeps_the_quorum_and_every_volume() {
    let member = |name: &str, health| Member { name: name.into(), role: MemberRole::Voter, health };
    let cluster = Cluster {
        members: vec![member("a", Health::Healthy), member("b", Health::Healthy), member("dead", Health::Unhealthy)],
        volumes: vec![Volume { description: "data".into(), nodes: vec!["x".into(), "y".into()] }],
        ..Cluster::default()
    };
    assert!(removal::check(&cluster, &["dead", "b", "x"]).is_ok());
    assert!(removal::check(&cluster, &["b"]).unwrap_err().to_string().contains("would lose quorum"));
    assert!(removal::check(&cluster, &["x", "y"]).unwrap_err().to_string().contains("only copy of the volume data"));
}

#[test]
fn new_agents_of_another_cluster_do_not_outvote_the_server() {
    let foreign = |facts: Facts| Facts { authorities: ["other".to_owned()].into(), ..facts };
    for second in [agent("b"), server("b")] {
        let facts = [server("a"), foreign(second), foreign(agent("c"))];
        let error = plan("servers: [a]\nagents: [b, c]", &facts).err().unwrap().to_string();
        assert!(error.starts_with("b: it belongs to another cluster than a"), "{error}");
    }
}
