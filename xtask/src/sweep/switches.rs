//! Compiles many mutants into one program, which is known as *mutant schemata*.
//!
//! Each mutated function begins with a switch that has a changed copy of its body for each mutant.
//! An environment variable selects the active mutant, so a mutant costs no build of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use super::mutant::Mutant;

/// The variable with the position of the active mutant in its batch.
pub(super) const ACTIVE_VARIABLE: &str = "QUORATE_SWEEP_ACTIVE";

/// The variable with the file to which a process appends the mutants whose functions it called.
pub(super) const REACHED_VARIABLE: &str = "QUORATE_SWEEP_REACHED";

/// The module that is appended to a mutated crate. A `const fn` can use neither atomics nor the
/// environment, so the module sets plain statics before `main`.
const RUNTIME: &str = r#"
#[allow(unsafe_code)]
mod sweep_switch {
    extern crate std;
    use std::io::Write;

    static mut ACTIVE: usize = usize::MAX;
    static mut REACHED: [bool; $COUNT] = [false; $COUNT];

    #[inline(always)]
    pub(crate) const fn active(function: usize) -> usize {
        unsafe {
            REACHED[function] = true;
            ACTIVE
        }
    }

    #[used]
    #[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
    #[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
    static START: extern "C" fn() = start;

    unsafe extern "C" {
        safe fn atexit(callback: extern "C" fn()) -> i32;
    }

    extern "C" fn start() {
        match std::env::var("$ACTIVE") {
            Ok(number) => unsafe { ACTIVE = number.parse().unwrap() },
            Err(_) => assert_eq!(atexit(report), 0),
        }
    }

    extern "C" fn report() {
        let Some(path) = std::env::var_os("$REACHED") else { return };
        let mut file = std::fs::File::options().append(true).open(path).unwrap();
        for function in (0..$COUNT).filter(|function| unsafe { REACHED[*function] }) {
            writeln!(file, "{function}").unwrap();
        }
    }
}
"#;

/// The sources for a batch of mutants. A mutant's number is its position in the batch.
#[derive(Debug, Default)]
pub(super) struct Switches {
    /// The new text of each changed file.
    pub(super) files: BTreeMap<String, String>,
    arms: BTreeMap<usize, Arm>,
}

/// The location of one mutant in the new text.
#[derive(Debug)]
struct Arm {
    file: String,
    /// The number of the first mutant of the same function.
    function: usize,
    /// The bytes that read the active mutant.
    head: Range<usize>,
    /// The bytes of the changed body.
    body: Range<usize>,
}

/// The mutants that cause a compiler error.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// A mutant that does not compile.
    Unviable(usize),
    /// The mutants of a function that a constant calls. A switch cannot run at compile time.
    Constant(Vec<usize>),
}

impl Switches {
    /// Inserts the mutants that have a body into the sources below `root`.
    pub(super) fn new(root: &Path, batch: &[&Mutant]) -> Result<Self> {
        let mut files = BTreeMap::<&str, (&str, BTreeMap<usize, Vec<_>>)>::new();
        for (number, mutant) in batch.iter().enumerate() {
            let Some(body) = &mutant.body else { continue };
            let (_, functions) =
                files.entry(&mutant.file).or_insert((&mutant.source, BTreeMap::new()));
            functions.entry(body.start + 1).or_default().push((number, mutant.apply(body.clone())));
        }
        let crates: BTreeSet<String> =
            batch.iter().map(|mutant| format!("crates/{}/src/lib.rs", mutant.crate_name)).collect();
        // Formatting the warnings about changed bodies would slow down the build.
        let prefix = |file: &str| if crates.contains(file) { "#![allow(warnings)]\n" } else { "" };
        let mut switches = Self::default();
        for (file, (source, functions)) in files {
            let (mut text, mut copied) = (prefix(file).to_owned(), 0);
            for (offset, arms) in functions {
                text += &source[copied..offset];
                copied = offset;
                switches.append_switch(file, &mut text, &arms);
            }
            switches.files.insert(file.to_owned(), text + &source[copied..]);
        }
        let runtime = RUNTIME
            .replace("$COUNT", &batch.len().to_string())
            .replace("$ACTIVE", ACTIVE_VARIABLE)
            .replace("$REACHED", REACHED_VARIABLE);
        for file in &crates {
            let original = prefix(file).to_owned() + &fs::read_to_string(root.join(file))?;
            *switches.files.entry(file.clone()).or_insert(original) += &runtime;
        }
        Ok(switches)
    }

    fn append_switch(&mut self, file: &str, text: &mut String, arms: &[(usize, String)]) {
        let mut append = |part: &str| {
            *text += part;
            text.len() - part.len()..text.len()
        };
        let function = arms[0].0;
        let head = append(&format!("\nmatch crate::sweep_switch::active({function}) {{\n"));
        for (number, body) in arms {
            let body = append(&format!("{number} => return {body},\n"));
            let arm = Arm { file: file.to_owned(), function, head: head.clone(), body };
            self.arms.insert(*number, arm);
        }
        append("_ => {}\n};");
    }

    /// Returns the number under which a process reports that it reached the mutant.
    pub(super) fn function(&self, mutant: usize) -> usize {
        self.arms[&mutant].function
    }

    /// Returns the cause of a compiler error, or `None` if the error is outside of all switches.
    pub(super) fn blame(&self, error: &Value) -> Option<Blame> {
        let mut locations = Vec::new();
        collect_locations(error, &mut locations);
        let find = |part: fn(&Arm) -> &Range<usize>| {
            locations.iter().find_map(|(file, offset)| {
                let mut arms = self.arms.iter();
                arms.find(|(_, arm)| file.ends_with(&arm.file) && part(arm).contains(offset))
            })
        };
        if let Some((number, _)) = find(|arm| &arm.body) {
            return Some(Blame::Unviable(*number));
        }
        let (_, found) = find(|arm| &arm.head)?;
        let arms = self.arms.iter().filter(|(_, arm)| arm.function == found.function);
        Some(Blame::Constant(arms.map(|(number, _)| *number).collect()))
    }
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
