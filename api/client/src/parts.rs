//! Keeping parts running: each in a task of its own, started again with back-off when it ends before its time.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use kube::Client;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use util::failures::Failures;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// A part that ran this long is taken to have been well: its next pause is the first again.
const WELL: Duration = Duration::from_secs(60);
/// A failure is reported until the restarted component has run this long.
const RECOVERED: Duration = Duration::from_secs(5);

type Start = Box<dyn Fn(CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> + Send + Sync>;

/// Parts under supervision. Dropping it ends them.
pub struct Parts {
    tasks: JoinSet<()>,
    failures: Arc<OnceLock<Failures>>,
    pub stop: CancellationToken,
}

impl Parts {
    pub fn new() -> Self {
        Self { tasks: JoinSet::new(), failures: Arc::default(), stop: CancellationToken::new() }
    }

    /// Reports each component that fails to `failures`, until it has run again for some seconds. This includes the
    /// components that already run. Only the first call has an effect.
    pub fn report_to(&mut self, failures: Failures) {
        self.failures.get_or_init(|| failures);
    }

    /// Runs a part until the token is cancelled. `start` is called anew whenever it ended before.
    pub fn keep<F, R>(&mut self, name: &'static str, start: F)
    where
        F: Fn(CancellationToken) -> R + Send + Sync + 'static,
        R: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.supervise(name, Box::new(move |stop| Box::pin(start(stop))));
    }

    /// Not generic, so that it is compiled once for all components.
    fn supervise(&mut self, name: &'static str, start: Start) {
        let stop = self.stop.clone();
        let report = Report { work: format!("run the component {name:?}"), failures: self.failures.clone() };
        self.tasks.spawn(async move {
            let (mut pause, mut has_failed) = (FIRST_PAUSE, false);
            while !stop.is_cancelled() {
                let began = tokio::time::Instant::now();
                // A task of its own: a panic ends the part, not the process.
                let part = stop.child_token();
                let running = part.clone().drop_guard();
                let mut task = AbortOnDropHandle::new(tokio::spawn(start(part)));
                let ended = tokio::select! {
                    ended = &mut task => ended,
                    () = tokio::time::sleep(RECOVERED), if has_failed => {
                        report.clear();
                        task.await
                    }
                };
                has_failed = true;
                match ended {
                    Ok(Ok(())) if stop.is_cancelled() => return,
                    Ok(Ok(())) => tracing::warn!(part = name, "component stopped; restarting it"),
                    Ok(Err(error)) => {
                        let error = crate::error::message(&*error);
                        tracing::error!(part = name, error, "component failed; restarting it");
                        report.fail(&error);
                    }
                    Err(error) => {
                        tracing::error!(part = name, %error, "component crashed; restarting it");
                        report.fail(&error.to_string());
                    }
                }
                drop(running);
                pause = if began.elapsed() > WELL { FIRST_PAUSE } else { (pause * 2).min(LONGEST_PAUSE) };
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(pause) => {}
                }
            }
        });
    }

    /// Cancels all parts and waits for them, as long as `patience`.
    pub async fn end(mut self, patience: Duration) {
        self.stop.cancel();
        let all = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(patience, all).await.is_err() {
            tracing::warn!("some components did not stop in time");
        }
    }
}

/// Reports the last failure of one component, until its supervision ends.
struct Report {
    work: String,
    failures: Arc<OnceLock<Failures>>,
}

impl Report {
    fn fail(&self, error: &str) {
        if let Some(failures) = self.failures.get() {
            failures.track(&self.work, Err::<(), _>(error));
        }
    }

    fn clear(&self) {
        if let Some(failures) = self.failures.get() {
            failures.clear(&self.work);
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A client for each identity of the node's parts, by user name.
pub type Clients = Arc<dyn Fn(&str) -> Client + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dropping_the_supervisor_ends_its_components_and_cancels_their_tokens() {
        let (mut parts, (sender, mut tokens)) = (Parts::new(), tokio::sync::mpsc::channel(1));
        parts.keep("test", move |stop| {
            let sender = sender.clone();
            async move {
                sender.send(stop).await?;
                std::future::pending().await
            }
        });
        let token = tokens.recv().await;
        drop(parts);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(tokens.is_closed() && token.is_some_and(|token| token.is_cancelled()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_reported_until_the_component_has_recovered() {
        let (mut parts, failures, (sender, lines)) =
            (Parts::new(), Failures::default(), tokio::sync::watch::channel(Vec::new()));
        failures.publish_to(move |lines| drop(sender.send(lines)));
        let first = OnceLock::new();
        parts.keep("test", move |_| {
            let fails = first.set(()).is_ok();
            async move {
                anyhow::ensure!(!fails, "I/O error");
                std::future::pending().await
            }
        });
        parts.report_to(failures);
        tokio::time::sleep(RECOVERED).await;
        assert_eq!(*lines.borrow(), ["cannot run the component \"test\": I/O error"]);
        tokio::time::sleep(RECOVERED).await;
        assert!(lines.borrow().is_empty());
    }
}
