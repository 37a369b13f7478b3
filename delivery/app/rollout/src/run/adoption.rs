//! Lets an App's first release continue what Helm or kubectl has installed.

use super::Run;
use crate::baseline::has_values;
use crate::error::{self, Error, Result};
use crate::plan::Plan;
use crate::storage::Entry;
use crate::workload::metadata;
use crate::{helm, rules};

impl Run<'_> {
    /// Records whether the release is an upgrade, and which objects of a Helm release it must prune.
    pub(super) async fn adopt(&mut self, plan: &Plan) -> Result<()> {
        let (cx, state) = (self.cx, &mut self.storage.state);
        // An earlier run that applied nothing may have found something that is gone now.
        state.inventory.retain(|entry| !entry.is_inherited);
        state.continue_from(None);
        if !cx.spec.adopt {
            return Ok(());
        }
        let Some(release) = helm::find(self.objects.cluster.objects(), cx.id).await? else {
            for workload in plan.objects.iter().filter(|object| object.key.group == "apps") {
                let live = match self.objects.live(&workload.key, &workload.version).await {
                    Err(error) if error::fault(&error) == app::Fault::Environment => {
                        return Err(Error::environment(format!(
                            "cannot read {}: {}",
                            workload.title,
                            error::message(&error)
                        )));
                    }
                    // The dry run reports any other error.
                    live => live.ok().flatten(),
                };
                state.is_continued |= live.is_some_and(|(_, live)| rules::owner(metadata(&live)).is_none());
            }
            return Ok(());
        };
        let name = &cx.id.name;
        cx.line(&format!(
            "continuing revision {} of the Helm release {name}; do not `helm uninstall` it",
            release.version
        ));
        if release.config.as_ref().is_some_and(|it| it.as_object().is_some_and(|it| !it.is_empty()))
            && !has_values(cx.spec)
        {
            cx.log.warn(&format!(
                "a chart keeps the values that `helm get values {name}` shows, until the App has its own"
            ));
        }
        state.continue_from(Some(&release));
        let old = client::manifest::parse_objects(release.manifest.as_bytes(), "manifest");
        let old =
            old.map_err(|_| Error::revision(format!("cannot adopt the Helm release {name}: its manifest is invalid")))?;
        let mut entries = Vec::new();
        for (key, version) in old.into_iter().filter_map(|mut body| apply::identify(&mut body, &cx.id.namespace).ok()) {
            let resource = self.objects.cluster.resource(&key, &version).await;
            let resource = resource.map_err(|error| Error::environment(error::message(&error)))?;
            entries.extend(resource.map(|resource| {
                let is_namespaced = resource.is_namespaced;
                Entry { key, version, is_namespaced, is_hook: false, is_adopted: true, is_inherited: true }
            }));
        }
        self.record(entries);
        Ok(())
    }
}
