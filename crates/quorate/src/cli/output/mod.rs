//! Output formats: plain lines, JSON and tables.
//!
//! The result of each command is an [`Outcome`], or another type that implements [`Report`].
//! Lines and tables are rendered in memory. JSON is several times as large as its data, so it is
//! written while it is serialized.

pub(super) mod json;
pub(super) mod progress;
pub(super) mod quantity;
mod table;

use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use quorate_client::message::{KeyValue, ResponseHeader};
use quorate_config::escape;
use serde::Serialize;

use super::failure::Failure;
use json::{Object, Response};
pub(super) use table::Table;

/// The width of a terminal that does not report its size.
const COLUMNS_DEFAULT: u16 = 100;

/// The values of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Lines, as etcdctl prints them
    Simple,
    /// One line of JSON, as etcdctl prints it: keys and values in base64
    Json,
    /// A table with a heading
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
    /// True if the default format on a terminal is a table. In a pipe the default is plain lines.
    const IS_TABLE_ON_TERMINAL: bool = false;

    /// Writes plain lines, each ending in a newline.
    fn simple(&self, style: Style, out: &mut Vec<u8>);

    /// Returns the JSON value, in etcdctl's shape.
    fn json(&self, style: Style) -> impl Serialize;

    /// Returns the table, or `None` to fall back to plain lines.
    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

/// A small result, whose formats are all prepared at once.
pub(super) struct Outcome {
    header: Option<ResponseHeader>,
    lines: Vec<String>,
    fields: Object,
    table: Option<Table>,
}

impl Outcome {
    /// Returns an outcome whose JSON has only the header, if there is one.
    pub(super) fn new(header: Option<ResponseHeader>, lines: impl Into<Vec<String>>) -> Self {
        Self { header, lines: lines.into(), fields: Object::new(), table: None }
    }

    /// Adds a field to the JSON.
    pub(super) fn field(self, name: &'static str, value: impl Serialize) -> Self {
        Self { fields: self.fields.field(name, value), ..self }
    }

    /// Adds a field to the JSON, as [`Object::optional`] does.
    pub(super) fn optional(self, name: &'static str, value: impl Serialize) -> Self {
        Self { fields: self.fields.optional(name, value), ..self }
    }

    pub(super) fn with_table(self, table: Table) -> Self {
        Self { table: Some(table), ..self }
    }
}

impl Report for Outcome {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        for line in &self.lines {
            text(out, line);
        }
    }

    fn json(&self, style: Style) -> impl Serialize {
        Response::new(self.header, style, &self.fields)
    }

    fn table(&self, _: Style) -> Option<Table> {
        self.table.clone()
    }
}

/// The format and the style in which a command prints its reports.
#[derive(Clone, Copy, Debug)]
pub(super) struct Printer {
    /// `None` selects the default format of the report.
    pub(super) format: Option<Format>,
    pub(super) style: Style,
}

impl Printer {
    /// Prints a report. A closed pipe, as with `| head`, is not an error.
    pub(super) fn print(self, report: &impl Report) -> Result<(), Failure> {
        self.write(report)?;
        Ok(())
    }

    /// Prints one report of an endless sequence. If the pipe is closed, the command ends.
    pub(super) fn print_or_exit(self, report: &impl Report) -> Result<(), Failure> {
        let is_open = self.write(report)?;
        if is_open { Ok(()) } else { Err(Failure::silent(0)) }
    }

    /// Returns the bytes that [`Self::print`] writes.
    pub(super) fn bytes(self, report: &impl Report) -> Vec<u8> {
        self.render(report, terminal_columns())
    }

    /// Returns whether a list is printed as a table.
    pub(super) fn shows_table(self) -> bool {
        match self.format {
            Some(format) => format == Format::Table,
            None => io::stdout().is_terminal(),
        }
    }

    /// Renders a report for a terminal with this number of columns, or else for a pipe.
    pub(super) fn render<R: Report>(self, report: &R, columns: Option<u16>) -> Vec<u8> {
        let is_table = R::IS_TABLE_ON_TERMINAL && columns.is_some();
        let default_format = if is_table { Format::Table } else { Format::Simple };

        let mut out = Vec::new();
        match self.format.unwrap_or(default_format) {
            Format::Simple => report.simple(self.style, &mut out),
            Format::Json => self.write_json(report, &mut out).expect("a vector accepts all bytes"),
            Format::Table => match report.table(self.style) {
                Some(table) => out = table.render(columns).into_bytes(),
                None => report.simple(self.style, &mut out),
            },
        }

        out
    }

    /// Writes a report to standard output, and returns false if the pipe is closed.
    fn write(self, report: &impl Report) -> Result<bool, Failure> {
        if self.format != Some(Format::Json) {
            return write(self.bytes(report));
        }

        // The JSON has no control character, so a terminal needs no further escapes.
        let result = crate::output::print_with(|stdout| self.write_json(report, stdout));
        result.map_err(|error| cannot_write(&error))
    }

    fn write_json(self, report: &impl Report, out: &mut impl Write) -> io::Result<()> {
        json::write(out, &report.json(self.style))?;
        out.write_all(b"\n")
    }
}

/// Returns the width of standard output, if it is a terminal.
fn terminal_columns() -> Option<u16> {
    if !io::stdout().is_terminal() {
        return None;
    }

    match ratatui::crossterm::terminal::size() {
        Ok((columns, _rows)) if columns > 0 => Some(columns),
        Ok(_) | Err(_) => Some(COLUMNS_DEFAULT),
    }
}

/// Writes to standard output, and returns false if the pipe is closed. A pipe or a file gets the
/// exact bytes. On a terminal they are escaped, so that nobody's key or message controls it.
pub(super) fn write(bytes: impl AsRef<[u8]>) -> Result<bool, Failure> {
    let result = if io::stdout().is_terminal() {
        crate::output::print(for_terminal(bytes.as_ref()))
    } else {
        crate::output::print(bytes)
    };

    result.map_err(|error| cannot_write(&error))
}

fn cannot_write(error: &io::Error) -> Failure {
    Failure::new(format!("cannot write the output: {error}"))
}

/// Escapes the control characters except line feeds and tabs, and the bytes that are not UTF-8.
fn for_terminal(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        shown.push_str(&escape::lines(chunk.valid()));
        shown.push_str(&hex(chunk.invalid()));
    }

    shown
}

/// Returns whether a person can see a question and answer it.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a question on the terminal. Fails unless the answer is yes.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    if !is_interactive() {
        return Err(Failure::new("there is no terminal to ask, so nothing was changed; add --yes"));
    }

    // After an error, the answer stays empty, which means no.
    let mut answer = String::new();
    if write!(io::stderr(), "{} [y/N] ", escape::line(question)).is_ok() {
        drop(io::stdin().read_line(&mut answer));
    }

    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new("cancelled; nothing was changed")),
    }
}

/// Writes a line of text, which `--hex` does not change. Control characters are escaped, except
/// for line feeds and tabs.
pub(super) fn text(out: &mut Vec<u8>, text: impl ToString) {
    line(out, escape::lines(&text.to_string()).as_bytes(), Style::Plain);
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
        Style::Plain => escape::line(&String::from_utf8_lossy(bytes)).into_owned(),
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
    let rows = pairs.iter().map(|pair| {
        [
            cell(&pair.key, style),
            cell(&pair.value, style),
            pair.create_revision.to_string(),
            pair.mod_revision.to_string(),
            pair.version.to_string(),
        ]
    });

    Table::new(["KEY", "VALUE", "CREATED", "MODIFIED", "VERSION"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_shown_as_they_are_or_in_hex() {
        let mut out = Vec::new();
        line(&mut out, b"a\xff", Style::Plain);
        line(&mut out, b"a\xff", Style::Hex);
        assert_eq!(out, b"a\xff\n\\x61\\xff\n");
        assert_eq!(cell(b"a\nb", Style::Plain), "a\\nb");
    }

    #[test]
    fn a_terminal_gets_no_control_character_except_line_feeds_and_tabs() {
        assert_eq!(for_terminal(b"\xc3\xa4\t\x1b[2J\r\x9b\n"), "ä\t\\u{1b}[2J\\r\\x9b\n");
    }

    #[test]
    fn no_format_lets_a_name_control_the_terminal() {
        let name = "n\u{1b}[2J\u{9b}".to_owned();
        let table = Table::single("NAME", &name);
        let outcome = Outcome::new(None, [name.clone()]).field("name", name).with_table(table);

        for format in [Format::Simple, Format::Json, Format::Table] {
            let printer = Printer { format: Some(format), style: Style::Plain };
            let shown = String::from_utf8(printer.render(&outcome, None)).unwrap();
            assert!(shown.contains("[2J") && !shown.contains(['\u{1b}', '\u{9b}']), "{shown:?}");
        }
    }
}
