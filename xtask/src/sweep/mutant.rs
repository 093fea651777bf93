//! The mutants, as cargo-mutants lists them.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use serde_json::Value;

use super::changes::Changes;
use super::results::{hash, hash_folder};
use crate::mutants::process::Runner;
use crate::mutants::switches::Change;
use crate::print;

/// The version of cargo-mutants. Other versions generate other mutants.
const VERSION: &str = "27.1.0";

/// One change to one source file.
#[derive(Debug)]
pub(super) struct Mutant {
    /// The file, the change and the text of its line. Edits of other lines do not affect the name.
    pub(super) name: String,
    pub(super) crate_name: &'static str,
    pub(super) file: String,
    pub(super) lines: Range<usize>,
    /// The original text of the file.
    pub(super) source: Rc<str>,
    /// The replaced bytes.
    pub(super) span: Range<usize>,
    pub(super) replacement: String,
    /// The bytes of the function's block, if a switch can select the mutant at run time.
    pub(super) body: Option<Range<usize>>,
    /// The hash of the enclosing function, or of the line if there is no function.
    pub(super) context: u64,
}

impl Mutant {
    /// Returns the bytes `range` of the source, with the change applied.
    pub(super) fn apply(&self, range: Range<usize>) -> String {
        let before = &self.source[range.start..self.span.start];
        format!("{before} {} {}", self.replacement, &self.source[self.span.end..range.end])
    }

    /// Returns the changed function, if a switch can select it under `number`.
    pub(super) fn change(&self, number: usize) -> Option<Change> {
        let body = self.body.clone()?;
        let file = self.file.clone();
        let offset = body.start;
        Some(Change { mutant: number, file, offset, body: self.apply(body) })
    }

    pub(super) fn is_in(&self, changes: &Changes) -> bool {
        let mut ranges = changes.get(&self.file).into_iter().flatten();
        ranges.any(|range| range.start < self.lines.end && self.lines.start < range.end)
    }
}

/// Returns the path of cargo-mutants, and installs it in the target folder if necessary.
pub(super) fn install(root: &Path, runner: &Runner) -> Result<PathBuf> {
    let folder = root.join(format!("target/cargo-mutants-{VERSION}"));
    let local = folder.join("bin/cargo-mutants");
    for program in [&local, Path::new("cargo-mutants")] {
        let version = Command::new(program).args(["mutants", "--version"]).output();
        if version.is_ok_and(|output| output.stdout.trim_ascii().ends_with(VERSION.as_bytes())) {
            return Ok(program.to_owned());
        }
    }
    print(&format!("installing cargo-mutants {VERSION} in {}\n", folder.display()))?;
    let mut command = crate::cargo();
    command.args(["install", "--quiet", "--locked", "--debug"]);
    command.arg(format!("cargo-mutants@{VERSION}")).arg("--root").arg(&folder);
    // With a fixed build folder, an interrupted installation resumes.
    command.arg("--target-dir").arg(folder.join("build"));
    runner.output(command.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_INCREMENTAL", "0"))?;
    Ok(local)
}

/// Returns the mutants of a crate, or only those in `files` if it is not empty.
pub(super) fn list(
    root: &Path,
    runner: &Runner,
    program: &Path,
    crate_name: &'static str,
    files: &[&String],
) -> Result<Vec<Mutant>> {
    let mut command = Command::new(program);
    command.args(["mutants", "--list", "--json", "--package", &format!("quorate-{crate_name}")]);
    command.args(files.iter().flat_map(|file| ["--file", file])).current_dir(root);
    // A listing costs several seconds, so it is saved for these sources and settings.
    let sources = hash_folder(&root.join("crates").join(crate_name).join("src"))?;
    let inputs = format!("{command:?} {sources} {}", hash_folder(&root.join(".cargo"))?);
    let saved = runner.folder.with_file_name(format!("{crate_name}-{:016x}.json", hash(inputs)));
    if !saved.exists() {
        runner.output(&mut command)?;
        fs::rename(runner.folder.join("stdout"), &saved)?;
    }
    let listing = serde_json::from_str::<Vec<Value>>(&fs::read_to_string(&saved)?);
    let listing = listing.with_context(|| format!("{} is invalid; delete it", saved.display()))?;
    parse(root, crate_name, &listing)
}

pub(super) fn parse(
    root: &Path,
    crate_name: &'static str,
    listing: &[Value],
) -> Result<Vec<Mutant>> {
    let mut sources = BTreeMap::<&str, Rc<str>>::new();
    let mut occurrences = BTreeMap::<String, u32>::new();
    let mut mutants = Vec::new();
    for entry in listing {
        let invalid = || format!("cargo-mutants listed an invalid mutant: {entry}");
        let file = entry["file"].as_str().with_context(invalid)?;
        if !sources.contains_key(file) {
            sources.insert(file, fs::read_to_string(root.join(file))?.into());
        }
        let mut mutant = parse_entry(entry, crate_name, &sources[file]).with_context(invalid)?;
        let count = occurrences.entry(mutant.name.clone()).or_default();
        *count += 1;
        if 1 < *count {
            mutant.name += &format!(" #{count}");
        }
        mutants.push(mutant);
    }
    Ok(mutants)
}

fn parse_entry(entry: &Value, crate_name: &'static str, source: &Rc<str>) -> Option<Mutant> {
    let file = entry["file"].as_str()?;
    let (_, change) = entry["name"].as_str()?.split_once(": ")?;
    let (first, start) = position(source, &entry["span"]["start"])?;
    let (last, end) = position(source, &entry["span"]["end"])?;
    let line = source.lines().nth(first - 1)?.trim();
    let mut name = format!("{file}: {change}");
    if entry["genre"] != "FnValue" {
        name += &format!(" | {line}");
    }
    let mut body = None;
    let mut context = hash(line);
    let function = &entry["function"];
    if !function.is_null() {
        let (_, begin) = position(source, &function["span"]["start"])?;
        let text = source.get(begin..position(source, &function["span"]["end"])?.1)?;
        context = hash(text);
        // All branches of a function must return the same type behind `impl Trait`.
        if !function["return_type"].as_str()?.contains("impl") {
            body = block(text).map(|block| begin + block.start..begin + block.end);
        }
    }
    Some(Mutant {
        name,
        crate_name,
        file: file.to_owned(),
        lines: first..last + 1,
        source: Rc::clone(source),
        span: start..end,
        replacement: entry["replacement"].as_str()?.to_owned(),
        body: body.filter(|body| body.start < start),
        context,
    })
}

/// Converts a line and a column, which start at 1, to the line and a byte offset.
fn position(source: &str, position: &Value) -> Option<(usize, usize)> {
    let number = |field| usize::try_from(position[field].as_u64()?).ok()?.checked_sub(1);
    let line = number("line")?;
    let column = number("column")?;
    let start: usize = source.split_inclusive('\n').take(line).map(str::len).sum();
    let offset: usize = source[start..].chars().take(column).map(char::len_utf8).sum();
    Some((line + 1, start + offset))
}

/// Returns the bytes of a function's block, including the braces.
fn block(function: &str) -> Option<Range<usize>> {
    match function.parse::<TokenStream>().ok()?.into_iter().last()? {
        TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
            Some(group.span().byte_range())
        }
        TokenTree::Group(_) | TokenTree::Ident(_) | TokenTree::Punct(_) | TokenTree::Literal(_) => {
            None
        }
    }
}
