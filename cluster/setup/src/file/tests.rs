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
