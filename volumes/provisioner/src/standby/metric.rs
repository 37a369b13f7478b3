//! The times of the standby copies that the controller has seen in its term, and their ages as a metric.

use std::collections::BTreeMap;

use metrics::{Kind, Text, escape};
use parking_lot::Mutex;
use views::core::v1::PersistentVolume;

const NAME: &str = "cox_volume_standby_age_seconds";

struct Known {
    labels: String,
    /// `None` while there is no whole copy.
    copied: Option<i64>,
}

/// By volume.
static COPIES: Mutex<BTreeMap<String, Known>> = Mutex::new(BTreeMap::new());

pub fn record(volume: PersistentVolume<'_>, copied: Option<i64>) {
    let claim = volume.spec().claim_ref();
    let labels = format!("namespace=\"{}\",claim=\"{}\"", escape(claim.namespace()), escape(claim.name()));
    COPIES.lock().insert(volume.metadata().name().to_owned(), Known { labels, copied });
}

/// The last known time of a volume's copy.
pub fn copied(volume: &str) -> Option<i64> {
    COPIES.lock().get(volume)?.copied
}

pub fn forget(volume: &str) {
    COPIES.lock().remove(volume);
}

pub fn clear() {
    COPIES.lock().clear();
}

pub fn render() -> String {
    let (copies, mut text, now) = (COPIES.lock(), Text::with_capacity(0), jiff::Timestamp::now().as_second());
    if !copies.is_empty() {
        text.family(NAME, Kind::Gauge, "Age of a claim's standby copy. It is +Inf while no whole copy is known.");
    }
    for Known { labels, copied } in copies.values() {
        text.sample(NAME, labels, copied.map_or("+Inf".to_owned(), |copied| (now - copied).max(0).to_string()));
    }
    text.finish()
}
