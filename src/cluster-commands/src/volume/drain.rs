//! Gives `cox drain --with-volumes` the moves of `cox volume`, which the client does not contain.

use anyhow::Result;
use api::NamespacedName;
use ctl::mover::Mover;
use futures::future::LocalBoxFuture;
use host::progress::{note, say};
use volume_transfer::relocate::{Event, Session};

use super::progress::Meter;

struct Transfers(kube::Client);

/// A [`ctl::mover::Connector`].
pub fn connect(client: kube::Client) -> Box<dyn Mover> {
    Box::new(Transfers(client))
}

impl Transfers {
    /// A session that only reads, and so has nothing to report or to finish.
    fn reader<'a>(&self, namespace: &'a str) -> Session<'a> {
        Session::new(self.0.clone(), namespace, "", &|_| ())
    }
}

impl Mover for Transfers {
    fn size<'a>(&'a self, claim: &'a NamespacedName, node: &'a str) -> LocalBoxFuture<'a, Result<u64>> {
        Box::pin(async move { self.reader(&claim.namespace).size(&claim.name, node).await })
    }

    fn free_space<'a>(&'a self, claim: &'a NamespacedName, node: &'a str) -> LocalBoxFuture<'a, Result<u64>> {
        Box::pin(async move { self.reader(&claim.namespace).free_space(&claim.name, node).await })
    }

    fn check_controllers<'a>(
        &'a self,
        namespace: &'a str,
        claims: &'a [String],
        node: &'a str,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move { self.reader(namespace).check_controllers(claims, node).await })
    }

    fn move_claim<'a>(
        &'a self,
        claim: &'a NamespacedName,
        node: &'a str,
        abort: LocalBoxFuture<'a, anyhow::Error>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let meter = Meter::start();
            let observer = |event: Event<'_>| match event {
                Event::Said(text) => {
                    meter.clear();
                    say(text);
                }
                Event::Warning(text) => {
                    meter.clear();
                    // `cox cluster` passes on the lines of a drain that start like this.
                    note(&format!("Warning: claim {claim}: {text}"));
                }
                Event::Copied { bytes, total } => meter.show(bytes, total),
                Event::Reached(point) => backup::faults::hold(point),
            };
            let command = format!("cox volume move {} {node} -n {}", claim.name, claim.namespace);
            let session = Session::new(self.0.clone(), &claim.namespace, &command, &observer).respecting_budgets();
            session.move_claim_unless(&claim.name, node, abort).await
        })
    }
}
