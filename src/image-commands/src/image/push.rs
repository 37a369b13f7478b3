//! `cox image push`: pushes with the node's Docker credentials, and shows progress on standard error.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Result, anyhow};
use datadir::layout::Layout;
use host::progress::{note, print};
use kubelet_runtime::cri;
use kubelet_runtime::images::keyring::NodeCredentials;
use kubelet_runtime::images::{PushEvent, PushState, Pushed, Reference, Store};
use util::size;

use super::pull::{CLEAR_LINE, show};
use super::short_id;

/// Pushes `image` and prints and returns its digest. Each login is tried, then the registries file's credentials or
/// none.
pub async fn push(store: &Arc<Store>, layout: &Layout, image: &str) -> Result<String> {
    let reference = Reference::parse(image).map_err(|error| anyhow!(error))?;
    let credentials = NodeCredentials::read(&layout.kubelet(), image);
    let display = Display { is_terminal: io::stderr().is_terminal(), uploads: Mutex::default() };
    let mut first_denial = None;
    for auth in credentials.auths.into_iter().map(Some).chain([None]) {
        let result = store.push(image, auth, &|event| display.update(&event)).await;
        if display.is_terminal {
            show(CLEAR_LINE);
        }
        match result {
            Ok(Pushed { digest, .. }) => {
                print(&format!("pushed {reference} ({digest})"))?;
                sharing::transferred(layout, store, image).await?.notes.iter().for_each(|text| note(text));
                return Ok(digest);
            }
            Err(cri::Error::Denied(error)) => first_denial = first_denial.or(Some(error)),
            Err(error) => return Err(anyhow!(error)),
        }
    }
    let note = credentials.problem.map(|problem| format!("\nnote: {problem}")).unwrap_or_default();
    let (denial, registry) = (first_denial.unwrap_or_default(), reference.registry);
    Err(anyhow!("{denial}{note}\nhint: log in with `cox image login {registry}`"))
}

/// Prints a line for each finished layer, and on a terminal a status line below them.
struct Display {
    is_terminal: bool,
    /// Sent and total bytes of the running uploads, by diff ID.
    uploads: Mutex<BTreeMap<String, (u64, u64)>>,
}

impl Display {
    fn update(&self, event: &PushEvent) {
        let mut uploads = self.uploads.lock().unwrap_or_else(PoisonError::into_inner);
        uploads.remove(&event.diff_id);
        let outcome = match &event.state {
            PushState::Preparing => None,
            PushState::Uploading { bytes, total_bytes } => {
                uploads.insert(event.diff_id.clone(), (*bytes, *total_bytes));
                None
            }
            PushState::Exists => Some("already exists".to_owned()),
            PushState::Mounted { from } => Some(format!("mounted from {from}")),
            PushState::Pushed => Some("pushed".to_owned()),
        };
        let line = outcome.map(|outcome| format!("layer {}: {outcome}\n", short_id(&event.diff_id)));
        let line = line.unwrap_or_default();
        if !self.is_terminal {
            return show(&line);
        }
        let (sent, total) = uploads.values().fold((0, 0), |sum, upload| (sum.0 + upload.0, sum.1 + upload.1));
        let status = match total {
            0 => "preparing".into(),
            _ => format!("uploading {} of {}", size::display(sent), size::display(total)),
        };
        show(&format!("{CLEAR_LINE}{line}{status}"));
    }
}
