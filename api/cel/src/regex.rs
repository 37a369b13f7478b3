//! Regular expressions whose searches end: each looks at every byte of a text once, and one that has to make new states
//! all the time, as `(a?){1000}a{1000}` has, is given up instead of taking minutes.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use regex_automata::Input;
use regex_automata::hybrid::{dfa, regex};
use regex_automata::nfa::thompson;
use regex_automata::util::iter::Searcher;

use crate::meter::Work;
use crate::value::Fault;

/// Bytes that an expression may take when it is compiled.
const LARGEST: usize = 10 << 20;
/// Bytes of states that a search keeps; when they are full it begins to make them anew.
const STATES: usize = 1 << 20;
/// How often it may do so. It may go on when the states are worth their making: each was good for so many bytes.
const MOST_CLEARED: usize = 16;
const WORTH: usize = 10;
/// Steps of an automaton in an item of [`Work`].
const STEPS: usize = 16;
/// What making the states once is, in items of [`Work`]. Compiling is an item a byte.
const CLEARED: usize = 1_000_000;
/// Bytes that all expressions together keep of what they made, compiled forms and states. What has no room is made
/// again each time.
const MOST_KEPT: usize = 64 << 20;

static KEPT: AtomicUsize = AtomicUsize::new(0);

/// A regular expression, compiled when it is first sought.
#[derive(Clone)]
pub struct Regex(Arc<Inner>);

struct Inner {
    pattern: Box<str>,
    /// None if it cannot be compiled: it is too large, or nests too deeply.
    matcher: OnceLock<Option<Matcher>>,
}

/// Says whether something is found.
struct Matcher {
    automaton: dfa::DFA,
    /// The states of the last search.
    spare: Mutex<Option<Box<dfa::Cache>>>,
}

fn states() -> dfa::Config {
    let worth = dfa::Config::new().minimum_cache_clear_count(Some(MOST_CLEARED)).minimum_bytes_per_state(Some(WORTH));
    worth.cache_capacity(STATES).skip_cache_capacity_check(true)
}

fn compiler() -> thompson::Config {
    thompson::Config::new().nfa_size_limit(Some(LARGEST))
}

impl Regex {
    /// An expression in the syntax of the `regex` crate.
    pub fn new(pattern: &str) -> Self {
        Self(Arc::new(Inner { pattern: pattern.into(), matcher: OnceLock::new() }))
    }

    /// Whether the expression is found in a text.
    ///
    /// # Errors
    /// That is more work than may be.
    pub fn is_match(&self, text: &str, work: &Work) -> Result<bool, Fault> {
        if let Some(matcher) = self.0.matcher.get() {
            return matcher.as_ref().ok_or(Fault::Exceeded)?.is_match(text, work);
        }
        let most = work.left().min(LARGEST);
        let Some(matcher) = Matcher::new(&self.0.pattern, most) else {
            if most == LARGEST {
                self.0.matcher.get_or_init(|| None);
            }
            return Err(Fault::Exceeded);
        };
        let size = matcher.size();
        let found = work.note(size).and_then(|()| matcher.is_match(text, work));
        if reserve(size) && self.0.matcher.set(Some(matcher)).is_err() {
            // Another thread was first.
            KEPT.fetch_sub(size, Ordering::Relaxed);
        }
        found
    }

    /// Where the expression is found in a text, `most` times at most: beginnings and ends in bytes.
    ///
    /// # Errors
    /// That is more work than may be.
    pub fn find(&self, text: &str, most: usize, work: &Work) -> Result<Vec<(usize, usize)>, Fault> {
        let finder = regex::Regex::builder().thompson(compiler()).dfa(states()).build(&self.0.pattern);
        let finder = finder.map_err(|_| Fault::Exceeded)?;
        work.note(finder.forward().get_nfa().memory_usage() + finder.reverse().get_nfa().memory_usage())?;
        work.text(text.len())?;
        let (mut cache, mut searcher) = (finder.create_cache(), Searcher::new(Input::new(text)));
        let mut found = Vec::new();
        while found.len() < most {
            let next = searcher.try_advance(|input| finder.try_search(&mut cache, input));
            let cleared = cache.forward().clear_count() + cache.reverse().clear_count();
            work.note(1 + cleared * CLEARED)?;
            let Some(next) = next.map_err(|_| Fault::Exceeded)? else { break };
            found.push((next.start(), next.end()));
        }
        Ok(found)
    }
}

/// Takes room for so many bytes, if there is any.
fn reserve(size: usize) -> bool {
    let room = |kept: usize| Some(kept + size).filter(|kept| *kept <= MOST_KEPT);
    KEPT.try_update(Ordering::Relaxed, Ordering::Relaxed, room).is_ok()
}

impl Matcher {
    /// Compiles an expression to no more than `most` bytes.
    fn new(pattern: &str, most: usize) -> Option<Self> {
        let config = compiler().which_captures(thompson::WhichCaptures::None).nfa_size_limit(Some(most));
        let automaton = thompson::Compiler::new().configure(config).build(pattern).ok()?;
        let automaton = dfa::Builder::new().configure(states()).build_from_nfa(automaton).ok()?;
        Some(Self { automaton, spare: Mutex::default() })
    }

    /// Bytes that the compiled form takes.
    fn size(&self) -> usize {
        self.automaton.get_nfa().memory_usage()
    }

    fn is_match(&self, text: &str, work: &Work) -> Result<bool, Fault> {
        // A search is not interrupted. Where only little may be done, the worst that it can be must fit.
        let worst = text.len().saturating_mul(self.automaton.get_nfa().states().len()) / STEPS;
        if work.is_brief() && worst > work.left() {
            return Err(Fault::Exceeded);
        }
        let mut cache = self.take().unwrap_or_else(|| Box::new(self.automaton.create_cache()));
        let found = self.automaton.try_search_fwd(&mut cache, &Input::new(text).earliest(true));
        match cache.clear_count() {
            0 => self.keep(cache),
            cleared => work.note(cleared * CLEARED)?,
        }
        work.text(text.len())?;
        found.map(|found| found.is_some()).map_err(|_| Fault::Exceeded)
    }

    fn take(&self) -> Option<Box<dfa::Cache>> {
        let cache = self.spare.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(cache) = &cache {
            KEPT.fetch_sub(cache.memory_usage(), Ordering::Relaxed);
        }
        cache
    }

    fn keep(&self, cache: Box<dfa::Cache>) {
        let mut spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
        if spare.is_none() && reserve(cache.memory_usage()) {
            *spare = Some(cache);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(Some(matcher)) = self.matcher.get() {
            drop(matcher.take());
            KEPT.fetch_sub(matcher.size(), Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Regex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.pattern)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn searches_find_what_there_is() {
        let (regex, work) = (Regex::new("a+|é"), Work::default());
        for _ in 0..2 {
            assert!(regex.is_match("bbaa", &work).unwrap() && !regex.is_match("bb", &work).unwrap());
        }
        assert_eq!(regex.find("aabéa", usize::MAX, &work).unwrap(), [(0, 2), (3, 5), (5, 6)]);
        assert_eq!(regex.find("aabéa", 1, &work).unwrap(), [(0, 2)]);
        assert_eq!(Regex::new("").find("éa", usize::MAX, &work).unwrap(), [(0, 0), (2, 2), (3, 3)]);
    }

    #[test]
    fn a_search_that_would_take_minutes_is_given_up() {
        let regex = Regex::new("(?:a?){1000}a{1000}");
        let text = "a".repeat(999) + "b";
        assert_eq!(regex.is_match(&text.repeat(3000), &Work::default()), Err(Fault::Exceeded));
        assert_eq!(regex.is_match(&text, &Work::default()), Ok(false), "a short text is no work");
        assert_eq!(Regex::new(r"\pL{1000}").is_match("a", &Work::default()), Err(Fault::Exceeded), "too large");
    }
}
