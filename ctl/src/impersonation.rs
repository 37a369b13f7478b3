//! The headers for `--as` and its relatives. kube would build them too, but it refuses text that is not ASCII.

use anyhow::{Context as _, Result};
use http::{HeaderName, HeaderValue};

/// Turns the impersonation settings into headers of every request.
pub(crate) fn move_to_headers(config: &mut kube::Config) -> Result<()> {
    let auth = &mut config.auth_info;
    let mut settings = vec![
        ("user".to_owned(), Vec::from_iter(auth.impersonate.take())),
        ("uid".to_owned(), Vec::from_iter(auth.impersonate_uid.take())),
        ("group".to_owned(), auth.impersonate_groups.take().unwrap_or_default()),
    ];
    let extras = auth.impersonate_user_extra.take().into_iter().flatten();
    settings.extend(extras.map(|(key, values)| (format!("extra-{}", util::percent::encode(&key)), values)));
    for (kind, values) in settings {
        let name = HeaderName::try_from(format!("impersonate-{kind}"))?;
        for value in values {
            let header = HeaderValue::from_bytes(value.as_bytes());
            config
                .headers
                .push((name.clone(), header.with_context(|| format!("invalid {kind} to impersonate {value:?}"))?));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use kube::client::ConfigExt as _;

    use super::*;

    #[test]
    fn any_name_can_be_impersonated() {
        let mut config = kube::Config::new(http::Uri::from_static("http://localhost"));
        config.auth_info.impersonate = Some("josé".to_owned());
        config.auth_info.impersonate_groups = Some(vec!["équipe".to_owned()]);
        config.auth_info.impersonate_user_extra = Some([("a/b".to_owned(), vec!["ü".to_owned()])].into());
        move_to_headers(&mut config).unwrap();
        assert!(config.extra_headers_layer().is_ok());
        let sent =
            config.headers.iter().map(|(name, value)| (name.as_str(), str::from_utf8(value.as_bytes()).unwrap()));
        let expected =
            [("impersonate-user", "josé"), ("impersonate-group", "équipe"), ("impersonate-extra-a%2fb", "ü")];
        assert_eq!(Vec::from_iter(sent), expected);
    }
}
