//! Keeping parts running: each in a task of its own, started again with back-off when it ends before its time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kube::Client;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// A part that ran this long is taken to have been well: its next pause is the first again.
const WELL: Duration = Duration::from_secs(60);

type Start = Box<dyn Fn(CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> + Send + Sync>;

/// Parts under supervision. Dropping it ends them.
pub struct Parts {
    tasks: JoinSet<()>,
    pub stop: CancellationToken,
}

impl Parts {
    pub fn new() -> Self {
        Self { tasks: JoinSet::new(), stop: CancellationToken::new() }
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
        self.tasks.spawn(async move {
            let mut pause = FIRST_PAUSE;
            while !stop.is_cancelled() {
                let began = tokio::time::Instant::now();
                // A task of its own: a panic ends the part, not the process.
                let part = stop.child_token();
                let running = part.clone().drop_guard();
                match AbortOnDropHandle::new(tokio::spawn(start(part))).await {
                    Ok(Ok(())) if stop.is_cancelled() => return,
                    Ok(Ok(())) => tracing::warn!(part = name, "component stopped; restarting it"),
                    Ok(Err(error)) => {
                        tracing::error!(
                            part = name,
                            error = crate::error::message(&*error),
                            "component failed; restarting it"
                        );
                    }
                    Err(error) => tracing::error!(part = name, %error, "component crashed; restarting it"),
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
}
