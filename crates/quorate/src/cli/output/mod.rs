//! Output formats: plain lines, JSON and tables.
//!
//! The result of each command implements [`Report`]. Reports are rendered in memory, so that tests
//! can inspect them.

pub(super) mod json;

use quorate_client::message::KeyValue;
use serde::Serialize;

use super::failure::Failure;

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Plain lines.
    Simple,
    /// One line of JSON.
    Json,
    /// A table with a heading.
    Table,
}

/// The encoding of bytes in the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    /// Raw bytes.
    Plain,
    /// Escaped bytes, such as `\x61\x62`.
    Hex,
}

/// A command result that can be printed in every format.
pub(super) trait Report {
    /// The type that is serialized as JSON.
    type Json: Serialize;

    /// True if the default format on a terminal is a table. In a pipe the default is plain lines.
    const IS_TABLE_ON_TERMINAL: bool = false;

    /// Writes plain lines, each ending in a newline.
    fn simple(&self, style: Style, out: &mut Vec<u8>);

    /// Returns the JSON value, in etcdctl's shape.
    fn json(&self, style: Style) -> Self::Json;

    /// Returns the table, or `None` to fall back to plain lines.
    fn table(&self, style: Style) -> Option<Table>;
}

/// Returns the requested format, or the default.
pub(super) fn choose<R: Report>(requested: Option<Format>, is_terminal: bool) -> Format {
    let is_table = R::IS_TABLE_ON_TERMINAL && is_terminal;
    requested.unwrap_or(if is_table { Format::Table } else { Format::Simple })
}

pub(super) fn render(
    report: &impl Report,
    format: Format,
    style: Style,
) -> Result<Vec<u8>, Failure> {
    let mut out = Vec::new();
    match format {
        Format::Simple => report.simple(style, &mut out),
        Format::Json => {
            out = serde_json::to_vec(&report.json(style)).map_err(|error| {
                Failure::new(format!("cannot encode the response as JSON: {error}"))
            })?;
            out.push(b'\n');
        }
        Format::Table => match report.table(style) {
            Some(table) => out = table.render().into_bytes(),
            None => report.simple(style, &mut out),
        },
    }
    Ok(out)
}

/// Writes bytes and a newline.
pub(super) fn line(out: &mut Vec<u8>, bytes: &[u8], style: Style) {
    match style {
        Style::Plain => out.extend_from_slice(bytes),
        Style::Hex => out.extend_from_slice(hex(bytes).as_bytes()),
    }
    out.push(b'\n');
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

/// Formats bytes for a table cell. Control characters are escaped.
pub(super) fn cell(bytes: &[u8], style: Style) -> String {
    match style {
        Style::Plain => String::from_utf8_lossy(bytes)
            .chars()
            .flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] })
            .collect(),
        Style::Hex => hex(bytes),
    }
}

/// Writes a key and its value on two lines.
pub(super) fn pair(out: &mut Vec<u8>, kv: &KeyValue, style: Style) {
    line(out, &kv.key, style);
    line(out, &kv.value, style);
}

/// Returns a table of key-value pairs with their revisions and versions.
pub(super) fn pairs_table(pairs: &[KeyValue], style: Style) -> Table {
    let mut table = Table::new(["KEY", "VALUE", "CREATED", "MODIFIED", "VERSION"]);
    for kv in pairs {
        table.row([
            cell(&kv.key, style),
            cell(&kv.value, style),
            kv.create_revision.to_string(),
            kv.mod_revision.to_string(),
            kv.version.to_string(),
        ]);
    }
    table
}

/// Rows under a heading.
#[derive(Debug)]
pub(super) struct Table {
    heading: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new<const N: usize>(heading: [&str; N]) -> Self {
        Self { heading: heading.map(str::to_owned).to_vec(), rows: Vec::new() }
    }

    /// Adds a row, which must have as many cells as the heading.
    pub(super) fn row<const N: usize>(&mut self, cells: [String; N]) {
        assert_eq!(N, self.heading.len(), "a row must have as many cells as the heading");
        self.rows.push(cells.to_vec());
    }

    fn render(&self) -> String {
        let lines = || std::iter::once(&self.heading).chain(&self.rows);
        let width =
            |column: usize| lines().map(|cells| cells[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.heading.len()).map(width).collect();
        let rule: String =
            widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect();
        let rule = rule + "+\n";
        let mut text = rule.clone();
        for (position, cells) in lines().enumerate() {
            for (cell, width) in cells.iter().zip(&widths) {
                text.push_str(&format!("| {cell:<width$} "));
            }
            text.push_str("|\n");
            if position == 0 {
                text.push_str(&rule);
            }
        }
        if !self.rows.is_empty() {
            text.push_str(&rule);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_as_wide_as_its_widest_cells() {
        let mut table = Table::new(["KEY", "V"]);
        table.row(["ä".to_owned(), "long".to_owned()]);
        let expected = "\
            +-----+------+\n\
            | KEY | V    |\n\
            +-----+------+\n\
            | ä   | long |\n\
            +-----+------+\n";
        assert_eq!(table.render(), expected);
        assert_eq!(Table::new(["A"]).render(), "+---+\n| A |\n+---+\n");
    }

    #[test]
    fn bytes_are_shown_as_they_are_or_in_hex() {
        let mut out = Vec::new();
        line(&mut out, b"a\xff", Style::Plain);
        line(&mut out, b"a\xff", Style::Hex);
        assert_eq!(out, b"a\xff\n\\x61\\xff\n");
        assert_eq!(cell(b"a\nb", Style::Plain), "a\\nb");
    }
}
