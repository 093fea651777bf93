//! Tables with ASCII borders, whose columns follow the width of their text on a terminal.

use comfy_table::{
    ColumnConstraint, ContentArrangement, ContentLineStyle, LineStyle, TableStyle, Width,
};
use quorate_config::escape;

/// The width below which a table does not wrap a cell.
const CELL_COLUMNS_MIN: u16 = 7;

/// The number of characters after which a cell on a terminal always begins a new line. The time
/// that `comfy-table` needs to wrap a line is quadratic in its length.
const LINE_CHARS_MAX: usize = 4096;

const RULE: LineStyle = LineStyle::new('+', '-', '+', '+');
const BARS: ContentLineStyle = ContentLineStyle::new('|', '|', '|');

/// The borders of a table without rows, which ends with the rule under its heading.
const BORDERS: TableStyle = TableStyle::new()
    .top_border(RULE)
    .header_lines(BARS)
    .header_separator(RULE)
    .content_lines(BARS);

/// Rows under a heading. The control characters in their cells are escaped.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Table {
    heading: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(in crate::cli) fn new<const N: usize>(
        heading: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        let escaped = |cell: String| escape::line(&cell).into_owned();
        let rows = rows.into_iter().map(|row| row.map(escaped).into()).collect();
        Self { heading: heading.map(str::to_owned).into(), rows }
    }

    /// Returns a table with one cell.
    pub(in crate::cli) fn single(heading: &str, value: impl ToString) -> Self {
        Self::new([heading], [[value.to_string()]])
    }

    /// Draws the table for a terminal with this number of columns, or else for a pipe.
    ///
    /// On a terminal, the widest cells wrap. In a pipe, scripts expect one line for each row, so a
    /// cell wraps only at the limit of `comfy-table`, which is 65,535 columns.
    pub(super) fn render(&self, columns: Option<u16>) -> String {
        let borders = if self.rows.is_empty() { BORDERS } else { BORDERS.bottom_border(RULE) };

        let mut table = comfy_table::Table::new();
        table.load_style(borders);
        table.set_header(&self.heading);

        // Cells wrap at any character. A break between words would drop a space from a value.
        table.set_delimiter('\n');

        if let Some(columns) = columns {
            for row in &self.rows {
                table.add_row(row.iter().map(|cell| with_bounded_lines(cell)));
            }
            fit(&mut table, columns);
        } else {
            table.add_rows(&self.rows);
        }

        format!("{table}\n")
    }
}

/// Limits a table to this number of columns, unless its cells would become too narrow to read.
fn fit(table: &mut comfy_table::Table, columns: u16) {
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(columns);

    let text_widths = table.column_max_content_widths();
    for (column, text_width) in table.column_iter_mut().zip(text_widths) {
        let width_min = text_width.min(CELL_COLUMNS_MIN) + column.padding_width();
        column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(width_min)));
    }
}

/// Inserts a newline after every [`LINE_CHARS_MAX`] characters.
fn with_bounded_lines(cell: &str) -> String {
    let mut lines = String::with_capacity(cell.len());
    for (position, character) in cell.chars().enumerate() {
        if position > 0 && position.is_multiple_of(LINE_CHARS_MAX) {
            lines.push('\n');
        }
        lines.push(character);
    }

    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &str, value: &str) -> Table {
        Table::new(["KEY", "V"], [[key.to_owned(), value.to_owned()]])
    }

    #[test]
    fn a_table_is_as_wide_as_its_widest_cells() {
        let expected = "\
            +-----+------+\n\
            | KEY | V    |\n\
            +-----+------+\n\
            | ä   | long |\n\
            +-----+------+\n";

        for columns in [Some(100), None] {
            assert_eq!(pair("ä", "long").render(columns), expected);
            assert_eq!(Table::new(["A"], []).render(columns), "+---+\n| A |\n+---+\n");
        }
    }

    #[test]
    fn wide_characters_occupy_two_columns() {
        let expected = "\
            +--------------+---+\n\
            | KEY          | V |\n\
            +--------------+---+\n\
            | 設定ファイル | 1 |\n\
            +--------------+---+\n";

        for columns in [Some(100), None] {
            assert_eq!(pair("設定ファイル", "1").render(columns), expected);
        }
    }

    #[test]
    fn the_widest_cells_wrap_to_fit_the_terminal() {
        let wrapped = pair("k", &"ä".repeat(70_001)).render(Some(30));

        assert!(wrapped.lines().all(|line| line.chars().count() == 30));
        assert_eq!(wrapped.matches('ä').count(), 70_001);
    }

    #[test]
    fn a_narrow_terminal_leaves_cells_readable_and_complete() {
        let expected = "\
            +-----+---------+\n\
            | KEY | V       |\n\
            +-----+---------+\n\
            | k   | one two |\n\
            |     |  three  |\n\
            +-----+---------+\n";

        assert_eq!(pair("k", "one two three").render(Some(5)), expected);
    }

    #[test]
    fn a_pipe_receives_one_line_for_each_row() {
        assert_eq!(pair("k", &"ä".repeat(65_000)).render(None).lines().count(), 5);

        let past_the_limit = pair("k", &"ä".repeat(70_001)).render(None);
        assert_eq!(past_the_limit.matches('ä').count(), 70_001);
    }
}
