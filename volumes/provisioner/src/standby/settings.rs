//! Pure: whether a claim or its StorageClass asks for a standby copy, and how.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use volume_api::standby::{
    ANNOTATION, DEFAULT_INTERVAL_SECONDS, INTERVAL_ANNOTATION, INTERVAL_PARAMETER, MAX_INTERVAL_SECONDS, Mode,
    PARAMETER,
};

const MAX_QUOTED_CHARS: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub mode: Mode,
    pub interval_seconds: u64,
}

/// `None` if the claim is to have no standby. The error says which value is invalid.
pub fn of(claim: &PersistentVolumeClaim, class: Option<&StorageClass>) -> Result<Option<Settings>, String> {
    let find = |annotation: &str, parameter: &str| match claim.annotations().get(annotation) {
        Some(value) => Some((value.as_str(), format!("the annotation {annotation}"))),
        None => {
            let value = class?.parameters.as_ref()?.get(parameter)?;
            Some((value.as_str(), format!("the StorageClass's parameter {parameter}")))
        }
    };
    let interval_seconds = match find(INTERVAL_ANNOTATION, INTERVAL_PARAMETER) {
        None => DEFAULT_INTERVAL_SECONDS,
        Some((value, source)) => {
            let seconds = util::duration::parse_flag(value).ok().map(|interval| interval.as_secs());
            let valid = seconds.filter(|seconds| (1..=MAX_INTERVAL_SECONDS).contains(seconds));
            valid.ok_or_else(|| format!("{source} must be a duration from 1s to 1h, not {:?}", shorten(value)))?
        }
    };
    match find(ANNOTATION, PARAMETER) {
        None if claim.annotations().contains_key(INTERVAL_ANNOTATION) => {
            Err(format!("the annotation {INTERVAL_ANNOTATION} has no effect without {ANNOTATION}"))
        }
        None | Some(("false", _)) => Ok(None),
        Some((value, source)) => {
            let mode = Mode::of(value).ok_or_else(|| {
                format!("{source} must be \"true\", \"automatic\" or \"false\", not {:?}", shorten(value))
            })?;
            Ok(Some(Settings { mode, interval_seconds }))
        }
    }
}

fn shorten(value: &str) -> String {
    value.chars().take(MAX_QUOTED_CHARS).collect()
}

/// Writes the settings to a volume's annotations.
pub fn record(settings: Option<Settings>, annotations: &mut BTreeMap<String, String>) {
    annotations.retain(|key, _| key != ANNOTATION && key != INTERVAL_ANNOTATION);
    if let Some(Settings { mode, interval_seconds }) = settings {
        annotations.insert(ANNOTATION.to_owned(), mode.as_str().to_owned());
        annotations.insert(INTERVAL_ANNOTATION.to_owned(), format!("{interval_seconds}s"));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn the_claim_overrides_its_class_and_an_invalid_value_is_named() {
        let parse = |annotations: Value, parameters: Value| {
            let class = from_value(json!({"provisioner": "", "parameters": parameters})).unwrap();
            of(&from_value(json!({"metadata": {"annotations": annotations}})).unwrap(), Some(&class))
        };
        let class = json!({"standby": "automatic", "standbyInterval": "2m"});
        let some = |mode, interval_seconds| Ok(Some(Settings { mode, interval_seconds }));
        assert_eq!(parse(json!({}), json!({})), Ok(None));
        assert_eq!(parse(json!({}), class.clone()), some(Mode::Automatic, 120));
        assert_eq!(parse(json!({ANNOTATION: "true"}), json!({})), some(Mode::Manual, 30));
        assert_eq!(parse(json!({ANNOTATION: "false"}), class.clone()), Ok(None));
        assert!(parse(json!({ANNOTATION: "yes"}), class.clone()).is_err_and(|why| why.contains(ANNOTATION)));
        assert!(parse(json!({INTERVAL_ANNOTATION: "5s"}), json!({})).is_err_and(|why| why.contains("no effect")));
        for interval in ["0", "500ms", "2h", "often"] {
            assert!(parse(json!({INTERVAL_ANNOTATION: interval}), class.clone()).is_err(), "{interval}");
        }
    }
}
