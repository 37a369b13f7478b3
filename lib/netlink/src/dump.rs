//! Complete listings through the `rtnetlink` crate.

use futures::{Stream, TryStreamExt as _};
use rtnetlink::Error;

const ATTEMPTS: usize = 50;

/// Collects a dump of links or addresses. The kernel interrupts one when a link changes meanwhile, as at each Pod's
/// start, so it is requested again.
pub async fn dump<T, S: Stream<Item = Result<T, Error>>>(request: impl Fn() -> S) -> Result<Vec<T>, Error> {
    for _ in 0..ATTEMPTS {
        match request().try_collect().await {
            Err(Error::IncompleteDump) => {}
            // The socket has not yet received the rest of the interrupted dump.
            Err(Error::NetlinkError(error)) if error.code == -libc::EBUSY => {}
            result => return result,
        }
    }
    Err(Error::IncompleteDump)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::{FutureExt as _, stream};

    use super::*;

    #[test]
    fn an_interrupted_dump_starts_again_a_bounded_number_of_times() {
        let after = |interruptions: usize| {
            let attempts = Cell::new(0);
            let request = || {
                let is_whole = attempts.replace(attempts.get() + 1) >= interruptions;
                stream::iter([Ok(1), if is_whole { Ok(2) } else { Err(Error::IncompleteDump) }])
            };
            dump(request).now_or_never()
        };
        assert!(matches!(after(3), Some(Ok(items)) if items == [1, 2]));
        assert!(matches!(after(ATTEMPTS), Some(Err(Error::IncompleteDump))));
    }
}
