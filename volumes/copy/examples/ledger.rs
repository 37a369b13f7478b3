//! A writer that is hard to copy, for tests: it uses `mmap`, renames and hard links.
//!
//! `ledger write DIR` counts for ever, and records each step in several files. `ledger check DIR` fails unless they are
//! as they were at one instant, and prints the step.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::libc;

/// `cells` has this many pages. Each step stores its number in one, and then in `counter`.
const PAGES: u64 = 1024;
const PAGE: u64 = 4096;
/// After this many steps a new generation replaces `current`, and gets a link.
const GENERATION: u64 = 64;

fn main() -> Result<()> {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        [verb, dir] if verb == "write" => write(Path::new(dir)),
        [verb, dir] if verb == "check" => check(Path::new(dir)).map(|step| println!("{step}")),
        _ => bail!("usage: ledger write|check DIR"),
    }
}

fn cell_of(step: u64) -> usize {
    (step * 389 % PAGES * PAGE / 8) as usize
}

/// Its pages stay dirty, so stores leave the file's ctime alone until they are written back.
fn map(path: &Path, bytes: u64) -> Result<&'static [AtomicU64]> {
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    file.set_len(bytes)?;
    let (length, protection) = (bytes as usize, libc::PROT_READ | libc::PROT_WRITE);
    // SAFETY: it maps an open file at an address of the kernel's choice.
    let start = unsafe { libc::mmap(std::ptr::null_mut(), length, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    ensure!(start != libc::MAP_FAILED, "map {}", path.display());
    // SAFETY: the mapping is aligned, has this length, and is never removed.
    Ok(unsafe { std::slice::from_raw_parts(start.cast(), length / 8) })
}

fn write(dir: &Path) -> Result<()> {
    let (cells, counter) = (map(&dir.join("cells"), PAGES * PAGE)?, map(&dir.join("counter"), PAGE)?);
    fs::create_dir(dir.join("links"))?;
    for step in 1.. {
        cells[cell_of(step)].store(step, SeqCst);
        counter[0].store(step, SeqCst);
        if step % GENERATION == 0 {
            let generation = step / GENERATION;
            fs::write(dir.join("new"), generation.to_string())?;
            fs::rename(dir.join("new"), dir.join("current"))?;
            fs::hard_link(dir.join("current"), dir.join(format!("links/{generation}")))?;
            if generation > 3 {
                fs::remove_file(dir.join(format!("links/{}", generation - 3)))?;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }
    Ok(())
}

fn check(dir: &Path) -> Result<u64> {
    let numbers = |name: &str| -> Result<Vec<u64>> {
        Ok(fs::read(dir.join(name))?.as_chunks().0.iter().map(|bytes| u64::from_ne_bytes(*bytes)).collect())
    };
    let generation_in = |path: &Path| -> Result<u64> { Ok(fs::read_to_string(path)?.parse()?) };
    let (cells, counter) = (numbers("cells")?, numbers("counter")?[0]);
    let last = cells.iter().copied().max().filter(|last| *last > PAGES).context("it has hardly started")?;
    ensure!((last - 1..=last).contains(&counter), "the counter is {counter} at step {last}");
    for step in last - PAGES + 1..=last {
        ensure!(cells[cell_of(step)] == step, "step {step} is missing at step {last}");
    }
    let current = generation_in(&dir.join("current"))?;
    let expected = (last - 1) / GENERATION..=last / GENERATION;
    ensure!(expected.contains(&current), "the generation is {current} at step {last}");
    for generation in current - 2..=current {
        let link = dir.join(format!("links/{generation}"));
        if generation < current || util::fs::exists(&link)? {
            ensure!(generation_in(&link).ok() == Some(generation), "link {generation} is wrong at step {last}");
            let is_current = link.metadata()?.ino() == dir.join("current").metadata()?.ino();
            ensure!(is_current == (generation == current), "link {generation} is of another file");
        }
    }
    ensure!(util::fs::list(dir.join("links"))?.len() <= 4, "old links remain at step {last}");
    Ok(last)
}
