//! Measures rows on both sides in turn, and prints a table: ours, the reference, the ratio, the CPU time, the goal.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::meter::{Cost, Figure};
use crate::rows::{Goal, Row};
use crate::side::Side;
use crate::table;

/// A client that takes this share of the CPU time limits the rate: at a fifteenth of the CPU time, it leaves 10 times.
const LIMITING_CLIENT_SHARE: f64 = 1.0 / 3.0;
/// Where the client is the limit, a goal is also reached if the reference needs this many times our CPU time.
const CPU_RATIO_GOAL: f64 = 15.0;

const COLUMNS: [&str; 5] = ["Row", "Measure", "Coxswain", "Reference", "Ratio"];
const COST_COLUMNS: [&str; 3] = ["CPU µs", "CPU ratio", "Client"];

/// Prints each row as soon as it is measured, the rates first. If one fails, the others still run, and then this fails.
pub fn run(rows: &[&Row], ours: &Side, theirs: Option<&Side>, time: Duration) -> Result<()> {
    let mut failures = Vec::new();
    let (rates, others): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| matches!(row.goal, Goal::Times(_)));
    for (rows, cost_columns) in [(rates, &COST_COLUMNS[..]), (others, &[])] {
        if !rows.is_empty() {
            table::header(&[&COLUMNS[..], cost_columns, &["Goal"]].concat());
        }
        for row in rows {
            let mut measure = |name: &str, side: Option<&Side>| match side.and_then(|side| side.measure(row, time)) {
                None => (None, String::new()),
                Some(Ok(figure)) => (Some(figure), result(figure, row.goal, row.unit)),
                Some(Err(error)) => {
                    eprintln!("{} failed on {name}: {error:#}", row.name);
                    failures.push(format!("{} on {name}", row.name));
                    (None, "**failed**".to_owned())
                }
            };
            let ((own, own_text), (other, other_text)) =
                (measure("Coxswain", Some(ours)), measure("the reference", theirs));
            let mut cells = vec![format!("`{}`", row.name), row.what.to_owned(), own_text, other_text];
            cells.push(ratio(row.goal, own, other).map(table::number).unwrap_or_default());
            if !cost_columns.is_empty() {
                cells.extend(costs(own, other));
            }
            cells.push(goal(row.goal, row.unit, own, other));
            table::row(&cells.iter().map(String::as_str).collect::<Vec<_>>());
        }
    }
    ensure!(failures.is_empty(), "these rows failed: {}", failures.join(", "));
    Ok(())
}

fn result(figure: Figure, goal: Goal, unit: &str) -> String {
    match (figure.baseline, goal) {
        (Some(baseline), Goal::AtMost(most)) => table::overhead(figure.value, baseline, most, unit),
        _ => table::quantity(figure.value, unit),
    }
}

/// How many times better ours is: larger throughput, smaller cost.
fn ratio(goal: Goal, ours: Option<Figure>, theirs: Option<Figure>) -> Option<f64> {
    let (ours, theirs) = (ours?.value, theirs?.value);
    Some(match goal {
        Goal::AtMost(_) | Goal::Part(_) | Goal::Shown => theirs / ours,
        Goal::Times(_) | Goal::AtLeast(_) => ours / theirs,
    })
}

fn cpu_ratio(ours: Option<Figure>, theirs: Option<Figure>) -> Option<f64> {
    Some(theirs?.cost?.server_micros / ours?.cost?.server_micros)
}

/// The cells of [`COST_COLUMNS`].
fn costs(ours: Option<Figure>, theirs: Option<Figure>) -> [String; 3] {
    let both = |text: fn(Cost) -> String| {
        let [ours, theirs] = [ours, theirs].map(|figure| Some(text(figure?.cost?)));
        ours.map(|ours| theirs.map_or_else(|| ours.clone(), |theirs| format!("{ours}; {theirs}"))).unwrap_or_default()
    };
    [
        both(|cost| table::number(cost.server_micros)),
        cpu_ratio(ours, theirs).map(table::number).unwrap_or_default(),
        both(|cost| format!("{:.0}%", cost.client_share * 100.0)),
    ]
}

fn goal(goal: Goal, unit: &str, ours: Option<Figure>, theirs: Option<Figure>) -> String {
    let (value, ratio) = (ours.map(|ours| ours.value), ratio(goal, ours, theirs));
    let (text, reached) = match goal {
        Goal::Shown => return String::new(),
        Goal::Times(times) => (format!("{times}"), ratio.map(|ratio| ratio >= times)),
        Goal::Part(part) => (format!("{part} of the reference"), ratio.map(|ratio| ratio * part >= 1.0)),
        Goal::AtMost(most) => (table::limit(most, unit), value.map(|value| value <= most)),
        Goal::AtLeast(least) => (table::limit(least, unit), value.map(|value| value >= least)),
    };
    let is_client_bound = ours.and_then(|ours| ours.cost).is_some_and(|it| it.client_share >= LIMITING_CLIENT_SHARE);
    match reached {
        Some(false) if is_client_bound && cpu_ratio(ours, theirs) >= Some(CPU_RATIO_GOAL) => format!("{text}, by CPU"),
        Some(reached) => table::goal(&text, reached),
        None => format!("{text}, not checked"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(value: f64, server_micros: f64, client_share: f64) -> Option<Figure> {
        Some(Figure { value, cost: Some(Cost { server_micros, client_share }), baseline: None })
    }

    #[test]
    fn only_a_difference_is_compared_with_the_noise() {
        let cell = |figure| result(figure, Goal::AtMost(1.0), "ms");
        assert_eq!(cell(Figure::increase(27.0, 26.7)), "within the noise");
        assert_eq!(cell(Figure::increase(27.0, 37.0)), "10.0 ms");
        assert_eq!(cell(0.3.into()), "0.30 ms");
    }

    #[test]
    fn cpu_time_counts_only_where_the_client_is_the_limit() {
        let reference = rate(100.0, 150.0, 0.05);
        for (ours, theirs, expected) in [
            (rate(1000.0, 50.0, 0.1), reference, "10"),
            (rate(900.0, 10.0, 0.4), reference, "10, by CPU"),
            (rate(900.0, 10.0, 0.3), reference, "**10**"),
            (rate(900.0, 11.0, 0.4), reference, "**10**"),
            (rate(900.0, 10.0, 0.4), Some(100.0.into()), "**10**"),
            (rate(900.0, 10.0, 0.4), None, "10, not checked"),
        ] {
            assert_eq!(goal(Goal::Times(10.0), "/s", ours, theirs), expected);
        }
        assert_eq!(costs(rate(900.0, 10.0, 0.4), reference), ["10.0; 150", "15.0", "40%; 5%"]);
    }

    #[test]
    fn limits_are_judged() {
        let judge = |limit, value: f64| goal(limit, "ms", Some(value.into()), Some(100.0.into()));
        assert_eq!(judge(Goal::AtMost(15.0), 15.0), "15 ms");
        assert_eq!(judge(Goal::AtMost(15.0), 21.0), "**15 ms**");
        assert_eq!(judge(Goal::AtLeast(30.0), 21.0), "**30 ms**");
        assert_eq!(judge(Goal::Part(0.25), 21.0), "0.25 of the reference");
        assert_eq!(judge(Goal::Part(0.2), 21.0), "**0.2 of the reference**");
    }
}
