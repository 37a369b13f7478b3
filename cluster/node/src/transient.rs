//! Retries a step of the start whose failure would otherwise last until the next one.

use std::io;

use anyhow::Result;
use nix::errno::Errno;

/// Repeats `step` for a few seconds while its cause is a fault of the disk or a lack of resources. Blocks meanwhile.
pub(crate) fn retry<T>(mut step: impl FnMut() -> Result<T>) -> Result<T> {
    let kind_of = |error: &anyhow::Error| {
        let of_errno = error.downcast_ref::<Errno>().map(|errno| io::Error::from(*errno).kind());
        of_errno.or(error.downcast_ref::<io::Error>().map(io::Error::kind)).unwrap_or(io::ErrorKind::Other)
    };
    let attempt = || step().map_err(|error| io::Error::new(kind_of(&error), format!("{error:#}")));
    Ok(kubelet_runtime::retry_transient(attempt)?)
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};

    use super::*;

    #[test]
    fn only_an_error_that_may_pass_is_retried() {
        let errors = [anyhow!(io::Error::from(Errno::EIO)), anyhow!(Errno::EMFILE), anyhow!("it is in use")];
        for (error, passes) in errors.into_iter().zip([true, true, false]) {
            let mut error = Some(error);
            assert_eq!(retry(|| error.take().map_or(Ok(()), Err).context("mount")).is_ok(), passes);
        }
    }
}
