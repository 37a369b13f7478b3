//! What a store's keeper does beside its engine, here in its member's turns: snapshots, and the next log segment.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::core::state::State;
use crate::disk::sim::{Random, SimDisk};
use crate::engine::{Engine, Input};
use crate::sabotage::{Sabotage, broken};
use crate::simulation::SNAPSHOTS;
use crate::snapshot;
use crate::wal::segment;

/// Bytes of log after which there is a snapshot.
const SNAPSHOT_EVERY: u64 = 24 << 10;
/// How long a job lies about at most, in milliseconds.
const LATE: u64 = 400;

#[derive(Default)]
pub struct Keeper {
    save: Option<(u64, Arc<State>)>,
    prepare: Option<(u64, PathBuf, u64)>,
    /// The log's length at the last snapshot.
    saved_at: u64,
    /// The segment whose successor was ordered.
    ordered: u64,
}

impl Keeper {
    /// Orders what there is to do.
    pub fn look(&mut self, engine: &Engine, now: u64, random: &mut Random) {
        if let Some((segment, path, bytes)) = engine.log().wants_next.clone()
            && segment != self.ordered
        {
            self.ordered = segment;
            self.prepare = Some((now + random.below(LATE), path, bytes));
        }
        let written = engine.log().written;
        if self.save.is_none() && written >= self.saved_at + SNAPSHOT_EVERY {
            self.saved_at = written;
            self.save = Some((now + random.below(LATE), Arc::new(engine.state().clone())));
        }
    }

    /// Does what is due, and tells the engine.
    pub fn work(&mut self, disk: &SimDisk, now: u64) -> Vec<(u64, Input)> {
        let mut inputs = Vec::new();
        if let Some((_, path, bytes)) = self.prepare.take_if(|(due, ..)| *due <= now)
            && segment::prepare(disk, &path, bytes).is_ok()
        {
            inputs.push((0, Input::NextIsPrepared(path)));
        }
        if broken(Sabotage::ReleaseEarly)
            && let Some((_, state)) = &self.save
        {
            inputs.push((0, Input::Saved { released: Some(state.applied_index) }));
        }
        if let Some((_, state)) = self.save.take_if(|(due, _)| *due <= now) {
            let mut state = State::clone(&state);
            if broken(Sabotage::ForgetLeases) {
                state.leases.clear();
            }
            let released = snapshot::save(disk, Path::new(SNAPSHOTS), &state).ok().map(|saved| saved.released);
            inputs.push((0, Input::Saved { released }));
        }
        inputs
    }
}
