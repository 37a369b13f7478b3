//! `cox image inspect` and `cox image history`, in the formats of Docker's commands.

use anyhow::{Context as _, Result};
use config::args::common::OutputArgs;
use host::progress::print;
use jiff::Timestamp;
use kubelet_runtime::images::Store;
use serde_json::{Value, json};
use util::size;

use super::{resolve, short_id};

const COMMAND_WIDTH: usize = 45;

pub fn inspect(store: &Store, images: &[String]) -> Result<()> {
    let describe = |image: &String| store.inspect(&resolve(store, image)?).with_context(|| format!("inspect {image}"));
    print(&format!("{:#}", Value::Array(images.iter().map(describe).collect::<Result<_>>()?)))
}

pub fn history(store: &Store, image: &str, no_trunc: bool, format: OutputArgs) -> Result<()> {
    let id = resolve(store, image)?;
    let steps = store.history(&id).with_context(|| format!("read the history of {image}"))?;
    if format.is_json() {
        let entries = steps.iter().map(|(step, bytes)| {
            json!({"created": step.created, "createdBy": step.created_by, "bytes": bytes, "comment": step.comment})
        });
        return print(&format!("{:#}", json!({"id": id, "steps": entries.collect::<Vec<_>>()})));
    }
    let mut rows = vec![["IMAGE", "CREATED", "CREATED BY", "SIZE", "COMMENT"].map(str::to_owned)];
    let mut ids = [if no_trunc { &id } else { short_id(&id) }].into_iter();
    let now = Timestamp::now().as_second();
    for (step, bytes) in steps {
        let created = step.created.and_then(|text| text.parse::<Timestamp>().ok());
        let created = created.map_or_else(|| "N/A".to_owned(), |time| ago(now - time.as_second()));
        let mut command = one_line(&step.created_by);
        if !no_trunc && command.chars().count() > COMMAND_WIDTH {
            command = command.chars().take(COMMAND_WIDTH - 1).chain(['…']).collect();
        }
        rows.push([
            ids.next().unwrap_or("<missing>").to_owned(),
            created,
            command,
            size::display(bytes),
            one_line(&step.comment),
        ]);
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; 5] = std::array::from_fn(width);
    rows.iter().try_for_each(|row| {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        print(cells.join("   ").trim_end())
    })
}

/// An image's text must not break the table or send control sequences to the terminal.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn ago(seconds: i64) -> String {
    const DAY: i64 = 86_400;
    let units = [(365 * DAY, "years"), (30 * DAY, "months"), (7 * DAY, "weeks"), (DAY, "days"), (3600, "hours")];
    let unit = units.into_iter().chain([(60, "minutes")]).find(|(length, _)| seconds >= 2 * length);
    match unit {
        Some((length, name)) => format!("{} {name} ago", seconds / length),
        None if seconds < 2 => "just now".to_owned(),
        None => format!("{seconds} seconds ago"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ages_use_the_largest_unit_that_fits_twice() {
        for (seconds, expected) in [(-5, "just now"), (119, "119 seconds ago"), (7200, "2 hours ago")] {
            assert_eq!(super::ago(seconds), expected);
        }
    }
}
