//! Compares the output of a command with the output that a page shows.

use std::sync::LazyLock;

use regex_lite::Regex;

/// A line that matches any lines, or a part of a line that matches any text.
const ELLIPSIS: &str = "…";

/// The replacement of a time, an id or a quantity. One symbol serves for all, because an id may
/// consist of digits.
const NUMBER: &str = "<number>";

/// The parts of a line that differ between runs, each with its replacement. The order matters.
static VARIABLES: LazyLock<[(Regex, &str); 4]> = LazyLock::new(|| {
    let time = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?";
    let id = r"\b[0-9a-f]{7,}\b";

    let number = r"\d+(,\d{3})*(\.\d+)?";
    let unit = "ns|µs|us|ms|min|[smhd]|[kKMGT]i?B|B";
    let quantity = format!(r"\b{number} ?({unit})( ?{number}({unit}))*\b|\b{number}\b");

    let member = r"\b(n|dev)[1-9]\b";
    [(time, NUMBER), (id, NUMBER), (&quantity, NUMBER), (member, "<member>")]
        .map(|(pattern, replacement)| (Regex::new(pattern).unwrap(), replacement))
});

/// The name or the address of a member.
static MEMBER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(n|dev)[1-9]\b|\b127\.0\.0\.1:\d").unwrap());

/// A rule of a table, whose length depends on the widths of the columns.
static RULE: LazyLock<Regex> = LazyLock::new(|| Regex::new("[-=─═]{3,}").unwrap());

/// The output that a page shows.
pub(crate) struct Pattern {
    pieces: Vec<Piece>,
    is_exact: bool,
}

enum Piece {
    AnyLines,
    Line(String),
    /// Adjacent lines about members, in any order.
    Rows(Vec<String>),
}

impl Pattern {
    /// With `is_exact`, the numbers and the names of members must be equal too.
    pub(crate) fn new(expected: &str, is_exact: bool) -> Self {
        let mut pieces = Vec::new();
        for original in lines(expected) {
            let line = normalise(original, is_exact);
            if line == ELLIPSIS {
                pieces.push(Piece::AnyLines);
            } else if !MEMBER.is_match(original) {
                pieces.push(Piece::Line(line));
            } else if let Some(Piece::Rows(rows)) = pieces.last_mut() {
                rows.push(line);
            } else {
                pieces.push(Piece::Rows(vec![line]));
            }
        }

        Self { pieces, is_exact }
    }

    /// Returns whether the page shows all lines of the output.
    pub(crate) fn is_whole(&self) -> bool {
        let skips_lines = self.pieces.iter().any(|piece| matches!(piece, Piece::AnyLines));
        !self.pieces.is_empty() && !skips_lines
    }

    /// Returns whether an output fits. If the page shows no output, any output fits.
    pub(crate) fn matches(&self, output: &str) -> bool {
        let lines: Vec<_> = lines(output).map(|line| normalise(line, self.is_exact)).collect();
        self.pieces.is_empty() || match_pieces(&self.pieces, &lines)
    }
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty())
}

/// Removes the padding of a line. Unless `is_exact`, also replaces its variable parts.
fn normalise(line: &str, is_exact: bool) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    let mut line = RULE.replace_all(&words.join(" "), "---").replace("...", ELLIPSIS);
    if is_exact {
        return line;
    }

    for (variable, replacement) in VARIABLES.iter() {
        line = variable.replace_all(&line, *replacement).into_owned();
    }
    line
}

fn match_pieces(pieces: &[Piece], lines: &[String]) -> bool {
    let Some((piece, later_pieces)) = pieces.split_first() else { return lines.is_empty() };
    let rows = match piece {
        Piece::AnyLines => {
            return (0..=lines.len()).any(|skipped| match_pieces(later_pieces, &lines[skipped..]));
        }
        Piece::Line(line) => std::slice::from_ref(line),
        Piece::Rows(rows) => rows,
    };

    let Some((own_lines, later_lines)) = lines.split_at_checked(rows.len()) else { return false };
    match_in_any_order(rows, own_lines) && match_pieces(later_pieces, later_lines)
}

/// Returns whether each row matches a line of its own.
fn match_in_any_order(rows: &[String], lines: &[String]) -> bool {
    let Some((row, later_rows)) = rows.split_first() else { return true };

    (0..lines.len()).any(|position| {
        // An equal line has already been tried. Trying it again would take factorial time.
        let line = &lines[position];
        if lines[..position].contains(line) || !match_line(row, line) {
            return false;
        }

        let mut other_lines = lines.to_vec();
        other_lines.remove(position);
        match_in_any_order(later_rows, &other_lines)
    })
}

fn match_line(expected: &str, line: &str) -> bool {
    let Some((start, later)) = expected.split_once(ELLIPSIS) else { return expected == line };
    let Some(rest) = line.strip_prefix(start) else { return false };

    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|end| match_line(later, end))
}
