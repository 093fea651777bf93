//! The guides that build on each other. The tests in `hosts/operator.md` follow their sections.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use libtest_mimic::Trial;

use crate::page::{Action, Failure, Page, Setting, Step};
use crate::{files, root, trial};

pub(crate) fn trials() -> Vec<Trial> {
    vec![trial("guides::a_test_follows_each_section", a_test_follows_each_section)]
}

/// Returns the steps under one heading of a guide.
pub(crate) fn steps(path: &str, section: &str) -> Result<Vec<Step>, Failure> {
    let mut steps = steps_of(&root().join(path), Setting::Guide)?;
    steps.retain(|step| step.section == section);

    if steps.is_empty() {
        return Err(Failure::new(1, format!("no guide has steps under '{section}'")));
    }
    Ok(steps)
}

fn a_test_follows_each_section() {
    let mut sections = BTreeSet::new();
    let mut followed = BTreeSet::new();

    // A page that cannot be parsed fails its own test.
    for path in files(&root(), "md") {
        let name = path.strip_prefix(root()).unwrap().display();
        let printed = steps_of(&path, Setting::Guide).unwrap_or_default();
        sections.extend(printed.iter().map(|step| format!("{name}#{}", step.section)));

        let mut tested = steps_of(&path, Setting::Hosts).unwrap_or_default();
        tested.retain(|step| matches!(step.action, Action::Follow));
        followed.extend(tested.into_iter().map(|step| step.text));
    }

    assert!(!sections.is_empty(), "no page is a guide");
    let differing: Vec<_> = sections.symmetric_difference(&followed).collect();
    assert!(differing.is_empty(), "the guides and hosts/operator.md differ in {differing:#?}");
}

/// Returns the steps of all parts of a page that have this setting.
fn steps_of(path: &Path, setting: Setting) -> Result<Vec<Step>, Failure> {
    let text = fs::read(path).map_err(|error| Failure::new(1, error.to_string()))?;
    let mut pages = Page::parse(&String::from_utf8_lossy(&text))?;

    pages.retain(|page| page.setting == setting);
    Ok(pages.into_iter().flat_map(|page| page.steps).collect())
}
