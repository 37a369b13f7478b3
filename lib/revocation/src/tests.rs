//! Tests of the list's rules, and of the gate on socket pairs.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use super::*;

fn list() -> List {
    let exception = |generation| Exception { user: "jane".into(), generation, expires: 0 };
    let name = RevokedName { generation: 2, node: NodeCredentials { uid: Some("old".into()), ..Default::default() } };
    List {
        certificates: [("single".into(), RevokedCertificate { user: "joe".into(), expires: 0 })].into(),
        names: [("jane".into(), name.clone()), ("system:node:n1".into(), name)].into(),
        exceptions: [("between".into(), exception(1)), ("after".into(), exception(2)), ("ahead".into(), exception(3))]
            .into(),
        unknown: false,
    }
}

#[test]
fn a_revoked_name_keeps_only_later_certificates() {
    let list = list();
    assert_eq!(
        ["unrecorded", "between", "after", "ahead"].map(|id| list.refuses(id, "jane")),
        [true, true, false, false]
    );
    assert_eq!(["single", "other"].map(|id| list.refuses(id, "joe")), [true, false]);
    assert_eq!(["jane", "joe"].map(|user| list.next_generation(user)), [4, 1]);
    assert!(List { unknown: true, ..List::default() }.refuses("other", "joe"));
}

#[test]
fn tokens_of_a_revoked_node_are_valid_only_for_its_successor() {
    for (node, claimed, present, is_refused) in [
        ("n1", Some("old"), Some("old"), true),
        ("n1", Some("older"), Some("new"), true),
        ("n1", None, None, true),
        ("n1", Some("new"), Some("new"), false),
        ("n2", Some("old"), None, false),
    ] {
        let uid = claimed.into_iter().map(str::to_owned).collect();
        let extra = [(TOKEN_NODE_NAME.into(), vec![node.into()]), (TOKEN_NODE_UID.into(), uid)].into();
        assert_eq!(list().refuses_token(&extra, &|_| present.map(str::to_owned)), is_refused, "{node} {claimed:?}");
    }
}

#[test]
fn a_saved_list_shows_what_an_earlier_one_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    List::default().save(&path).unwrap();
    assert!(!path.exists());
    list().save(&path).unwrap();
    let mut earlier = List { certificates: Default::default(), ..list() };
    earlier.names.get_mut("system:node:n1").unwrap().generation = 1;
    assert_eq!(List::read(&path).unwrap().missing_from(&earlier), ["node n1", "certificate single"]);
}

#[test]
fn a_new_list_closes_only_the_connections_that_it_revokes() {
    let gate = Arc::new(Gate::default());
    let connect = |id: &str| {
        let (client, server) = UnixStream::pair().unwrap();
        let socket = server.as_raw_fd();
        (client, gate.guard(server, socket, Some(Certificate { id: id.into(), user: "joe".into() })))
    };
    let connections = ["single", "token", "other"].map(connect);
    assert!(connections[1].1.connection().add_node("n1"));
    connections[2].1.connection().used(7);
    gate.set(Arc::new(Snapshot::new(list())));
    assert_eq!(connections.map(|(mut client, _server)| client.write_all(b"x").is_ok()), [false, false, true]);
    assert!(connect("single").1.connection().is_revoked());
    assert_eq!(gate.take_uses(), [("other".to_owned(), 7)].into());
}
