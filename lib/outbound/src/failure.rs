//! Finds out why a request failed, below the layers of the HTTP client.

use std::error::Error;
use std::io::{self, ErrorKind};

type Cause = dyn Error + 'static;

fn causes(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // `source` would skip the error that an `io::Error` wraps.
        Some(error) => error.get_ref().map(|inner| inner as &Cause),
        None => error.source(),
    })
}

/// Why the server's certificate was refused, if that is the failure. A retry cannot succeed.
pub fn rejection(error: &reqwest::Error) -> Option<&trust::Rejected> {
    causes(error).find_map(|cause| match cause.downcast_ref()? {
        rustls::Error::Other(other) => other.0.downcast_ref(),
        _ => None,
    })
}

/// Whether the server reset or closed the connection.
pub fn is_reset(error: &reqwest::Error) -> bool {
    let mut kinds = causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof))
}

/// The innermost cause, such as "Connection refused". It does not contain the URL, which can be a credential.
pub fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    rejection(&error).map_or_else(|| causes(&error).last().unwrap_or(&error).to_string(), ToString::to_string)
}
