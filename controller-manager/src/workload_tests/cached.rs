//! Simulated state with a cache that lags behind it, as an informer does behind the API server.

use std::collections::VecDeque;

use fastrand::Rng;

/// A value and the earlier versions that its cache has not passed yet.
pub struct Cached<T> {
    stored: T,
    /// Oldest first. The cache shows the first, or `stored` if there is none.
    earlier: VecDeque<T>,
    /// How many versions the cache must advance to show the last marked change.
    until_mark: usize,
}

impl<T: Clone> Cached<T> {
    pub fn new(stored: T) -> Self {
        Self { stored, earlier: VecDeque::new(), until_mark: 0 }
    }

    /// The value in the API server.
    pub fn stored(&self) -> &T {
        &self.stored
    }

    /// The value that a controller sees.
    pub fn cached(&self) -> &T {
        self.earlier.front().unwrap_or(&self.stored)
    }

    /// Starts a new version and returns it for editing.
    pub fn write(&mut self) -> &mut T {
        self.earlier.push_back(self.stored.clone());
        &mut self.stored
    }

    /// Whether the cache shows the stored value.
    pub fn is_current(&self) -> bool {
        self.earlier.is_empty()
    }

    /// Marks the latest version, as a controller does with its own writes.
    pub fn mark(&mut self) {
        self.until_mark = self.earlier.len();
    }

    /// Whether the cache has reached the marked version.
    pub fn shows_mark(&self) -> bool {
        self.until_mark == 0
    }

    /// Advances the cache by a random number of versions, which may be zero.
    pub fn advance(&mut self, rng: &mut Rng) {
        let count = rng.usize(..=self.earlier.len());
        self.earlier.drain(..count);
        self.until_mark = self.until_mark.saturating_sub(count);
    }

    /// Advances the cache to the stored value.
    pub fn catch_up(&mut self) {
        self.earlier.clear();
        self.until_mark = 0;
    }
}
