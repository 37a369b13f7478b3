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

const ORIGIN: &str = "laptop:/c.yaml";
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

/// The host after the file at `origin` has set these settings.
fn applied(facts: Facts, origin: &str, text: &str) -> Facts {
    let values = config::yaml::parse(text).unwrap().into_iter().map(|entry| (entry.key, entry.values)).collect();
    Facts { applied: Some(Applied::default().with(origin, values)), ..facts }
}

fn plan(text: &str, facts: &[Facts]) -> Result<Vec<Step>> {
    let file = ClusterFile::parse(Path::new("c.yaml"), text)?;
    let hosts: Vec<_> = file.hosts.iter().zip(facts).map(|(spec, facts)| Observed { spec, facts }).collect();
    let nodes = facts.iter().filter(|it| it.role.is_some()).map(|it| (it.node_name.clone(), Node::default()));
    let cluster = Cluster { nodes: nodes.collect(), ..Cluster::default() };
    require_one_cluster(&hosts)?;
    steps(&hosts, facts.iter().any(|it| it.role == Some(Role::Server)).then_some(&cluster), ORIGIN)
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
    let installed = applied(with(DROP_IN, "pod-mtu: 1300"), ORIGIN, "pod-mtu: 1300");
    let mut flags = installed.record.last_start.clone();
    flags.values_mut().for_each(|setting| setting.source = Source::Flag);
    let remembered = Facts { record: Record::of_start(Mode::Server, &flags), ..server("a") };
    let remembered = applied(remembered, ORIGIN, "pod-mtu: 1300");
    let adopted = Facts { shared: with(DROP_IN, "disable: traefik").shared, ..server("a") };
    let adopted = applied(adopted, ORIGIN, "disable: traefik");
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
fn a_setting_that_this_file_has_not_set_stays_and_is_reported() {
    for (name, text, other) in [
        ("backup-to", "backup-to: /mnt/a\n", "backup-to: /mnt/b"),
        ("api-address", "api-address: 10.0.0.100\n", "api-address: 10.0.0.200"),
    ] {
        let unrecorded = running("a", Role::Server, config(DROP_IN, text));
        let mut flags = unrecorded.record.last_start.clone();
        flags.values_mut().for_each(|setting| setting.source = Source::Flag);
        let remembered =
            Facts { record: Record::of_start(Mode::Server, &flags), files: Vec::new(), ..unrecorded.clone() };
        for (case, facts, drop_in) in [
            ("no record", unrecorded.clone(), text),
            ("another file", applied(unrecorded.clone(), "other:/c.yaml", text), text),
            ("changed by hand", applied(unrecorded.clone(), ORIGIN, other), text),
            ("a flag", remembered, ""),
        ] {
            let update = |declared: &str| {
                let text = format!("servers: [a]\nsettings: {{{declared}}}");
                plan(&text, std::slice::from_ref(&facts)).unwrap().remove(0).settings
            };
            let unrelated = update("pod-mtu: 1400");
            assert_eq!(unrelated.changes, ["set pod-mtu"], "{name}, {case}");
            assert_eq!(unrelated.kept, [name], "{case}");
            assert_eq!(settings::render(&unrelated.drop_in), format!("{drop_in}pod-mtu: 1400\n"), "{case}");
            assert_eq!(update(&format!("{name}: []")).unset, [name], "{case}");
            assert_eq!(update(other).replaced, [name], "{case}");
        }
    }
}

#[test]
fn a_shared_setting_is_removed_from_all_servers_or_from_none() {
    const ADDRESS: &str = "api-address: 10.0.0.100";
    let own = |name| running(name, Role::Server, config(DROP_IN, ADDRESS));
    let adopting = |name| Facts { shared: own("a").shared, ..server(name) };
    for (servers, expected) in [
        ([applied(own("a"), ORIGIN, ADDRESS), own("b")], Restart),
        ([applied(own("a"), ORIGIN, ADDRESS), adopting("b")], Restart),
        ([own("a"), adopting("b")], Keep),
        ([adopting("a"), adopting("b")], Keep),
        // The cluster's value has been removed, and `a` has an outdated one.
        ([Facts { shared: Values::new(), ..own("a") }, server("b")], Keep),
    ] {
        let steps = plan("servers: [a, b]", &servers).unwrap();
        assert_eq!([steps[0].action, steps[1].action], [expected; 2]);
        // An interrupted run must find the setting in the record again.
        assert_eq!(steps[1].applied.of(ORIGIN).contains_key("api-address"), expected == Restart);
    }
}

#[test]
fn a_server_that_does_not_respond_is_started_with_its_new_address() {
    let facts = running("a", Role::Server, config(DROP_IN, "node-ip: 10.0.0.1"));
    for (declared, expected) in [("node-ip: 10.0.0.2", Start), ("pod-mtu: 1400", Restart)] {
        let file = ClusterFile::parse(Path::new("c.yaml"), &format!("servers: [a]\nsettings: {{{declared}}}")).unwrap();
        let hosts = [Observed { spec: &file.hosts[0], facts: &facts }];
        assert_eq!(steps(&hosts, None, ORIGIN).unwrap()[0].action, expected);
    }
}

#[test]
fn only_agents_change_while_a_server_is_left_out() {
    let off = ClusterFile::parse(Path::new("c.yaml"), "servers: [off]").unwrap().hosts;
    for (facts, upgrades, is_allowed) in [
        ([server("a"), server("b"), blank("c")], false, true),
        ([server("a"), server("b"), agent("c")], true, false),
        ([server("a"), blank("b"), agent("c")], false, false),
        ([blank("a"), blank("b"), blank("c")], false, false),
    ] {
        assert_eq!(require_servers(&off, &plan(THREE, &facts).unwrap(), upgrades).is_ok(), is_allowed);
    }
}

#[test]
fn a_host_that_missed_a_rotation_is_not_called_foreign() {
    let rotated = Facts { former_cas: vec!["old".to_owned()], ..server("a") };
    let missed = Facts { authorities: ["old".to_owned()].into(), ca_hashes: vec!["old".to_owned()], ..agent("b") };
    let error = plan("servers: [a]\nagents: [b]", &[rotated, missed]).err().unwrap().to_string();
    assert!(error.contains("missed a rotation") && !error.contains("reset"), "{error}");
}

#[test]
fn a_removal_keeps_the_quorum_and_every_volume() {
    let member = |name: &str, health| Member { name: name.into(), role: MemberRole::Voter, health };
    let cluster = Cluster {
        members: vec![member("a", Health::Healthy), member("b", Health::Healthy), member("dead", Health::Unhealthy)],
        volumes: vec![
            Volume { description: "data".into(), nodes: vec!["x".into(), "y".into()], ..Volume::default() },
            Volume { description: "orphan".into(), standbys: vec!["spare".into()], ..Volume::default() },
            Volume { description: "local".into(), nodes: vec!["z".into()], is_movable: true, ..Volume::default() },
        ],
        ..Cluster::default()
    };
    assert!(removal::check(&cluster, &["dead", "b", "x", "z"], &["z"]).is_ok());
    let refusal = |names, drained| removal::check(&cluster, names, drained).unwrap_err().to_string();
    assert!(refusal(&["b"], &[]).contains("would lose quorum"));
    assert!(refusal(&["x", "y"], &["x", "y"]).contains("only copy of the volume data"));
    assert!(refusal(&["spare"], &["spare"]).contains("standby copy of the volume orphan"));
    assert!(refusal(&["z"], &[]).contains("only copy of the volume local"));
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
