//! The timeout of a Gateway's route, which limits a whole request rather than each wait.

use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep};

use super::backend::Failure;
use crate::table::Options;

/// The default never expires.
#[derive(Default)]
pub(super) struct Deadline(Option<Pin<Box<Sleep>>>);

impl Deadline {
    /// Counts from now.
    pub fn start(options: &Options) -> Self {
        Self(options.filters.as_ref().and_then(|filters| Some(Box::pin(tokio::time::sleep(filters.timeout?)))))
    }

    pub fn expiry(&self) -> Option<Instant> {
        self.0.as_ref().map(|timer| timer.deadline())
    }

    /// Fails if it has expired. Otherwise the task is woken when it does.
    #[inline]
    pub fn check(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let has_expired = self.0.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        if has_expired { Err(Failure::TimedOut) } else { Ok(()) }
    }
}
