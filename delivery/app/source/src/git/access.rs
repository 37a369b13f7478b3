//! How git reaches a server: its configuration and credentials, and what its errors mean.

use sandbox_spec::Command;

use crate::Input;
use crate::error::{Error, Result};
use crate::input::entry;
use crate::job::Job;
use crate::programs::{self, add_secret, set_env};
use crate::url::{Scheme, Url};

/// Git asks it only for the origin that it is configured for, also after a redirect.
const CREDENTIAL_HELPER: &str =
    r#"!f() { printf 'username=%s\npassword=%s\n' "$COX_GIT_USERNAME" "$COX_GIT_PASSWORD"; }; f"#;
/// Forges ignore the name that comes with a token, but git needs one.
const DEFAULT_USERNAME: &str = "git";
const SSH: &str = "ssh -F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=yes \
                   -o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o CheckHostIP=no -o ConnectTimeout=20 \
                   -o ServerAliveInterval=15";
const OPTIONS: [&str; 7] = [
    // Git notices a cache that a power failure has damaged, and any failure discards the cache.
    "core.fsync=none",
    "gc.auto=0",
    "maintenance.auto=false",
    "fetch.recurseSubmodules=false",
    // Objects stay in their pack, so that the size on the disk is that of the download.
    "fetch.unpackLimit=1",
    "http.lowSpeedLimit=1",
    "http.lowSpeedTime=120",
];

/// Git without the machine's configuration, and with no transport but HTTP, HTTPS and SSH.
pub fn local_command(args: &[&str]) -> Command {
    let options: Vec<&str> = OPTIONS.iter().flat_map(|option| ["-c", option]).collect();
    let mut git = programs::command("git", &[&options, args].concat());
    for (name, value) in [
        ("GIT_CONFIG_NOSYSTEM", "1"),
        ("GIT_CONFIG_GLOBAL", "/dev/null"),
        ("GIT_TERMINAL_PROMPT", "0"),
        ("GIT_ALLOW_PROTOCOL", "http:https:ssh"),
    ] {
        set_env(&mut git, name, value);
    }
    git
}

/// Whether `url` is on the server that the App's Secret is for.
fn is_own(input: &Input, url: &Url) -> bool {
    input.spec.url.as_deref().and_then(|own| Url::parse(own).ok()).is_some_and(|own| own.is_same_server(url))
}

/// Git for `url`, with the App's credentials if they are for that server. They are never among its arguments.
pub fn command(input: &Input, url: &Url, args: &[&str]) -> Result<Command> {
    let (mut git, secret) = (local_command(args), &input.secrets.source);
    let name = input.spec.secret_ref.as_ref().map(|secret| secret.name.as_str()).filter(|_| is_own(input, url));
    let lacks = |what: &str| Error::environment(format!("the Secret {} has no {what}", name.unwrap_or_default()));
    if url.scheme == Scheme::Ssh {
        if name.is_none() {
            return Err(Error::revision(format!("the App has no SSH key for {}; use a relative URL", url.host)));
        }
        let mut file = |key: &str, hint: &str| -> Result<String> {
            let text = entry(secret, key).ok_or_else(|| lacks(&format!("`{key}`, {hint}")))?;
            // OpenSSH refuses a key with Windows line ends, or without the last one.
            Ok(add_secret(&mut git, key, format!("{}\n", text.replace('\r', "")).into_bytes()))
        };
        let identity = file("identity", "the private deploy key")?;
        let known_hosts = file("known_hosts", &format!("the output of `ssh-keyscan {}`", url.host))?;
        set_env(&mut git, "GIT_SSH_COMMAND", &format!("{SSH} -i {identity} -o UserKnownHostsFile={known_hosts}"));
        set_env(&mut git, "GIT_SSH_VARIANT", "ssh");
        git.helpers.push("ssh".to_owned());
        return Ok(git);
    }
    if name.is_none() {
        return Ok(git);
    }
    let (username, password, token) =
        (entry(secret, "username"), entry(secret, "password"), entry(secret, "bearerToken"));
    if [&username, &password, &token].into_iter().flatten().any(|text| text.contains(char::is_control)) {
        return Err(lacks("valid credentials: they contain a line break or another control character"));
    }
    let mut config: Vec<(String, String)> = Vec::new();
    if let Some(authority) = secret.get("ca.crt") {
        let path = add_secret(&mut git, "ca.crt", authority.clone());
        set_env(&mut git, "GIT_SSL_CAINFO", &path);
    }
    match (password, token) {
        (Some(_), Some(_)) => return Err(lacks("single kind of credentials: it has `password` and `bearerToken`")),
        (Some(password), None) => {
            set_env(&mut git, "COX_GIT_USERNAME", username.as_deref().unwrap_or(DEFAULT_USERNAME));
            set_env(&mut git, "COX_GIT_PASSWORD", &password);
            config.push((format!("credential.{}.helper", url.origin()), CREDENTIAL_HELPER.to_owned()));
        }
        (None, Some(token)) => {
            config.push(("http.extraHeader".to_owned(), format!("Authorization: Bearer {token}")));
            // Git would send the header to the new host too.
            config.push(("http.followRedirects".to_owned(), "false".to_owned()));
        }
        (None, None) if secret.contains_key("ca.crt") => {}
        (None, None) => return Err(lacks("`password`, `bearerToken` or `ca.crt`")),
    }
    set_env(&mut git, "GIT_CONFIG_COUNT", &config.len().to_string());
    for (index, (key, value)) in config.iter().enumerate() {
        set_env(&mut git, &format!("GIT_CONFIG_KEY_{index}"), key);
        set_env(&mut git, &format!("GIT_CONFIG_VALUE_{index}"), value);
    }
    Ok(git)
}

/// The error for a failed `ls-remote` or `fetch`.
pub async fn explain(job: &Job, url: &Url, stderr: &str) -> Error {
    if let Some(refusal) = job.refusal(&url.host).await {
        return refusal;
    }
    let secret = job.input.spec.secret_ref.as_ref().filter(|_| is_own(&job.input, url));
    Error::environment(describe(url, secret.map(|secret| secret.name.as_str()), stderr))
}

fn describe(url: &Url, secret: Option<&str>, stderr: &str) -> String {
    let has = |signs: &[&str]| signs.iter().any(|sign| stderr.contains(sign));
    let (address, host, name) = (&url.text, &url.host, secret.unwrap_or_default());
    let is_refused = has(&["Authentication failed", "could not read Username", "error: 401", "error: 403"]);
    if has(&["No space left on device", "Disk quota exceeded", "Out of diskspace"]) {
        format!("cannot fetch {address}: the node's disk is full")
    } else if has(&["Host key verification failed"]) {
        format!("the host key of {host} is not in `known_hosts` of the Secret {name}; compare it with `ssh-keyscan`")
    } else if has(&["Load key"]) {
        format!("`identity` in the Secret {name} is not a private SSH key without a passphrase")
    } else if has(&["Permission denied ("]) {
        format!("{host} refused the key in the Secret {name}; it must be a deploy key of {address}, with no passphrase")
    } else if is_refused && secret.is_some() {
        format!("authentication failed: {address} refused the credentials in the Secret {name}")
    } else if is_refused {
        format!("authentication failed: {address} needs credentials, or does not exist; use --token-file or secretRef")
    } else if has(&["error: 301", "error: 302", "error: 307", "error: 308"]) {
        format!("{address} redirects, and a bearer token is not sent on; use the final address, often ending in .git")
    } else if has(&["certificate"]) {
        format!("cannot verify {host}: {}; for a private CA, add `ca.crt` to the App's Secret", reason(stderr))
    } else if has(&["' not found", "not appear to be a git repository", "epository not found"]) {
        format!("the repository {address} does not exist, or the App's credentials have no access to it")
    } else if has(&["Failed to connect", "Could not resolve", "connect to host", "Connection reset", "error: 50"]) {
        let hint = "; if it runs in this cluster, an administrator must run `cox app settings --allow CIDR`";
        let hint = if has(&["Failed to connect", "connect to host"]) { hint } else { "" };
        format!("cannot reach the Git server of {address}: {}{hint}", reason(stderr))
    } else {
        format!("cannot fetch {address}: {}", reason(stderr))
    }
}

/// The first line of git's output that names a cause.
pub fn reason(stderr: &str) -> String {
    let is_cause = |line: &&str| ["fatal: ", "error: ", "ssh: "].iter().any(|prefix| line.starts_with(prefix));
    let line = stderr.lines().find(is_cause).or_else(|| stderr.lines().next()).unwrap_or("git gave no reason");
    let line = line.trim_start_matches("fatal: ").trim_start_matches("error: ");
    let line = line.strip_prefix("unable to access '").and_then(|it| it.split_once("': ")).map_or(line, |it| it.1);
    // A time would make each failed poll look like a new problem.
    match line.split_once(" after ").and_then(|(head, rest)| Some((head, rest.split_once(" ms")?.1))) {
        Some((head, tail)) => format!("{head}{tail}"),
        None => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn input(url: &str, entries: &[(&str, &str)]) -> Input {
        let mut input = Input::default();
        input.spec.url = Some(url.to_owned());
        input.spec.secret_ref = Some(app::spec::SecretRef { name: "git".into() });
        input.secrets.source = entries.iter().map(|(key, value)| ((*key).into(), value.as_bytes().into())).collect();
        input
    }

    #[test]
    fn credentials_go_only_to_their_server_and_never_into_arguments() {
        for key in ["password", "bearerToken"] {
            let input = input("https://git.example/a", &[(key, "s3cret\n")]);
            let has_secret = |url: &str| {
                let git = command(&input, &Url::parse(url).unwrap(), &["fetch"]).unwrap();
                assert!(!git.args.concat().contains("s3cret"));
                git.env.iter().any(|(_, value)| value.ends_with("s3cret"))
            };
            assert!(has_secret("https://git.example/b"));
            for other in ["https://other.example/a", "http://git.example/a", "https://git.example:8443/a"] {
                assert!(!has_secret(other), "{other}");
            }
        }
    }

    #[test]
    fn a_secret_without_the_needed_entries_is_named() {
        for (url, entries, expected) in [
            ("https://h/a", &[("token", "x")][..], "the Secret git has no `password`"),
            ("https://h/a", &[("password", "a\nb")], "line break"),
            ("git@h:a", &[("identity", "x")], "no `known_hosts`, the output of `ssh-keyscan h`"),
        ] {
            let error = command(&input(url, entries), &Url::parse(url).unwrap(), &[]).err().unwrap();
            assert!(error.message.contains(expected), "{}", error.message);
        }
    }

    #[test]
    fn errors_name_one_cause() {
        let down = "fatal: unable to access 'https://h/a/': Failed to connect to h port 443 after 3 ms: No server";
        for (stderr, expected) in [
            (down, "cannot reach the Git server of https://h/a: Failed to connect to h port 443: No server"),
            ("remote: no\nfatal: Authentication failed for 'https://h/a/'", "refused the credentials in the Secret s"),
            ("fatal: write error: No space left on device\nfatal: fetch-pack: invalid index-pack", "disk is full"),
            ("fatal: repository 'https://h/a/' not found", "does not exist"),
            ("fatal: early EOF\nfatal: other", "cannot fetch https://h/a: early EOF"),
        ] {
            let message = describe(&Url::parse("https://h/a").unwrap(), Some("s"), stderr);
            assert!(message.contains(expected), "{message}");
        }
    }
}
