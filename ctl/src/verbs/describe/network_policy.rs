//! Describes a NetworkPolicy: which traffic it allows, in sentences where a rule is empty.

use json::Value;

use super::parts::{head, label_selector, labels_and_annotations};
use super::text::{Text, format_time, or_none, plain, strings};
use crate::verbs::pods::{items, text};

/// The words and fields in which ingress and egress rules differ.
struct Direction {
    policy_type: &'static str,
    name: &'static str,
    peers: &'static str,
    peer_title: &'static str,
    peer_role: &'static str,
}

const DIRECTIONS: [Direction; 2] = [
    Direction { policy_type: "Ingress", name: "ingress", peers: "/from", peer_title: "From", peer_role: "source" },
    Direction { policy_type: "Egress", name: "egress", peers: "/to", peer_title: "To", peer_role: "destination" },
];

pub(super) fn describe(out: &mut Text, object: &Value) {
    head(out, object);
    out.field(0, "Created on", format_time(text(object, "/metadata/creationTimestamp"), "%F %T %z %Z"));
    labels_and_annotations(out, object);
    out.line(0, "Spec:");
    let pods = match label_selector(&object["spec"]["podSelector"]).as_str() {
        "<none>" => "<none> (Allowing the specific traffic to all pods in this namespace)".to_owned(),
        selector => selector.to_owned(),
    };
    out.line(1, format!("PodSelector:     {pods}"));
    let types = strings(object, "/spec/policyTypes");
    for direction in &DIRECTIONS {
        if types.contains(&direction.policy_type) {
            rules(out, object, direction);
        } else {
            out.line(1, format!("Not affecting {} traffic", direction.name));
        }
    }
    out.line(1, format!("Policy Types: {}", or_none(&types.join(", "))));
}

fn rules(out: &mut Text, object: &Value, direction: &Direction) {
    let Direction { name, peers, peer_title, peer_role, .. } = direction;
    out.line(1, format!("Allowing {name} traffic:"));
    let rules: Vec<&Value> = items(object, &format!("/spec/{name}")).collect();
    if rules.is_empty() {
        out.line(2, format!("<none> (Selected pods are isolated for {name} connectivity)"));
    }
    for (index, rule) in rules.into_iter().enumerate() {
        if index > 0 {
            out.line(2, "----------");
        }
        if items(rule, "/ports").next().is_none() {
            out.line(2, "To Port: <any> (traffic allowed to all ports)");
        }
        items(rule, "/ports").for_each(|port| out.line(2, port_line(port)));
        if items(rule, peers).next().is_none() {
            out.line(2, format!("{peer_title}: <any> (traffic not restricted by {peer_role})"));
        }
        for one in items(rule, peers) {
            out.line(2, format!("{peer_title}:"));
            peer(out, one);
        }
    }
}

fn port_line(port: &Value) -> String {
    let first = port.get("port").map_or("<nil>".to_owned(), plain);
    let protocol = port["protocol"].as_str().unwrap_or("TCP");
    match port.get("endPort") {
        Some(last) => format!("To Port Range: {first}-{last}/{protocol}"),
        None => format!("To Port: {first}/{protocol}"),
    }
}

fn peer(out: &mut Text, peer: &Value) {
    for (title, field) in [("NamespaceSelector", "namespaceSelector"), ("PodSelector", "podSelector")] {
        if let Some(selector) = peer.get(field) {
            out.line(3, format!("{title}: {}", label_selector(selector)));
        }
    }
    if let Some(block) = peer.get("ipBlock") {
        out.line(3, "IPBlock:");
        out.line(4, format!("CIDR: {}", text(block, "/cidr")));
        out.line(4, format!("Except: {}", strings(block, "/except").join(", ")));
    }
}
