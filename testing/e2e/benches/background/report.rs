//! Markdown tables whose last two columns are a target and its result.

use crate::support::{Outcome, print_line};

/// Prints the header of a table. Vertical bars separate the `columns`.
pub(crate) fn print_header(columns: &str) -> Outcome<()> {
    let rule = "---|".repeat(columns.split('|').count() + 2);
    print_line(&format!("\n| {columns} | target | result |\n|{rule}"))
}

/// Prints a row that has no target.
pub(crate) fn print_row(cells: &str) -> Outcome<()> {
    print_line(&format!("| {cells} | | |"))
}

/// Prints a row with a target. If the figure is not available, `is_met` is `None`.
pub(crate) fn print_check(cells: &str, target: &str, is_met: Option<bool>) -> Outcome<()> {
    let result = is_met.map_or("n/a", |is_met| if is_met { "met" } else { "missed" });
    print_line(&format!("| {cells} | {target} | {result} |"))
}

/// Prints a row whose last cell is a figure with an upper limit.
pub(crate) fn print_at_most(cells: &str, figure: Option<f64>, limit: f64) -> Outcome<()> {
    let cells = format!("{cells} | {}", cell(figure));
    print_check(&cells, &format!("at most {limit}"), figure.map(|figure| figure <= limit))
}

pub(crate) fn cell(figure: Option<f64>) -> String {
    match figure {
        None => "n/a".into(),
        Some(figure) if figure < 10.0 => format!("{figure:.3}"),
        Some(figure) => format!("{figure:.1}"),
    }
}
