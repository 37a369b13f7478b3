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
