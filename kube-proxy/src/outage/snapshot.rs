//! The Services and nodes behind the kernel's rules, saved for a proxy that starts while no server is serving.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

use super::plan::Peers;
use crate::index::Index;
use crate::model::{Name, Service, Slice};
use crate::plan::Node;

/// A version that cannot read this format ignores the file, and waits for the API.
#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    services: Vec<(Name, Service)>,
    slices: Vec<(Name, Slice)>,
    peers: Peers,
    zone: Option<String>,
    external_ips: Vec<IpAddr>,
}

impl Snapshot {
    pub fn new(index: &Index, node: &Node, peers: Peers) -> Self {
        let (services, slices) = index.entries();
        Self { services, slices, peers, zone: node.zone.clone(), external_ips: node.external_ips.clone() }
    }

    /// Puts the content back, and returns the nodes.
    pub fn restore(self, index: &mut Index, node: &mut Node) -> Peers {
        for (name, service) in self.services {
            index.set_service(name, Some(service));
        }
        for (name, slice) in self.slices {
            index.set_slice(name, Some(slice));
        }
        (node.zone, node.external_ips) = (self.zone, self.external_ips);
        self.peers
    }

    /// `None` if there is no file.
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Not synced to disk: a reboot removes the rules that the file describes.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        path.parent().map(util::fs::create_dir_all).transpose()?;
        let draft = Temporary::Reused(path.with_extension("tmp"));
        Replace::private(draft, Durability::Unsynced).write(path, &serde_json::to_vec(self)?)
    }

    /// Succeeds if there is no file.
    pub fn remove(path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }
}
