//! The builder's events and errors, as the text of Docker's classic builder.

use std::collections::BTreeMap;

use builder::{Error, Event};
use serde_json::{Value, json};

use crate::images::short;

/// Turns one build's events into text.
#[derive(Default)]
pub(super) struct Transcript {
    /// For each step, the first bytes of a character that its output has not completed.
    partial: BTreeMap<usize, Vec<u8>>,
    /// Whether the text so far ends in the middle of a line.
    line_is_open: bool,
}

impl Transcript {
    /// What to print for an event. It may be empty.
    pub(super) fn text(&mut self, event: Event) -> String {
        let lines = match event {
            Event::Output { step, bytes } => return self.output(step, bytes),
            Event::StepStarted { step, total, text, .. } => format!("Step {step}/{total} : {text}\n"),
            Event::StepDone { cached: true, id, .. } => format!(" ---> Using cache\n ---> {}\n", short(&id)),
            Event::StepDone { id, .. } => format!(" ---> {}\n", short(&id)),
            Event::Status(line) => format!("{line}\n"),
            Event::Warning(text) => format!("[Warning] {text}\n"),
        };
        if std::mem::take(&mut self.line_is_open) { format!("\n{lines}") } else { lines }
    }

    fn output(&mut self, step: usize, bytes: Vec<u8>) -> String {
        let mut bytes = [self.partial.remove(&step).unwrap_or_default(), bytes].concat();
        let tail = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        self.partial.insert(step, bytes.split_off(bytes.len() - tail));
        if let Some(last) = bytes.last() {
            self.line_is_open = *last != b'\n';
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// The last line of a failed build. The Docker CLI exits with its code.
pub(super) fn failure(error: &Error, quiet: bool) -> Value {
    let (mut message, mut detail) = (error.to_string(), json!({}));
    if let Error::Step { exit_code, output, .. } = error {
        if quiet && !output.is_empty() {
            message = format!("{}\n{message}", output.trim_end());
        }
        if let Some(code) = exit_code {
            detail["code"] = json!(code);
        }
    }
    detail["message"] = json!(message);
    json!({ "errorDetail": detail, "error": message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_and_lines_are_not_cut() {
        let mut transcript = Transcript::default();
        let output = |bytes: &[u8]| Event::Output { step: 1, bytes: bytes.to_vec() };
        let events = [output(b"a\xc3"), output(b"\xa9"), Event::Warning("w".to_owned())];
        assert_eq!(events.map(|event| transcript.text(event)).concat(), "a\u{e9}\n[Warning] w\n");
    }
}
