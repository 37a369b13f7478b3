//! Prints results as Markdown tables, from which `cargo xtask bench report` takes the manual's figures.
//!
//! It finds them by their row's first cell and their column's heading, which `xtask/src/bench/tables.rs` lists.

/// The columns of a table of [`measure`] rows.
pub const MEASURES: &[&str] = &["Measure", "Result", "Goal"];

/// The share by which a figure varies between runs on a shared virtual machine. performance.md states it.
const NOISE: f64 = 0.2;

/// Starts a table.
pub fn header(columns: &[&str]) {
    println!();
    row(columns);
    println!("|{}", "---|".repeat(columns.len()));
}

/// Adds a row to the table that was started last.
pub fn row(cells: &[&str]) {
    println!("| {} |", cells.join(" | "));
}

/// The cell of a goal, which is bold if the goal is missed.
pub fn goal(text: &str, is_reached: bool) -> String {
    if is_reached { text.to_owned() } else { format!("**{text}**") }
}

/// The cell of a goal that `value` must not exceed.
pub fn at_most(value: f64, most: f64, unit: &str) -> String {
    goal(&limit(most, unit), value <= most)
}

/// Adds a row with a measure, its value, and its goal if it has an upper limit.
pub fn measure(what: &str, value: f64, unit: &str, most: Option<f64>) {
    row(&[what, &quantity(value, unit), &most.map(|most| at_most(value, most, unit)).unwrap_or_default()]);
}

/// The cell of a cost that is the difference of two measurements, of which `baseline` is the one without that cost.
///
/// A cost that is negative or within the baseline's noise gets no number, unless it exceeds the goal `most`: a missed
/// goal always shows by how much.
pub fn overhead(value: f64, baseline: f64, most: f64, unit: &str) -> String {
    if value > baseline * NOISE {
        quantity(value, unit)
    } else if value > most {
        format!("{}, within the noise", quantity(value, unit))
    } else {
        "within the noise".to_owned()
    }
}

/// The cells of the result and the goal for the percentage by which the rate `with` is below the rate `without`.
pub fn slowdown(without: f64, with: f64, most_percent: f64) -> [String; 2] {
    let percent = (1.0 - with / without) * 100.0;
    [overhead(percent, 100.0, most_percent, "%"), at_most(percent, most_percent, "%")]
}

/// Two decimals below 1, one below 100, and otherwise none. Commas separate the thousands.
pub fn number(value: f64) -> String {
    match value.abs() {
        size if size < 1.0 => return format!("{value:.2}"),
        size if size < 100.0 => return format!("{value:.1}"),
        _ => {}
    }
    let mut text = format!("{:.0}", value.abs());
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    if value < 0.0 { format!("-{text}") } else { text }
}

/// A [`number`] with its unit. Units such as `/s` and `%` follow without a space.
pub fn quantity(value: f64, unit: &str) -> String {
    with_unit(&number(value), unit)
}

/// As [`quantity`], for the round number of a goal, which gets no added decimals.
pub fn limit(value: f64, unit: &str) -> String {
    with_unit(&if value < 1000.0 { value.to_string() } else { number(value) }, unit)
}

fn with_unit(number: &str, unit: &str) -> String {
    let space = if unit.starts_with(char::is_alphabetic) { " " } else { "" };
    format!("{number}{space}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noise_is_not_a_result_and_hides_no_missed_goal() {
        for (with, expected) in [
            (1131.0, ["within the noise", "15%"]),
            (972.0, ["within the noise", "15%"]),
            (833.0, ["16.7%, within the noise", "**15%**"]),
            (700.0, ["30.0%", "**15%**"]),
        ] {
            assert_eq!(slowdown(1000.0, with, 15.0), expected);
        }
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        let cases = [(0.056, "0.06"), (-1.34, "-1.3"), (99.4, "99.4"), (999.6, "1,000"), (-123_456.0, "-123,456")];
        for (value, expected) in cases {
            assert_eq!(number(value), expected);
        }
        assert_eq!(quantity(1_276_338.0, "/s"), "1,276,338/s");
        assert_eq!(quantity(118.0, "MB"), "118 MB");
    }
}
