//! Linearizable reads of a cluster: whoever asks waits until this member has applied everything that was committed when
//! they asked. All that ask while the leader is being asked share the next question.

use std::collections::VecDeque;

/// How long the leader may take before it is asked again, in milliseconds: it may be another one by then.
const ASK_AGAIN: u64 = 500;

/// A request that waits, and since when.
type Reader = (u64, u64);

#[derive(Default)]
pub struct Reads {
    /// Names the question under way; unique in the cluster.
    name: (u64, u64),
    /// In the order in which they came.
    waiting: Vec<Reader>,
    /// Unconfirmed readers, oldest first, by the number of the first request that was sent after they came.
    asked: VecDeque<(u64, Vec<Reader>)>,
    /// When the last request was sent.
    asked_at: u64,
    /// Those who may read once the entry of this index is applied.
    confirmed: VecDeque<(u64, Vec<Reader>)>,
}

impl Reads {
    /// `member` and a random number make the questions' names.
    pub fn new(member: u64, seed: u64) -> Self {
        Reads { name: (member, seed), ..Reads::default() }
    }

    pub fn ask(&mut self, id: u64, now: u64) {
        self.waiting.push((id, now));
    }

    /// The name of the question to ask the leader now, if any.
    pub fn question(&mut self, now: u64) -> Option<Vec<u8>> {
        if !self.next().map_or(!self.waiting.is_empty(), |retry_at| now >= retry_at) {
            return None;
        }
        (self.name.1, self.asked_at) = (self.name.1.wrapping_add(1), now);
        if !self.waiting.is_empty() {
            self.asked.push_back((self.name.1, std::mem::take(&mut self.waiting)));
        }
        Some(self.encoded_name())
    }

    fn encoded_name(&self) -> Vec<u8> {
        [self.name.0.to_be_bytes(), self.name.1.to_be_bytes()].concat()
    }

    /// The leader had committed up to `index` after it was asked `name`.
    pub fn answered(&mut self, name: &[u8], index: u64) {
        let (member, last) = self.name;
        let Some(Ok(number)) = name.strip_prefix(&member.to_be_bytes()).map(<[u8; 8]>::try_from) else { return };
        // A response counts after a retry too. Otherwise no read would end while round trips exceed the retry interval.
        let age = last.wrapping_sub(u64::from_be_bytes(number));
        while let Some((_, readers)) = self.asked.pop_front_if(|(first, _)| last.wrapping_sub(*first) >= age) {
            self.confirmed.push_back((index, readers));
        }
    }

    /// Another leader may answer sooner than the one who was asked.
    pub fn leader_changed(&mut self) {
        self.asked_at = 0;
    }

    /// Those who may read now that everything up to `applied` is applied.
    pub fn ready(&mut self, applied: u64) -> Vec<u64> {
        let mut ids = Vec::new();
        while let Some((_, readers)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            ids.extend(readers.iter().map(|(id, _)| *id));
        }
        ids
    }

    /// Those who have waited for an answer since before `then`.
    pub fn given_up(&mut self, then: u64) -> Vec<u64> {
        self.asked.retain(|(_, readers)| !readers.is_empty());
        let asked = self.asked.iter_mut().map(|(_, readers)| readers);
        let confirmed = self.confirmed.iter_mut().map(|(_, readers)| readers);
        let late = |readers: &mut Vec<Reader>| {
            let late = readers.partition_point(|(_, since)| *since < then);
            readers.drain(..late).map(|(id, _)| id).collect::<Vec<_>>()
        };
        confirmed.chain(asked).chain([&mut self.waiting]).flat_map(late).collect()
    }

    /// When to look again at the latest.
    pub fn next(&self) -> Option<u64> {
        (!self.asked.is_empty()).then_some(self.asked_at + ASK_AGAIN)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn those_who_come_while_one_question_is_under_way_share_the_next() {
        let mut reads = Reads::new(1, 10);
        reads.ask(1, 0);
        let first = reads.question(0).unwrap();
        reads.ask(2, 1);
        reads.ask(3, 2);
        assert_eq!(reads.question(3), None);
        reads.answered(b"another", 5);
        reads.answered(&first, 7);
        assert_eq!((reads.ready(6), reads.ready(7)), (vec![], vec![1]));
        let second = reads.question(4).unwrap();
        reads.answered(&first, 7);
        assert!(reads.ready(100).is_empty(), "the old answer says nothing of who came later");
        reads.answered(&second, 8);
        assert_eq!(reads.ready(8), [2, 3]);
        assert_eq!((reads.question(5), reads.next()), (None, None));
    }

    #[test]
    fn a_silent_leader_is_asked_again_until_those_who_wait_give_up() {
        let mut reads = Reads::new(1, 10);
        reads.ask(1, 0);
        let lost = reads.question(0).unwrap();
        assert_eq!((reads.question(ASK_AGAIN - 1), reads.next()), (None, Some(ASK_AGAIN)));
        reads.leader_changed();
        let again = reads.question(ASK_AGAIN).unwrap();
        assert_ne!(lost, again);
        assert!(reads.given_up(0).is_empty());
        assert_eq!(reads.given_up(1), [1]);
        reads.answered(&again, 1);
        assert!(reads.ready(1).is_empty());
    }

    #[test]
    fn a_response_that_arrives_after_a_retry_confirms_the_reads_before_its_request() {
        let mut reads = Reads::new(1, u64::MAX - 1);
        reads.ask(1, 0);
        let first = reads.question(0).unwrap();
        reads.ask(2, 1);
        reads.question(ASK_AGAIN).unwrap();
        let third = reads.question(2 * ASK_AGAIN).unwrap();
        reads.ask(3, 2 * ASK_AGAIN);
        let fourth = reads.question(3 * ASK_AGAIN).unwrap();
        for (response, confirmed) in [(&first, &[1][..]), (&first, &[]), (&third, &[2]), (&fourth, &[3])] {
            reads.answered(response, 7);
            assert_eq!(reads.ready(7), confirmed);
        }
        assert_eq!(reads.next(), None);
    }
}
