//! Compiles many mutants into one program, which is known as *mutant schemata*.
//!
//! Each mutated function begins with a switch that has a changed copy of its body for each mutant.
//! An environment variable selects the active mutant, so a mutant costs no build of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

/// The variable with the number of the active mutant.
pub(crate) const ACTIVE_VARIABLE: &str = "QUORATE_MUTANT";

/// The module that is appended to a mutated crate. A `const fn` can use neither atomics nor the
/// environment, so the module sets a plain static before `main`.
const RUNTIME: &str = r#"
#[allow(unsafe_code)]
mod mutant_switch {
    extern crate std;

    static mut ACTIVE: usize = usize::MAX;

    #[inline(always)]
    pub(crate) const fn active() -> usize {
        unsafe { ACTIVE }
    }

    #[used]
    #[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
    #[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
    static START: extern "C" fn() = start;

    extern "C" fn start() {
        if let Ok(number) = std::env::var("$ACTIVE") {
            unsafe { ACTIVE = number.parse().unwrap() };
        }
    }
}
"#;

/// One function that a mutant changes. A mutant may have several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// The number that selects the mutant.
    pub(crate) mutant: usize,
    /// A file below `crates/NAME/src`.
    pub(crate) file: String,
    /// The offset of the opening brace of the original body.
    pub(crate) offset: usize,
    /// The changed body, including its braces.
    pub(crate) body: String,
}

/// The sources for a batch of mutants.
#[derive(Debug, Default)]
pub(crate) struct Switches {
    /// The new text of each changed file.
    pub(crate) files: BTreeMap<String, String>,
    arms: Vec<Arm>,
}

/// The location of one change in the new text.
#[derive(Debug)]
struct Arm {
    mutant: usize,
    file: String,
    /// The bytes that read the active mutant.
    head: Range<usize>,
    /// The bytes of the changed body.
    body: Range<usize>,
}

/// The mutants that cause a compiler error.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    /// A mutant that does not compile.
    Unviable(usize),
    /// The mutants of a function that a constant calls. A switch cannot run at compile time.
    Constant(Vec<usize>),
}

impl Switches {
    /// Inserts the changes into the sources below `root`.
    pub(crate) fn new(root: &Path, changes: &[Change]) -> Result<Self> {
        let runtime = RUNTIME.replace("$ACTIVE", ACTIVE_VARIABLE);
        Self::with_runtime(root, &runtime, changes)
    }

    /// Inserts the changes, and appends the module `runtime` to each changed crate.
    pub(crate) fn with_runtime(root: &Path, runtime: &str, changes: &[Change]) -> Result<Self> {
        let mut files = BTreeMap::<&str, BTreeMap<usize, Vec<_>>>::new();
        for change in changes {
            files
                .entry(&change.file)
                .or_default()
                .entry(change.offset + 1)
                .or_default()
                .push(change);
        }
        let crates: BTreeSet<String> = files.keys().filter_map(|file| crate_root(file)).collect();
        // Formatting the warnings about changed bodies would slow down the build.
        let prefix = |file: &str| if crates.contains(file) { "#![allow(warnings)]\n" } else { "" };
        let mut switches = Self::default();
        for (file, functions) in files {
            let source = fs::read_to_string(root.join(file))?;
            let mut text = prefix(file).to_owned();
            let mut copied = 0;
            for (offset, arms) in functions {
                text += &source[copied..offset];
                copied = offset;
                switches.append_switch(file, &mut text, &arms);
            }
            switches.files.insert(file.to_owned(), text + &source[copied..]);
        }
        for file in &crates {
            let original = prefix(file).to_owned() + &fs::read_to_string(root.join(file))?;
            *switches.files.entry(file.clone()).or_insert(original) += runtime;
        }
        Ok(switches)
    }

    fn append_switch(&mut self, file: &str, text: &mut String, arms: &[&Change]) {
        let mut append = |part: &str| {
            *text += part;
            text.len() - part.len()..text.len()
        };
        let head = append("\nmatch crate::mutant_switch::active() {\n");
        for Change { mutant, body, .. } in arms {
            let body = append(&format!("{mutant} => return {body},\n"));
            let mutant = *mutant;
            let file = file.to_owned();
            let head = head.clone();
            self.arms.push(Arm { mutant, file, head, body });
        }
        append("_ => {}\n};");
    }

    /// Returns the causes of compiler errors. Fails if all errors are outside of the switches.
    pub(crate) fn blame(&self, errors: &[Value]) -> Result<Vec<Blame>> {
        let blames: Vec<Blame> = errors.iter().filter_map(|error| self.cause(error)).collect();
        let first = errors.first().and_then(|error| error["rendered"].as_str()).unwrap_or_default();
        ensure!(!blames.is_empty(), "the build fails, and no mutant is the cause:\n{first}");
        Ok(blames)
    }

    fn cause(&self, error: &Value) -> Option<Blame> {
        let mut locations = Vec::new();
        collect_locations(error, &mut locations);
        let find = |part: fn(&Arm) -> &Range<usize>| {
            locations.iter().find_map(|(file, offset)| {
                let mut arms = self.arms.iter();
                arms.find(|arm| file.ends_with(&arm.file) && part(arm).contains(offset))
            })
        };
        if let Some(arm) = find(|arm| &arm.body) {
            return Some(Blame::Unviable(arm.mutant));
        }
        let found = find(|arm| &arm.head)?;
        let arms = self.arms.iter().filter(|arm| arm.file == found.file && arm.head == found.head);
        Some(Blame::Constant(arms.map(|arm| arm.mutant).collect()))
    }
}

/// Returns the root of the library that contains `file`.
pub(crate) fn crate_root(file: &str) -> Option<String> {
    file.split_once("/src/").map(|(package, _)| format!("{package}/src/lib.rs"))
}

/// Collects the files and offsets of a diagnostic: the primary ones, then those of its notes.
fn collect_locations<'a>(diagnostic: &'a Value, locations: &mut Vec<(&'a str, usize)>) {
    let list = |field| diagnostic[field].as_array().into_iter().flatten();
    for mut span in list("spans").filter(|span| span["is_primary"] == true) {
        while let (Some(file), Some(offset)) =
            (span["file_name"].as_str(), span["byte_start"].as_u64())
        {
            locations.extend(usize::try_from(offset).map(|offset| (file, offset)));
            span = &span["expansion"]["span"];
        }
    }
    list("children").for_each(|child| collect_locations(child, locations));
}
