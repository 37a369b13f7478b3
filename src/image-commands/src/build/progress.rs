//! Shows the progress of a build on standard error.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use builder::Event;
use nix::libc;

use super::args::ProgressMode;

/// The lines of output that a running step shows on a terminal.
const RECENT_LINES: usize = 6;
/// A longer line of output is broken.
const MAX_LINE: usize = 16 << 10;

pub struct Display {
    mode: ProgressMode,
    running: BTreeMap<usize, Step>,
    /// Text that is final and not written yet.
    pending: String,
    /// The number of lines at the bottom of the terminal that the next redraw replaces.
    drawn: usize,
}

struct Step {
    /// `[3/7]`, or `[3/7 build]`.
    label: String,
    text: String,
    start: Instant,
    /// Output after the last newline.
    partial: Vec<u8>,
    recent: VecDeque<String>,
}

impl Display {
    pub fn new(mode: ProgressMode) -> Self {
        let can_redraw = io::stderr().is_terminal() && std::env::var_os("TERM").is_some_and(|name| name != "dumb");
        let mode = match mode {
            ProgressMode::Auto if can_redraw => ProgressMode::Tty,
            ProgressMode::Auto => ProgressMode::Plain,
            other => other,
        };
        Self { mode, running: BTreeMap::new(), pending: String::new(), drawn: 0 }
    }

    pub fn event(&mut self, event: Event) {
        self.apply(event);
        if self.mode != ProgressMode::Tty {
            write(&std::mem::take(&mut self.pending));
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Warning(text) => self.line(&format!("warning: {text}")),
            _ if self.mode == ProgressMode::Quiet => {}
            Event::Status(text) => self.line(&text),
            Event::StepStarted { step, total, stage, text, .. } => {
                let label = format!("[{step}/{total}{}{stage}]", if stage.is_empty() { "" } else { " " });
                if self.mode == ProgressMode::Plain {
                    self.line(&format!("{label} {text}"));
                }
                let (start, partial, recent) = (Instant::now(), Vec::new(), VecDeque::new());
                self.running.insert(step, Step { label, text, start, partial, recent });
            }
            Event::Output { step, bytes, .. } => self.output(step, &bytes),
            Event::StepDone { step, cached, elapsed, .. } => {
                self.end(step, &if cached { "cached".to_owned() } else { format!("done in {}", seconds(elapsed)) });
            }
        }
    }

    fn line(&mut self, text: &str) {
        self.pending.extend([&*util::terminal::escape(text), "\n"]);
    }

    fn output(&mut self, number: usize, bytes: &[u8]) {
        let Some(step) = self.running.get_mut(&number) else { return };
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            step.partial.extend(piece);
            if !piece.ends_with(b"\n") && step.partial.len() < MAX_LINE {
                continue;
            }
            let line = printable(&String::from_utf8_lossy(&std::mem::take(&mut step.partial)));
            if self.mode == ProgressMode::Plain {
                self.pending.extend([&step.label, " | ", &line, "\n"]);
            } else {
                step.recent.push_back(line);
                step.recent.drain(..step.recent.len().saturating_sub(RECENT_LINES));
            }
        }
    }

    fn end(&mut self, number: usize, result: &str) {
        if self.running.get(&number).is_some_and(|step| !step.partial.is_empty()) {
            self.output(number, b"\n");
        }
        let Some(step) = self.running.remove(&number) else { return };
        let line = match self.mode {
            ProgressMode::Tty => step.heading(result, terminal_size().0),
            _ => format!("{} {result}", step.label),
        };
        self.line(&line);
    }

    /// On a terminal, writes the finished steps and replaces the running ones below them.
    pub fn redraw(&mut self) {
        if self.mode != ProgressMode::Tty {
            return;
        }
        let (columns, rows) = terminal_size();
        let mut lines = Vec::new();
        // Lines that have scrolled away cannot be replaced, so all must fit.
        let room = (rows.saturating_sub(1) / self.running.len().max(1)).saturating_sub(1).min(RECENT_LINES);
        for step in self.running.values() {
            lines.push(step.heading(&seconds(step.start.elapsed()), columns));
            let partial = (!step.partial.is_empty()).then(|| printable(&String::from_utf8_lossy(&step.partial)));
            let recent: Vec<_> = step.recent.iter().chain(&partial).collect();
            let shown = recent.iter().skip(recent.len().saturating_sub(room));
            lines.extend(shown.map(|line| format!("  | {}", shorten(line, columns.saturating_sub(5)))));
        }
        lines.truncate(rows.saturating_sub(1));
        let up = if self.drawn > 0 { format!("\x1b[{}A\r\x1b[J", self.drawn) } else { String::new() };
        self.drawn = lines.len();
        let live: String = lines.into_iter().map(|line| line + "\n").collect();
        // Wrapping is off meanwhile, because wide characters could break a line in two.
        write(&format!("{up}{}\x1b[?7l{live}\x1b[?7h", std::mem::take(&mut self.pending)));
    }

    /// Ends the steps that failed or were canceled.
    pub fn finish(&mut self) {
        while let Some((number, step)) = self.running.first_key_value() {
            self.end(*number, &format!("stopped after {}", seconds(step.start.elapsed())));
        }
        self.redraw();
        write(&std::mem::take(&mut self.pending));
    }
}

impl Step {
    /// The instruction, with `status` at the right edge.
    fn heading(&self, status: &str, columns: usize) -> String {
        let width = columns.min(120).saturating_sub(status.len() + 2);
        format!("{:<width$} {status}", shorten(&printable(&format!("{} {}", self.label, self.text)), width))
    }
}

fn seconds(duration: Duration) -> String {
    format!("{:.2}s", duration.as_secs_f64())
}

fn shorten(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(3)).chain("...".chars()).collect()
}

/// A line as a terminal would finally show it, without escape sequences and control characters.
pub fn printable(line: &str) -> String {
    let line = line.trim_end_matches(['\r', '\n']);
    let (mut characters, mut text) = (line.rsplit('\r').next().unwrap_or(line).chars(), String::new());
    while let Some(character) = characters.next() {
        match character {
            '\x1b' if characters.next() == Some('[') => _ = characters.find(|last| ('@'..='~').contains(last)),
            _ if character.is_control() && character != '\t' => {}
            _ => text.push(character),
        }
    }
    text
}

/// Columns and rows.
fn terminal_size() -> (usize, usize) {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the structure lives until the call returns. It stays zero if the call fails.
    unsafe { libc::ioctl(libc::STDERR_FILENO, libc::TIOCGWINSZ, &mut size) };
    if size.ws_col == 0 || size.ws_row == 0 { (80, 24) } else { (size.ws_col.into(), size.ws_row.into()) }
}

fn write(text: &str) {
    // The build continues when nobody reads its progress.
    drop(io::stderr().write_all(text.as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_output_is_shown_in_whole_lines() {
        let mut display = Display::new(ProgressMode::Plain);
        let start = |step, stage: &str| Event::StepStarted {
            step,
            total: 9,
            stage: stage.into(),
            line: 1,
            text: "RUN x".into(),
        };
        let output = |step, text: &str| Event::Output { step, bytes: text.into(), is_stderr: false };
        let done = Event::StepDone { step: 1, cached: false, elapsed: Duration::from_millis(1500), id: String::new() };
        let colored = output(2, "10%\r\x1b[1;31m100%\x1b[0m\r\n");
        for event in [start(1, "a"), start(2, "b"), output(1, "on"), colored, output(1, "e\ntwo"), done] {
            display.apply(event);
        }
        let expected = "[1/9 a] RUN x\n[2/9 b] RUN x\n[2/9 b] | 100%\n[1/9 a] | one\n[1/9 a] | two\n\
                        [1/9 a] done in 1.50s\n";
        assert_eq!(display.pending, expected);
    }
}
