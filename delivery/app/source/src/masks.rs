//! Pure: keeps the values of an App's Secrets out of its log and its errors.

use std::sync::{Arc, OnceLock};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use util::redact::HIDDEN;

use crate::input::entry;
use crate::{SecretData, Secrets};

/// Hiding a shorter variable, such as `1` or `yes`, would damage the log and show what the value is.
const MIN_VARIABLE: usize = 4;
/// What follows a word with one of these endings is a value, as in `DB_PASSWORD: postgres`.
const VALUE_LABELS: [&str; 6] = ["password", "passwd", "_pass", "token", "_secret", "_key"];
/// The entry of a Secret of the type `kubernetes.io/dockerconfigjson`.
pub const DOCKER_CONFIG: &str = ".dockerconfigjson";

/// Texts to hide.
#[derive(Clone, Default)]
pub struct Masks {
    /// The longest first.
    texts: Vec<String>,
    /// Those of `texts` that are hidden in names too: credentials and build secrets.
    strict: Vec<String>,
    /// See [`Masks::keep_readable`]. Clones share them.
    names: Arc<OnceLock<Vec<String>>>,
}

impl Masks {
    /// Passwords and tokens, which a server may echo.
    pub fn credentials(secrets: &Secrets) -> Self {
        Self::new(credentials(secrets))
    }

    /// The credentials, and each line of the secret variables and build secrets.
    pub fn all(secrets: &Secrets) -> Self {
        let strict = [credentials(secrets), lines(&secrets.build)].concat();
        let masks = Self::new([strict.clone(), lines(&secrets.variables)].concat());
        Self { strict, ..masks }
    }

    /// What follows the name on each line of env files and Compose files.
    pub fn of_settings<'a>(files: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut texts = Vec::new();
        for file in files {
            for line in String::from_utf8_lossy(file).lines().filter(|line| !line.trim_start().starts_with('#')) {
                let value = line.split_once(['=', ':']).map_or(line, |(_, value)| value);
                let value = value.trim().trim_matches(['"', '\'']);
                texts.extend(is_worth_hiding(value).then(|| value.to_owned()));
            }
        }
        Self::new(texts)
    }

    fn new(mut texts: Vec<String>) -> Self {
        texts.retain(|text| !text.is_empty());
        texts.sort_by_key(|text| std::cmp::Reverse(text.len()));
        Self { texts, ..Self::default() }
    }

    /// Leaves these names whole from now on. They must be public, and not derived from a secret. Only the first call
    /// counts.
    ///
    /// An env file often has values such as `DB_HOST=database`. Hiding one in a service's name would make the log
    /// unreadable, and show the value to anyone who knows the name.
    pub fn keep_readable<'a>(&self, names: impl Iterator<Item = &'a str>) {
        self.names.get_or_init(|| names.map(str::to_owned).collect());
    }

    pub fn hide(&self, text: &str) -> String {
        self.texts.iter().fold(text.to_owned(), |text, secret| self.hide_one(&text, secret))
    }

    fn hide_one(&self, text: &str, secret: &str) -> String {
        let (mut hidden, mut copied) = (String::with_capacity(text.len()), 0);
        for (start, _) in text.match_indices(secret).filter(|(start, _)| !self.is_in_name(text, *start, secret)) {
            hidden.push_str(&text[copied..start]);
            hidden.push_str(HIDDEN);
            copied = start + secret.len();
        }
        hidden + &text[copied..]
    }

    /// Whether the secret at `start` is part of a public name that stands as a word of its own.
    fn is_in_name(&self, text: &str, start: usize, secret: &str) -> bool {
        let (before, after) = (&text[..start], &text[start + secret.len()..]);
        if self.strict.iter().any(|strict| strict == secret) || is_value(before, after) {
            return false;
        }
        self.names.get().into_iter().flatten().any(|name| {
            let mut offsets = name.match_indices(secret).map(|(offset, _)| offset);
            offsets.any(|offset| {
                before.strip_suffix(&name[..offset]).is_some_and(|rest| !rest.ends_with(char::is_alphanumeric))
                    && after
                        .strip_prefix(&name[offset + secret.len()..])
                        .is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
            })
        })
    }
}

/// Whether the text between these is a value, as in `KEY=value`, `user:value@host` and `--password value`.
fn is_value(before: &str, after: &str) -> bool {
    let label = before.trim_end_matches([' ', ':', '"', '\'']).as_bytes();
    let has_ending =
        |ending: &&str| label[label.len().saturating_sub(ending.len())..].eq_ignore_ascii_case(ending.as_bytes());
    label.ends_with(b"=") || after.starts_with('@') || VALUE_LABELS.iter().any(has_ending)
}

/// The lines of the values that are worth hiding.
fn lines(data: &SecretData) -> Vec<String> {
    let mut texts = Vec::new();
    for value in data.values() {
        let value = String::from_utf8_lossy(value);
        texts.extend(value.lines().map(str::trim).filter(|line| is_worth_hiding(line)).map(str::to_owned));
    }
    texts
}

fn is_worth_hiding(value: &str) -> bool {
    value.len() >= MIN_VARIABLE && !matches!(value, "true" | "false")
}

fn credentials(secrets: &Secrets) -> Vec<String> {
    let mut texts = Vec::new();
    for secret in [&secrets.source, &secrets.chart] {
        texts.extend(["password", "bearerToken"].into_iter().filter_map(|name| entry(secret, name)));
    }
    for file in [&secrets.pull, &secrets.push].into_iter().filter_map(|secret| secret.get(DOCKER_CONFIG)) {
        let config: serde_json::Value = serde_json::from_slice(file).unwrap_or_default();
        for login in config["auths"].as_object().into_iter().flat_map(|auths| auths.values()) {
            let fields = ["password", "auth", "identitytoken", "registrytoken"];
            texts.extend(fields.into_iter().filter_map(|field| login[field].as_str()).map(str::to_owned));
            let pair = login["auth"].as_str().and_then(|auth| BASE64_STANDARD.decode(auth).ok()).unwrap_or_default();
            texts.extend(String::from_utf8_lossy(&pair).split_once(':').map(|(_, password)| password.to_owned()));
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_is_hidden() {
        let data = |key: &str, value: &str| SecretData::from([(key.to_owned(), value.into())]);
        let secrets = Secrets {
            source: data("password", "git-token\n"),
            chart: data("password", "chart-token"),
            pull: data(DOCKER_CONFIG, r#"{"auths": {"r.test": {"auth": "bWU6cHVsbC10b2tlbg=="}}}"#),
            variables: data("KEY", "first line\nsecond line\nno"),
            build: data("npm", "git-token-2"),
            ..Secrets::default()
        };
        let text = "git-token chart-token me:pull-token bWU6cHVsbC10b2tlbg== second line, no git-token-2";
        assert_eq!(Masks::all(&secrets).hide(text), "*** *** me:*** *** ***, no ***");
    }

    #[test]
    fn public_names_stay_readable_and_values_stay_hidden() {
        let masks = Masks::of_settings([&b"A=immich\nB=postgres\nC=postgres-9f8a\nD=hunter2\nE=true"[..]]);
        let log = masks.clone();
        assert_eq!(log.hide("immich-server"), "***-server");
        masks.keep_readable(["immich-server", "postgres"].into_iter());
        for (text, expected) in [
            ("immich-server: waits for postgres: true", "immich-server: waits for postgres: true"),
            ("user immich, key postgres-9f8a, é hunter2", "user ***, key ***, é ***"),
            ("B=postgres B=\"postgres\" db://me:postgres@postgres/", "B=*** B=\"***\" db://me:***@postgres/"),
            ("\"DB_PASSWORD\": \"postgres\", B = postgres", "\"DB_PASSWORD\": \"***\", B = ***"),
            ("mysql -ppostgres --password postgres", "mysql -p*** --password ***"),
        ] {
            assert_eq!(log.hide(text), expected);
        }
    }

    #[test]
    fn credentials_and_build_secrets_are_hidden_in_names_too() {
        let data = |key: &str, value: &str| SecretData::from([(key.to_owned(), value.into())]);
        let (source, build, variables) = (data("password", "gitea"), data("npm", "cache"), data("HOST", "database"));
        let masks = Masks::all(&Secrets { source, build, variables, ..Secrets::default() });
        masks.keep_readable(["gitea", "cache", "database"].into_iter());
        assert_eq!(masks.hide("gitea cache database"), "*** *** database");
    }
}
