//! Runs the commands of the documentation, and compares its reference pages with the program.
//!
//! The manual is in `testing/README.md`. Each comment `<!-- test: … -->` begins a test, whose
//! name is the page's path and its number on that page, such as `docs/tour.md::1`.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod addresses;
mod errors;
mod guides;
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

use self::page::{Page, Setting};

fn main() -> ExitCode {
    let mut trials = samples::trials();
    trials.extend(errors::trials());
    trials.extend(guides::trials());
    trials.extend(reference::trials());
    trials.extend(files(&root(), "md").iter().flat_map(|path| page_trials(path)));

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

/// Returns the tests that a page asks for.
fn page_trials(path: &Path) -> Vec<Trial> {
    let name = path.strip_prefix(root()).unwrap().display().to_string();
    let text = fs::read(path).unwrap();

    match Page::parse(&String::from_utf8_lossy(&text)) {
        Ok(mut pages) => {
            pages.retain(|page| page.setting != Setting::Guide);
            (1..).zip(pages).map(|(number, page)| page_trial(&name, number, page)).collect()
        }
        Err(failure) => {
            let error = format!("{name}:{failure}");
            vec![Trial::test(name, move || Err(error.into()))]
        }
    }
}

fn page_trial(path: &str, number: u32, page: Page) -> Trial {
    let needs_tools = page.setting == Setting::Hosts || !tools::used_by(&page).is_empty();
    let path = path.to_owned();

    let trial = Trial::test(format!("{path}::{number}"), move || {
        runner::run(&page).map_err(|failure| format!("{path}:{failure}").into())
    });
    trial.with_ignored_flag(needs_tools)
}

/// Returns the test of a function that fails by panicking.
fn trial(name: &str, test: fn()) -> Trial {
    Trial::test(name, move || {
        test();
        Ok(())
    })
}
