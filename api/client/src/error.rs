//! Errors of API requests, and their text for events, conditions, logs and command output.
//!
//! The `Display` of `kube::Error` includes Debug output. Every request in this crate therefore fails with [`Error`],
//! which is safe to print in any way. After calling `kube` directly, convert with `Error::from` or print with
//! [`message`].

use std::error::Error as StdError;
use std::fmt;

use kube::client::AuthError;
use kube::config::KubeconfigError;
use kube::core::Status;

/// The result of an API request.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed API request. `Display` includes the causes, so `source` returns nothing.
#[derive(Debug)]
pub enum Error {
    /// The server responded with a failure.
    Api(Box<Status>),
    /// The request could not be built or sent, or the response could not be read.
    Other(kube::Error),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Api(status),
            other => Self::Other(other),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Api(status) => status_message(status),
            Self::Other(error) => message(error),
        })
    }
}

impl StdError for Error {}

/// An error and its causes as one line for users, without repetitions, Debug output or credentials.
///
/// For an `anyhow::Error`, pass `&*error`. Prefer this to `{error:#}`, which prints a `kube::Error` as it is.
pub fn message(error: &(dyn StdError + 'static)) -> String {
    let mut messages = Vec::new();
    for cause in causes(error) {
        if let Some(status) = own_status(cause) {
            messages.push(status_message(status));
            break;
        }
        if let Some(message) = parser_message(cause) {
            messages.push(message);
            break;
        }
        messages.extend(own_message(cause));
    }
    util::redact::message(&util::error::join(messages))
}

/// The message of an error whose own text and causes quote a kubeconfig or the output of a credential plugin.
fn parser_message(error: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(AuthError::AuthExecParse(error)) = error.downcast_ref() {
        let cause = util::redact::parse_error(error.without_snippet());
        return Some(format!("the output of the kubeconfig's credential plugin is invalid: {cause}"));
    }
    if let Some(AuthError::ReadTokenFile(error, path)) = error.downcast_ref() {
        return Some(crate::kubeconfig::unreadable("tokenFile", path, error));
    }
    error.downcast_ref::<KubeconfigError>().map(crate::kubeconfig::describe)
}

/// The server's response, if `error` or one of its causes is a failure that the server reported.
pub fn status<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Status> {
    causes(error).find_map(own_status)
}

/// Whether the server responded with this status code. For an `anyhow::Error`, pass `&*error`.
pub fn has_code(error: &(dyn StdError + 'static), code: u16) -> bool {
    status(error).is_some_and(|status| status.code == code)
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

fn own_status<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Status> {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(Error::Api(status)), _) | (_, Some(kube::Error::Api(status))) => Some(status),
        _ => None,
    }
}

fn status_message(status: &Status) -> String {
    match status.message.as_str() {
        "" => format!("the server responded with status {} and no message", status.code),
        message => util::redact::api_error(message),
    }
}

/// The message of one error in a chain. `None` for wrappers that only prefix their cause with a type name.
fn own_message(error: &(dyn StdError + 'static)) -> Option<String> {
    use kube::Error::{Auth, HttpError, HyperError, InferKubeconfig, Service};
    if let Some(Auth(_) | HttpError(_) | HyperError(_) | InferKubeconfig(_) | Service(_)) = error.downcast_ref() {
        return None;
    }
    if let Some(AuthError::AuthExecRun { out, .. }) = error.downcast_ref() {
        // The command line and the standard output can contain credentials.
        let failure = format!("the kubeconfig's credential plugin failed ({})", out.status);
        let stderr = String::from_utf8_lossy(&out.stderr).trim().to_owned();
        return Some(util::error::join([failure, stderr]));
    }
    Some(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{ExitStatus, Output};

    use super::*;

    const FORBIDDEN: &str = "pods \"web\" is forbidden: exceeded quota";

    fn refusal(message: &str) -> kube::Error {
        kube::Error::Api(Box::new(Status::failure(message, "Forbidden").with_code(403)))
    }

    #[test]
    fn a_refusal_prints_the_servers_message() {
        assert_eq!(Error::from(refusal(FORBIDDEN)).to_string(), FORBIDDEN);
        assert_eq!(Error::from(refusal("")).to_string(), "the server responded with status 403 and no message");
        let error = anyhow::Error::from(Error::from(refusal(FORBIDDEN))).context("create Pod");
        assert_eq!(format!("{error:#}"), format!("create Pod: {FORBIDDEN}"));
    }

    #[test]
    fn both_error_types_are_found_in_a_chain() {
        for error in [anyhow::Error::from(refusal(FORBIDDEN)), Error::from(refusal(FORBIDDEN)).into()] {
            assert_eq!(message(&*error), FORBIDDEN);
            let error = error.context("create Pod").context("sync");
            assert_eq!(message(&*error), format!("sync: create Pod: {FORBIDDEN}"));
            assert_eq!(status(&*error).map(|status| status.code), Some(403));
        }
        assert!(status(&*anyhow::anyhow!("disk full")).is_none());
    }

    #[test]
    fn a_transport_error_prints_its_causes() {
        let cause = anyhow::anyhow!("connection refused").context("connect");
        assert_eq!(Error::from(kube::Error::Service(cause.into())).to_string(), "connect: connection refused");
    }

    #[test]
    fn invalid_output_of_a_credential_plugin_is_not_quoted() {
        // Plugin output and kubeconfigs have the same parser.
        let parsed = kube::config::Kubeconfig::from_yaml("{\"token\": \"hunter2\"");
        let Err(KubeconfigError::Parse(cause)) = parsed else { unreachable!("the text is invalid") };
        let text = message(&kube::Error::Auth(AuthError::AuthExecParse(cause)));
        assert!(text.contains("credential plugin is invalid") && !text.contains("hunter2"), "{text}");
    }

    #[test]
    fn a_mistyped_value_of_a_request_is_not_repeated() {
        let error = Error::from(refusal(".stringData: expected map, got &{password:hunter2}"));
        assert_eq!(error.to_string(), ".stringData: expected map");
    }

    #[test]
    fn a_failed_credential_plugin_prints_its_stderr() {
        let status = ExitStatus::from_raw(3 << 8);
        let out = Output { status, stdout: b"token".to_vec(), stderr: b"please log in\n".to_vec() };
        let error =
            kube::Error::Auth(AuthError::AuthExecRun { cmd: "KEY=secret login".to_owned(), out: Box::new(out) });
        assert_eq!(message(&error), "the kubeconfig's credential plugin failed (exit status: 3): please log in");
    }
}
