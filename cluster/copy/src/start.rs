//! The steps from a backup to a running lab.

use std::io::Read;
use std::path::Path;

use anyhow::{Context as _, Result};
use backup::archive::{Contents, Opened, Source};
use config::network::{ClusterNetwork, DEFAULT_CLUSTER_CIDR, DEFAULT_SERVICE_CIDR};
use config::record::{self, Record};
use datadir::layout::{Layout, write_private};
use host::progress::note;
use lab::{FirstFlags, Lab, Network, Node, Spec};

use crate::plan::{nodes, objects, settings};
use crate::report::Original;
use crate::{data, pulls, space};

/// Replaces the host's resolver for Pods, whose lookups of Services would fail in the host's search domains.
const RESOLVER_FILE: &str = "resolv.conf";

/// A copy to start.
pub struct Request<'a> {
    /// The host's data directory, which holds its labs.
    pub data_dir: &'a Path,
    /// The lab's name.
    pub name: &'a str,
    pub backup: Box<dyn Read + Send>,
    /// Its key and repository.
    pub source: Source<'a>,
    /// The namespaces whose Pods may have host access, or `*`.
    pub host_access: &'a [String],
    /// The user's flags for the nodes.
    pub flags: &'a FirstFlags,
    /// Called once the whole backup has been read and found intact, before any node starts.
    pub on_read: &'a dyn Fn(&Contents) -> Result<()>,
}

/// A copy whose nodes are Ready. Its lab is removed when it is dropped or the process ends, unless it is kept.
pub struct Copied {
    pub lab: Lab,
    pub original: Original,
}

/// Reads the backup once, as a stream, and starts a node for each of its Nodes. It prints notes on what it leaves out.
pub fn start(request: Request<'_>) -> Result<Copied> {
    let input = space::Guarded { input: request.backup, dir: request.data_dir.to_owned() };
    let opened = request.source.connect(Opened::new(input, request.source.key, &std::env::temp_dir())?)?;
    let network = settings::network(&opened.state)?;
    let lab = Lab::create(request.data_dir, spec(request.name, &opened, &network, request.flags))?;
    let first = Layout::create(&lab.server()?.data_dir())?;
    let mut contents = data::extract(opened, &first)?;
    (request.on_read)(&contents)?;

    let saved = contents.files.get(Path::new(record::FILE)).map(|bytes| serde_json::from_slice::<Record>(bytes));
    let saved = saved.transpose().context("parse the backup's settings")?.unwrap_or_default();
    settings::dropped(&saved).iter().for_each(|names| note(&format!("note: the copy runs without {names}")));
    let registry_files = pulls::registry_files()?;
    for node in lab.nodes() {
        configure(&lab, &node, &saved, request.host_access)?;
        pulls::configure(&node, request.data_dir, &registry_files)?;
    }
    let original = Original::of(&contents.state);
    let volumes = data::place_volumes(&lab, &first, &contents)?;
    data::load_images(&first, &contents)?;
    objects::prepare(&mut contents, &saved, &volumes, jiff::Timestamp::now())?;
    data::write_server(&first, contents)?;
    start_cluster(&lab, &network)?;
    Ok(Copied { lab, original })
}

fn spec(name: &str, opened: &Opened<'_>, network: &ClusterNetwork, flags: &FirstFlags) -> Spec {
    let mut nodes = nodes::specs(&opened.state, &opened.manifest.node, &opened.manifest.store.servers);
    for node in &mut nodes {
        node.args.push(format!("--kubelet-arg=resolv-conf=/etc/cox/{RESOLVER_FILE}"));
        // At every start, because the flags above would replace a remembered list.
        node.args.extend(flags.of(node.role));
        node.env = pulls::variables();
    }
    let ipv6 = network.cluster_cidr.v6().is_some();
    Spec { name: name.to_owned(), nodes, network: Network::Isolated, ipv6, avoid: network.all_ranges() }
}

fn configure(lab: &Lab, node: &Node<'_>, saved: &Record, host_access: &[String]) -> Result<()> {
    let (dir, drop_ins) = (node.config_dir(), node.config_dir().join("config.yaml.d"));
    util::fs::create_dir_all(&drop_ins).with_context(|| format!("create {}", drop_ins.display()))?;
    write_private(&drop_ins.join("copy.yaml"), &serde_json::to_vec(&settings::of_node(saved, node.role()))?)?;
    write_private(&dir.join(RESOLVER_FILE), format!("nameserver {}\n", lab.router_address()).as_bytes())?;
    write_private(&dir.join(namespaces::isolation::HOST_ACCESS_FILE), host_access.join("\n").as_bytes())
}

fn start_cluster(lab: &Lab, network: &ClusterNetwork) -> Result<()> {
    let nodes = lab.nodes();
    let (first, others) = nodes.split_first().context("the lab has no nodes")?;
    let mut flags = lab.cluster_args();
    // The host reaches a lab over IPv4.
    if network.cluster_cidr.v4().is_none() {
        note("note: the copy of this IPv6 cluster also has IPv4 ranges");
        flags.push(format!("--cluster-cidr={},{DEFAULT_CLUSTER_CIDR}", network.cluster_cidr));
        flags.push(format!("--service-cidr={},{DEFAULT_SERVICE_CIDR}", network.service_cidr));
    }
    match first.start_cox(&flags) {
        // The first start on a restored store only learns that the node's address must be an IPv6 one.
        Err(_) if network.cluster_cidr.primary().addr().is_ipv6() => first.start_cox(&flags)?,
        started => started?,
    }
    lab.join(others, &FirstFlags::default())
}
