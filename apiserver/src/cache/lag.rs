//! Lets a test make the watch cache of a debug build lag behind the embedded store.

use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt as _;
use store::WatchStream;

/// Names a file. The cache gets no events while that exists.
const VARIABLE: &str = "COX_CACHE_LAGS_WHILE";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns `stream` itself, unless this is a debug build with [`VARIABLE`] set.
pub fn for_tests(stream: WatchStream) -> WatchStream {
    let Some(file) = std::env::var_os(VARIABLE).filter(|_| cfg!(debug_assertions)) else { return stream };
    let hold = move |batch| {
        let file = PathBuf::from(&file);
        async move {
            while util::fs::exists(&file).unwrap_or(true) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            batch
        }
    };
    stream.then(hold).boxed()
}
