//! Continues a search of log history whose response was cut off.
//!
//! A server cuts off a client that stops reading, which `cox logs --history | less` does while its user reads a page.

use std::cmp::Ordering;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use monitor_api::Error;
use monitor_api::logs::{Item, Request};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

type Items<'a> = BoxStream<'a, Result<Item, Error>>;
/// Sends one request.
type Get<'a> = dyn Fn(Request) -> BoxFuture<'static, Result<Items<'static>, Error>> + Sync + 'a;

/// The items of a search, however slowly they are read. It fails if a response fails before any new line.
pub(super) async fn search<'a>(get: &'a Get<'a>, request: &Request) -> Result<Items<'a>, Error> {
    let items = get(request.clone()).await?;
    if request.tail.is_some() {
        // A second request would have other last lines. The server limits their size, so they fit in memory.
        return Ok(stream::iter(items.collect::<Vec<_>>().await).boxed());
    }
    let search = Search { get, request: request.clone(), items, time: i64::MIN, count: 0, repeated: Some(0) };
    let next = |mut search: Search<'a>| async move { Ok(search.next().await?.map(|item| (item, search))) };
    Ok(stream::try_unfold(search, next).boxed())
}

struct Search<'a> {
    get: &'a Get<'a>,
    request: Request,
    items: Items<'static>,
    /// The time of the last line returned.
    time: i64,
    /// How many lines with that time were returned.
    count: usize,
    /// How many of those the current response has repeated. `None` once it has had a new line.
    repeated: Option<usize>,
}

impl Search<'_> {
    async fn next(&mut self) -> Result<Option<Item>, Error> {
        loop {
            match self.items.next().await.transpose() {
                Ok(Some(Item::Line(line))) if !self.advance(line.time) => {}
                Err(_) if self.repeated.is_none() => {
                    let from = self.time.div_euclid(NANOS_PER_SECOND);
                    self.items = (self.get)(Request { from, ..self.request.clone() }).await?;
                    self.repeated = Some(0);
                }
                other => return other,
            }
        }
    }

    /// Counts a line, and returns whether it is new.
    fn advance(&mut self, time: i64) -> bool {
        match (time.cmp(&self.time), self.repeated) {
            (Ordering::Less, Some(_)) => {}
            (Ordering::Equal, Some(repeated)) if repeated < self.count => self.repeated = Some(repeated + 1),
            (Ordering::Equal, _) => (self.count, self.repeated) = (self.count + 1, None),
            _ => (self.time, self.count, self.repeated) = (time, 1, None),
        }
        self.repeated.is_none()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, TryStreamExt as _};
    use monitor_api::logs::Line;

    use super::*;

    fn lines(from: i64) -> Vec<Item> {
        let times = [10, 20, 25, 25, 25, 30, 31, 40, 40].map(|tenths| tenths * NANOS_PER_SECOND / 10);
        let wanted = times.into_iter().enumerate().filter(|(_, time)| *time >= from * NANOS_PER_SECOND);
        wanted.map(|(number, time)| Item::Line(Line { time, text: number.to_string(), ..Line::default() })).collect()
    }

    /// Reads from a server that cuts off each response after the next of these numbers of lines.
    async fn read(cuts: &[usize]) -> Option<Vec<Item>> {
        let requests = std::sync::atomic::AtomicUsize::new(0);
        let get = |request: Request| {
            let mut items: Vec<_> = lines(request.from).into_iter().map(Ok).collect();
            if let Some(cut) = cuts.get(requests.fetch_add(1, std::sync::atomic::Ordering::Relaxed)) {
                items.truncate(*cut);
                items.push(Err(Error::Transport("reset".to_owned())));
            }
            std::future::ready(Ok(stream::iter(items).boxed())).boxed()
        };
        search(&get, &Request::default()).await.ok()?.try_collect().await.ok()
    }

    #[tokio::test]
    async fn a_search_that_is_cut_off_returns_each_line_once() {
        for cut in 1..=lines(0).len() {
            assert_eq!(read(&[cut]).await, Some(lines(0)), "after {cut} lines");
        }
        assert_eq!(read(&[3, 3, 5]).await, Some(lines(0)));
    }

    #[tokio::test]
    async fn a_response_without_a_new_line_is_not_retried() {
        assert_eq!(read(&[0]).await, None);
        assert_eq!(read(&[3, 2]).await, None);
    }
}
