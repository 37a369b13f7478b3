//! Upstream's metrics of the loading of static manifests.

use sha2::{Digest as _, Sha256};

use super::State;
use crate::metrics::text::{Kind, Level, Text};

const PREFIX: &str = "apiserver_manifest_admission_config_controller";

/// The loads of one directory that had the same result.
#[derive(Clone, Copy, Default)]
pub struct Loads {
    count: u64,
    /// In Unix seconds.
    last: i64,
}

impl Loads {
    pub fn record(&mut self, now: i64) {
        self.count += 1;
        self.last = now;
    }
}

/// `states` has the name of each plugin with a directory. `server_id` tells the servers of a cluster apart.
pub(super) fn render(server_id: &str, states: &[(&str, State)]) -> String {
    let server = format!("apiserver_id_hash=\"sha256:{}\"", hex::encode(Sha256::digest(server_id)));
    let mut series = Vec::new();
    for (plugin, state) in states {
        for (status, loads) in [("failure", state.failures), ("success", state.successes)] {
            if loads.count > 0 {
                series.push((format!("{server},plugin=\"{plugin}\",status=\"{status}\""), loads));
            }
        }
    }
    let mut text = Text::default();
    let name = format!("{PREFIX}_automatic_reload_last_timestamp_seconds");
    text.family(&name, Kind::Gauge, Level::Alpha, "Time of the last load of static admission manifests, by result.");
    for (labels, loads) in &series {
        text.sample(&name, labels, loads.last);
    }
    let name = format!("{PREFIX}_automatic_reloads_total");
    text.family(&name, Kind::Counter, Level::Alpha, "Loads of static admission manifests, by result.");
    for (labels, loads) in &series {
        text.sample(&name, labels, loads.count);
    }
    let name = format!("{PREFIX}_last_config_info");
    text.family(&name, Kind::Gauge, Level::Alpha, "The hash of the static admission manifests in force.");
    for (plugin, state) in states {
        text.sample(&name, &format!("{server},hash=\"{}\",plugin=\"{plugin}\"", state.files_hash), 1);
    }
    text.finish()
}
