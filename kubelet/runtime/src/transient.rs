//! Retries what failed with an error that often passes by itself, where no caller would try again.

use std::io;
use std::time::Duration;

/// The pause doubles after each retry, so all of them take about 6 s.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const RETRIES: u32 = 7;

/// Whether the error is a fault of the disk or a lack of resources, and so reveals nothing about the file.
pub fn is_transient(error: &io::Error) -> bool {
    // An error that names its path has kept only its kind, and the kind of `EIO` and `EMFILE` has no stable name.
    let codes = [libc::EIO, libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::ENOSPC];
    codes.into_iter().any(|code| io::Error::from_raw_os_error(code).kind() == error.kind())
}

/// Repeats `attempt` for a few seconds while its error [is transient](is_transient). Blocks meanwhile.
pub fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for retries in 0..RETRIES {
        match attempt() {
            Err(error) if is_transient(&error) => std::thread::sleep(FIRST_PAUSE * (1 << retries)),
            result => return result,
        }
    }
    attempt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_errors_are_retried() {
        for (code, expected) in [(libc::EIO, 2), (libc::EMFILE, 2), (libc::ENOENT, 1), (libc::EACCES, 1)] {
            let mut attempts = 0;
            drop(retry(|| {
                attempts += 1;
                let named = io::Error::new(io::Error::from_raw_os_error(code).kind(), "read a file");
                if attempts == 1 { Err(named) } else { Ok(()) }
            }));
            assert_eq!(attempts, expected, "{code}");
        }
    }
}
