//! Tests of the cluster file's syntax and rules.
#![allow(clippy::unwrap_used)]

use super::*;

fn parse(text: &str) -> Result<ClusterFile> {
    ClusterFile::parse(Path::new("c.yaml"), text)
}

#[test]
fn merges_sections_and_survives_rendering() {
    let text = "name: home\nservers: [me@a, '[fd00::1]:22']\n\
        agents: [{host: c, settings: {node-label+: c=1, node-name: 007}}]\n\
        settings: {node-label: a=1, tls-san: '*.example.com'}\nagent-settings: {node-label: [b=1]}";
    let file = parse(text).unwrap();
    let settings = |index: usize| settings::render(&file.hosts[index].settings);
    assert_eq!(settings(1), "node-label: a=1\ntls-san: \"*.example.com\"\n");
    assert_eq!(settings(2), "node-label: [b=1, c=1]\nnode-name: 007\n");
    assert_eq!(parse(&Document::parse(text).unwrap().render()).unwrap(), file);
}

#[test]
fn errors_name_the_place_and_no_secret() {
    let many = format!("agents: [{}]", "h,".repeat(MAX_HOSTS));
    for (rest, expected) in [
        ("agent: [b]", "c.yaml:2: unknown key"),
        ("servers: [b]", "c.yaml:2: this key is already set on line 1"),
        ("agents: me@b,me@c", "c.yaml:2: expected one host"),
        ("agents: [me@a]", "same machine as a"),
        ("agents: ['me:hunter2@b']", "c.yaml:2: the user is not valid"),
        ("agents: [{settings: {}}]", "`host` is missing"),
        ("settings: {token: hunter2}", "c.yaml:2: token cannot be set here"),
        ("settings: {node-lable: a=b}", "did you mean \"node-label\""),
        ("settings: {node-ip: x}", "c.yaml:2: invalid value"),
        ("settings: {audit-policy-file: p.yaml}", "needs an absolute path"),
        ("agent-settings: {tls-san: x}", "has no effect on `cox agent`"),
        ("settings: [[[[[[[[[[a]]]]]]]]]]", "nested too deeply"),
        ("---\nagents: [b]", "one YAML document"),
        ("name: a b", "the name may have"),
        (&many, "at most 100 hosts"),
    ] {
        let error = format!("{:#}", parse(&format!("servers: [a]\n{rest}")).unwrap_err());
        assert!(error.contains(expected) && !error.contains("hunter2"), "{rest}: {error}");
    }
    assert!(parse("").unwrap_err().to_string().contains("at least one server"));
    let disabling = |addon: &str| parse(&format!("servers: [a, {{host: b, settings: {{disable: {addon}}}}}]"));
    assert!(format!("{:#}", disabling("dns").unwrap_err()).contains("all servers share disable"));
    assert!(disabling("history").is_ok());
}

#[test]
fn the_id_is_added_once_and_only_to_a_file_that_cox_wrote() {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("c.yaml");
    let body = "servers: [a] # mine\nsettings: {registry-mirror: 'docker.io=https://u:p@m'}\n";
    let text = format!("{HEADER}{body}");
    parse(&text).unwrap().create(&path, &text).unwrap();
    for id in ["first", "second"] {
        record_id(&path, id).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{HEADER}id: first\n{body}"));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert_eq!(parse(&text).unwrap().saved_at(&path).unwrap().unwrap().id.unwrap(), "first");
    assert!(parse(&format!("id: other\n{body}")).unwrap().saved_at(&path).is_err());
    assert_eq!(with_id(&path, body, "first"), None);
    assert_eq!(with_id(&path, &format!("{HEADER}{{servers: [a]}}"), "first"), None);
}

/// The files follow what `Document::render` of version 0.3 writes for `cox cluster create` and `import`. Never change
/// them: add files for a later format instead.
#[test]
fn the_files_of_version_0_3_are_read_whole() {
    let created = parse(include_str!("../../testdata/created-by-0.3.yaml")).unwrap();
    let imported = parse(include_str!("../../testdata/imported-by-0.3.yaml")).unwrap();
    let id = Some("5d0e7b52-93c4-4a1f-8b6e-2f7c1a9d3e40");
    assert_eq!((created.id.as_deref(), created.name.as_deref()), (id, Some("home")));
    assert_eq!((imported.id.as_deref(), imported.name.as_deref()), (id, None));

    let hosts = |file: &ClusterFile| -> Vec<String> {
        let describe = |it: &HostSpec| format!("{:?} {}\n{}", it.role, it.target, settings::render(&it.settings));
        file.hosts.iter().map(describe).collect()
    };
    let labels = "node-label: [disk=ssd, zone=a]\n";
    let server =
        |target: &str| format!("Server {target}\napi-address: 10.0.0.10\n{labels}tls-san: \"*.example.com\"\n");
    let agent = format!("Agent me@pi\n{labels}");
    assert_eq!(hosts(&created), [server("me@10.0.0.1"), server("me@10.0.0.2:2222"), server("me@[fd00::3]:22"), agent]);
    let expected = [
        "Server root@10.0.0.1\ndisable: [history, ingress]\nnode-name: first\n",
        "Agent root@10.0.0.4\ndata-dir: /srv/cox\nkubelet-arg: max-pods=42\nnode-ip: 10.0.0.4\n",
        "Agent root@10.0.0.5\ndata-dir: /srv/cox\nkubelet-arg: max-pods=42\n",
    ];
    assert_eq!(hosts(&imported), expected);
}
