//! Finds the endpoint, region and credentials for S3 in flags, `AWS_*` variables and AWS's credentials file.
//!
//! No instance metadata service is ever contacted.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use config::backup_target::{Options, parse_endpoint};
use rusty_s3::Credentials;

use super::address::Address;

const DEFAULT_REGION: &str = "us-east-1";

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The process's environment, where an empty variable counts as unset. systemd sets no `HOME` for a system service,
/// so that falls back to the user database.
pub fn environment(name: &str) -> Option<String> {
    let home = || std::env::home_dir()?.into_os_string().into_string().ok();
    let value = if name == "HOME" { home() } else { std::env::var(name).ok() };
    value.filter(|value| !value.is_empty())
}

pub struct Config {
    pub(super) address: Address,
    pub credentials: Credentials,
    pub ca_file: Option<PathBuf>,
}

impl Config {
    pub fn resolve(bucket: &str, options: &Options, env: Environment<'_>) -> Result<Self> {
        let region = options.region.clone().or_else(|| env("AWS_REGION")).or_else(|| env("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let custom =
            options.endpoint.clone().or_else(|| env("AWS_ENDPOINT_URL_S3")).or_else(|| env("AWS_ENDPOINT_URL"));
        let parse = |endpoint: String| {
            // What precedes an `@` may be a password.
            let shown = endpoint.rsplit('@').next().unwrap_or("");
            parse_endpoint(&endpoint)
                .map_err(anyhow::Error::msg)
                .with_context(|| format!("invalid S3 endpoint {shown:?}"))
        };
        let lookup = options.bucket_lookup_type.unwrap_or_default();
        let address = Address::new(bucket, custom.map(parse).transpose()?, &region, lookup)?;
        let ca_file = options.ca_file.clone().or_else(|| env("AWS_CA_BUNDLE").map(PathBuf::from));
        Ok(Self { address, credentials: credentials(options, env)?, ca_file })
    }
}

fn credentials(options: &Options, env: Environment<'_>) -> Result<Credentials> {
    let profile = env("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    if let Some(path) = &options.credentials_file {
        return from_file(path, &profile);
    }
    match (env("AWS_ACCESS_KEY_ID"), env("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => return Ok(with_token(&id, &secret, env("AWS_SESSION_TOKEN").as_deref())),
        (None, None) => {}
        _ => bail!("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set"),
    }
    let file = match (env("AWS_SHARED_CREDENTIALS_FILE"), env("HOME")) {
        (None, Some(home)) => {
            let path = Path::new(&home).join(".aws/credentials");
            util::fs::exists(&path)?.then_some(path)
        }
        (named, _) => named.map(PathBuf::from),
    };
    match file {
        Some(path) => from_file(&path, &profile),
        None => bail!(
            "no S3 credentials were found\nhint: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a \
             credentials file with --s3-credentials-file (for scheduled backups, --backup-s3-credentials-file)"
        ),
    }
}

fn from_file(path: &Path, profile: &str) -> Result<Credentials> {
    let name = path.display();
    let text = util::text::read(path).with_context(|| format!("read the S3 credentials file {name}"))?;
    let lines = text.lines().map(str::trim).skip_while(|line| *line != format!("[{profile}]")).skip(1);
    let pairs: Vec<_> = lines.take_while(|line| !line.starts_with('[')).filter_map(|it| it.split_once('=')).collect();
    let value = |wanted: &str| pairs.iter().find(|(key, _)| key.trim() == wanted).map(|(_, value)| value.trim());
    match (value("aws_access_key_id"), value("aws_secret_access_key")) {
        (Some(id), Some(secret)) => Ok(with_token(id, secret, value("aws_session_token"))),
        _ => bail!("{name} has no section [{profile}] with aws_access_key_id and aws_secret_access_key"),
    }
}

fn with_token(id: &str, secret: &str, token: Option<&str>) -> Credentials {
    token.map_or_else(|| Credentials::new(id, secret), |token| Credentials::new_with_token(id, secret, token))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const KEYS: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret";

    fn resolve(bucket: &str, options: &Options, variables: &str) -> Result<Config> {
        let env = |name: &str| {
            variables.split(' ').find_map(|pair| Some(pair.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        Config::resolve(bucket, options, &env)
    }

    #[test]
    fn flags_override_variables_which_override_the_defaults() {
        for (bucket, flag, variables, expected) in [
            ("b", None, "", "https://b.s3.us-east-1.amazonaws.com/"),
            ("Old_b", None, "AWS_REGION=cn-north-1", "https://s3.cn-north-1.amazonaws.com.cn/Old_b/"),
            ("b", Some("oss-eu-west-1.aliyuncs.com"), "", "https://b.oss-eu-west-1.aliyuncs.com/"),
            ("b", Some("notaliyuncs.com"), "", "https://notaliyuncs.com/b/"),
            ("a.b", None, "AWS_DEFAULT_REGION=x AWS_REGION=eu-1", "https://s3.eu-1.amazonaws.com/a.b/"),
            ("b", None, "AWS_ENDPOINT_URL=http://all AWS_ENDPOINT_URL_S3=http://s3:9000", "http://s3:9000/b/"),
            ("b", Some("own:9000/base"), "AWS_ENDPOINT_URL=http://all", "https://own:9000/base/b/"),
        ] {
            let options = Options { endpoint: flag.map(str::to_owned), ..Options::default() };
            let config = resolve(bucket, &options, &format!("{KEYS} {variables}")).unwrap();
            assert_eq!(config.address.bucket().base_url().as_str(), expected);
        }
        assert!(parse_endpoint("ftp://host").is_err() && parse_endpoint("https://user:secret@host").is_err());
        let error = resolve("b", &Options::default(), "AWS_ENDPOINT_URL=https://:secret@host").err().unwrap();
        assert!(!format!("{error:#}").contains("secret"), "{error:#}");
    }

    #[test]
    fn the_lookup_type_overrides_the_automatic_choice() {
        use config::backup_target::BucketLookup::{Dns, Path};
        let url = |endpoint: Option<&str>, lookup| {
            let endpoint = endpoint.map(str::to_owned);
            let options = Options { endpoint, bucket_lookup_type: Some(lookup), ..Options::default() };
            resolve("b", &options, KEYS).map(|config| config.address.bucket().base_url().to_string())
        };
        assert_eq!(url(None, Path).unwrap(), "https://s3.us-east-1.amazonaws.com/b/");
        assert_eq!(url(Some("own:9000"), Dns).unwrap(), "https://b.own:9000/");
        assert!(url(Some("192.0.2.1"), Dns).unwrap_err().to_string().contains("an endpoint with a domain name"));
    }

    #[test]
    fn credentials_come_from_the_named_file_then_variables_then_the_shared_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[other]\naws_access_key_id=o\naws_secret_access_key=p\naws_session_token = t==\n\n\
                    [default]\n# comment\naws_access_key_id = d\naws_secret_access_key = e\n";
        std::fs::write(file.path(), text).unwrap();
        let named = Options { credentials_file: Some(file.path().to_owned()), ..Options::default() };
        let (none, shared) = (Options::default(), format!("AWS_SHARED_CREDENTIALS_FILE={}", file.path().display()));
        let found = |options, variables: &str| resolve("b", options, variables).map(|config| config.credentials);
        assert_eq!(found(&named, KEYS).unwrap(), Credentials::new("d", "e"));
        assert_eq!(found(&none, &format!("{KEYS} {shared}")).unwrap(), Credentials::new("id", "secret"));
        let other = found(&none, &format!("AWS_PROFILE=other {shared}")).unwrap();
        assert_eq!(other, Credentials::new_with_token("o", "p", "t=="));
        assert!(found(&named, "AWS_PROFILE=missing").unwrap_err().to_string().contains("[missing]"));
        assert!(found(&none, "").unwrap_err().to_string().starts_with("no S3 credentials"));
    }
}
