//! Runs the commands of the documentation, and compares its reference pages with the program.
//!
//! The manual is in `docs/testing/writing-tests.md`. Each page with a comment
//! `<!-- test: … -->` is a test, which has the name of the page's path.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod addresses;
mod errors;
mod matcher;
mod page;
mod reference;
mod runner;
mod samples;
mod shell;
mod tools;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

use self::page::Page;

fn main() -> ExitCode {
    let mut trials = samples::trials();
    trials.extend(errors::trials());
    trials.extend(reference::trials());
    trials.extend(files(&root(), "md").iter().filter_map(|path| page_trial(path)));

    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

/// Returns the root of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

/// Returns the files with an extension below a folder, without hidden and built ones.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }

        let path = entry.path();
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|own| own == extension) {
            found.push(path);
        }
    }

    found.sort();
    found
}

/// Returns the test of a page, if the page asks for one.
fn page_trial(path: &Path) -> Option<Trial> {
    let name = path.strip_prefix(root()).unwrap().display().to_string();
    let text = fs::read(path).unwrap();
    let page = Page::parse(&String::from_utf8_lossy(&text)).transpose()?;
    let needs_tools = page.as_ref().is_ok_and(|page| !tools::used_by(page).is_empty());

    let trial = Trial::test(name.clone(), move || {
        let result = page.and_then(|page| runner::run(&page));
        result.map_err(|failure| format!("{name}:{failure}").into())
    });
    Some(trial.with_ignored_flag(needs_tools))
}

/// Returns the test of a function that fails by panicking.
fn trial(name: &str, test: fn()) -> Trial {
    Trial::test(name, move || {
        test();
        Ok(())
    })
}
