//! `cargo xtask explore`: builds and runs the exhaustive check, optionally with planted bugs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

use crate::mutants::copy::SourceCopy;
use crate::mutants::patch::{self, Mutant};
use crate::print;

/// The document whose table lists the bound that finds each mutant.
const DOCUMENT: &str = "testing/explore/README.md";

/// Runs the command with its arguments. The check itself prints the help text.
pub(crate) fn run(root: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    if arguments == ["--mutants", "--list"] {
        let document = read_document(root)?;
        return listed(&document).iter().try_for_each(|(name, _)| print(&format!("{name}\n")));
    }

    let wants_help = arguments.iter().any(|argument| ["--help", "-h"].contains(argument));
    if let (["--mutants", rest @ ..], false) = (arguments, wants_help) {
        return hunt_all(root, rest);
    }
    let program = build(root, &root.join("target"))?;
    let status =
        Command::new(program).args(arguments).status().context("cannot start the check")?;
    if !status.success() {
        bail!("the exhaustive check did not pass ({status})");
    }
    Ok(())
}

/// Builds the check from the sources in `tree`, and returns the path of the program.
fn build(tree: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    let output = crate::cargo()
        .args(["build", "--quiet", "--profile=mutants", "--package=quorate-explore"])
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", target)
        .output()
        .context("cannot start cargo")?;
    if !output.status.success() {
        bail!("the check does not compile:\n{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(target.join("mutants/quorate-explore"))
}

fn hunt_all(root: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let mut parts = arguments.splitn(2, |&argument| argument == "--bounds");
    let names = parts.next().unwrap_or_default();
    let bounds = parts.next();
    let document = read_document(root)?;
    let listed = listed(&document);
    let names: Vec<&str> = match names {
        [] => listed.iter().map(|&(name, _)| name).collect(),
        [..] => names.to_vec(),
    };
    let (all, _) = patch::load(&root.join("testing/mutants"))?;
    let find = |name: &&str| {
        let mutant = all.iter().find(|mutant| mutant.name == *name);
        mutant.with_context(|| format!("{name:?} is not a mutant; see cargo xtask mutants --list"))
    };
    let chosen = names.iter().map(find).collect::<anyhow::Result<Vec<_>>>()?;
    let copy = SourceCopy::make(root)?;
    let mut survivors = Vec::new();
    for mutant in chosen {
        let own = listed.iter().filter(|(name, _)| *name == mutant.name).map(|&(_, bound)| bound);
        let bounds = bounds.map_or_else(|| own.collect(), <[_]>::to_vec);
        let (is_found, text) = hunt(root, &copy, mutant, &bounds)
            .unwrap_or_else(|error| (false, format!("{error:#}")));
        let verdict = if is_found { "found " } else { "MISSED" };
        print(&format!("{verdict} {:<36} {text}\n", mutant.name))?;
        survivors.extend((!is_found).then_some(&*mutant.name));
    }
    if !survivors.is_empty() {
        bail!("{} of {} mutants survived: {}", survivors.len(), names.len(), survivors.join(", "));
    }
    print(&format!("all {} mutants were found\n", names.len()))
}

/// Returns whether one of the bounds finds the mutant, and the result. No bounds means all bounds.
fn hunt(
    root: &Path,
    copy: &SourceCopy,
    mutant: &Mutant,
    bounds: &[&str],
) -> anyhow::Result<(bool, String)> {
    let _patched = copy.apply(mutant)?;
    let program = build(copy.root(), &root.join("target/mutants/target"))?;
    let output = Command::new(program).args(bounds).stderr(Stdio::inherit()).output();
    let output = output.context("cannot start the check")?;
    if output.status.success() {
        return Ok((false, "the bounds passed".into()));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(match finding(&text) {
        Some(line) => (true, line.into()),
        None => (false, format!("{}: {}", output.status, text.lines().last().unwrap_or_default())),
    })
}

/// Returns the line that reports a confirmed violation, or a situation that no run reaches.
fn finding(output: &str) -> Option<&str> {
    output.lines().find(|line| line.contains(": VIOLATED ") || line.contains(": NOT REACHED "))
}

fn read_document(root: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(root.join(DOCUMENT)).with_context(|| format!("cannot read {DOCUMENT}"))
}

/// Returns each mutant in the table below the heading `Found`, with the bound of its row.
fn listed(document: &str) -> Vec<(&str, &str)> {
    let lines = document.lines().skip_while(|line| *line != "### Found").skip(1);
    let rows =
        lines.take_while(|line| !line.starts_with('#')).filter(|line| line.starts_with("| `"));
    rows.flat_map(|row| {
        let mut names = row.split('`').skip(1).step_by(2);
        let bound = names.next().unwrap_or_default();
        names.map(move |name| (name, bound))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_or_unconfirmed_search_is_no_finding() {
        assert_eq!(finding("a: complete in 1 s\nb: UNCONFIRMED x\nc: INCOMPLETE y\n"), None);
        assert_eq!(finding("a: complete\nb: VIOLATED x\n   1. n1"), Some("b: VIOLATED x"));
    }

    #[test]
    fn the_document_lists_only_existing_mutants() {
        let document = std::fs::read_to_string(crate::root().join(DOCUMENT)).expect("it exists");
        let listed = listed(&document);
        assert!(listed.contains(&("vote-not-durable", "elections")));
        for (name, _) in listed {
            let path = crate::root().join(format!("testing/mutants/{name}.patch"));
            assert!(path.exists(), "{DOCUMENT} lists {name}, which does not exist");
        }
    }
}
