//! `cox lab list`: the labs and their nodes. It asks no API server, so it works in any state.

use std::net::Ipv4Addr;

use anyhow::Result;
use config::args::common::ReportFormat;
use host::progress::{note, print};
use lab::{Lab, Network, Node, Role};
use serde::Serialize;

use super::args::ListArgs;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedLab {
    name: String,
    network: Network,
    api: String,
    ingress: Ipv4Addr,
    load_balancer_range: String,
    nodes: Vec<ListedNode>,
}

#[derive(Serialize)]
struct ListedNode {
    name: String,
    role: Role,
    state: &'static str,
    address: Ipv4Addr,
}

pub fn run(args: &ListArgs) -> Result<()> {
    let mut labs = Vec::new();
    for name in Lab::names(&args.dir.data_dir)? {
        match Lab::open(&args.dir.data_dir, &name).and_then(|lab| describe(&lab)) {
            Ok(lab) => labs.push(lab),
            Err(error) => note(&format!("warning: cannot read lab {name}: {error:#}")),
        }
    }
    if args.output == ReportFormat::Json {
        return print(&format!("{:#}", serde_json::json!({"labs": labs})));
    }
    if labs.is_empty() {
        note("There are no labs. `cox lab up` creates one.");
        return Ok(());
    }
    let mut table = "LAB\tNODE\tROLE\tSTATE\tADDRESS\tAPI\tINGRESS\n".to_owned();
    for ListedLab { name: lab, api, ingress, nodes, .. } in &labs {
        for ListedNode { name, role, state, address } in nodes {
            table += &format!("{lab}\t{name}\t{}\t{state}\t{address}\t{api}\t{ingress}\n", role.command());
        }
    }
    print(ctl::align_table(&table).trim_end())
}

fn describe(lab: &Lab) -> Result<ListedLab> {
    let name = lab.name().to_owned();
    if lab.is_complete() && !lab.has_supervisor() && lab.nodes().iter().any(Node::is_running) {
        note(&format!(
            "warning: the supervisor of lab {name} has ended, so its DNS and its Ingress address do not work\nhint: \
             run `cox lab start --name {name}`"
        ));
    }
    let of_node = |node: Node<'_>| {
        let state = match node.is_running() {
            _ if !lab.is_complete() => "incomplete",
            true if node.runs_cox() => "running",
            true => "cox-stopped",
            false => "stopped",
        };
        ListedNode { name: node.name().to_owned(), role: node.role(), state, address: node.address() }
    };
    Ok(ListedLab {
        name,
        network: lab.network(),
        api: lab.api_url()?,
        ingress: lab.router_address(),
        load_balancer_range: lab.load_balancer_range(),
        nodes: lab.nodes().into_iter().map(of_node).collect(),
    })
}
