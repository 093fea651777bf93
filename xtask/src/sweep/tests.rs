//! Sweeps of a small workspace with the real compiler. The tests write the listing themselves.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use super::*;

const FILE: &str = "crates/raft/src/lib.rs";

const SOURCE: &str = "\
#![no_std]
pub const LIMIT: u32 = double(3) + 1;
pub const fn double(n: u32) -> u32 { n * 2 }
pub const fn is_small(n: u32) -> bool { /* é */ n < 10 }
pub fn count(mut n: u32) -> u32 { while core::hint::black_box(n) != 5 { n = n.min(9) + 1; } n }
pub fn half(n: u32) -> u32 { n / 2 }
pub fn unused(n: u32) -> u32 { n - 1 + 1 - 1 }
#[test] fn values() { assert!(LIMIT == 7 && is_small(9) && !is_small(11) && count(1) == 5); }
";

const SIMULATOR: &str = "fn main() { assert_eq!(quorate_raft::half(8), 4); }";

const TESTS: Judge = Judge::Tests("raft");

/// The line, the original text, the replacement and the expected state of each mutant.
const MUTANTS: [(usize, &str, &str, State); 9] = [
    (2, "+", "*", State::Caught(TESTS)),
    (3, "*", "+", State::Caught(TESTS)),
    (4, "<", ">", State::Caught(TESTS)),
    (4, "<", "<=", State::Survived),
    (4, "n < 10", "Default::default()", State::Unviable),
    (5, "+", "*", State::Caught(TESTS)),
    (5, "!=", "+", State::Unviable),
    (6, "/", "%", State::Caught(Judge::Simulator)),
    (7, "+", "*", State::Explained),
];

fn workspace(name: &str) -> PathBuf {
    let root = crate::root().join("target/sweep/tests").join(name);
    if root.exists() {
        fs::remove_dir_all(&root).unwrap();
    }
    let package = |name| format!("[package]\nname = 'quorate-{name}'\nedition = '2024'\n");
    let dependency = "[dependencies]\nquorate-raft.path = '../../crates/raft'\n";
    let manifest =
        "[workspace]\nmembers = ['crates/*', 'testing/sim']\n[profile.mutants]\ninherits = 'dev'\n";
    let explained = format!(
        "Nothing calls it.\n{FILE}: replace + with * | {}\n",
        SOURCE.lines().nth(6).unwrap()
    );
    for (path, text) in [
        (".gitignore", "/target"),
        ("Cargo.toml", manifest),
        ("crates/raft/Cargo.toml", &package("raft")),
        (FILE, SOURCE),
        ("testing/sim/Cargo.toml", &(package("sim") + dependency)),
        ("testing/sim/src/main.rs", SIMULATOR),
        (SURVIVORS, &explained),
        ("target/sweep/results.tsv", "an incomplete li"),
    ] {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }
    Command::new("git").arg("init").current_dir(&root).output().unwrap();
    root
}

/// Returns the mutants of a source that has `shift` additional lines at its start.
fn mutants(root: &Path, shift: usize) -> Vec<Mutant> {
    let listing = MUTANTS.map(|(line, original, replacement, _)| {
        let text = SOURCE.lines().nth(line - 1).unwrap();
        let span = |start: usize, end: usize| {
            let at = |offset: usize| {
                json!({ "line": line + shift, "column": text[..offset].chars().count() + 1 })
            };
            json!({ "start": at(start), "end": at(end) })
        };
        let start = text.rfind(original).unwrap();
        let function = json!({ "return_type": "-> u32", "span": span(0, text.len()) });
        json!({
            "name": format!("{FILE}:1:1: replace {original} with {replacement}"),
            "file": FILE,
            "function": text.contains("fn ").then_some(function),
            "span": span(start, start + original.len()),
            "replacement": replacement,
        })
    });
    mutant::parse(root, "raft", &listing).unwrap()
}

fn open<'a>(root: &Path, arguments: &'a Arguments, mutants: &'a [Mutant]) -> Sweep<'a> {
    Sweep::new(root, &root.join("target/sweep"), arguments, mutants, None).unwrap()
}

fn states(sweep: &Sweep<'_>) -> Vec<State> {
    sweep.listed.iter().map(|mutant| sweep.results.state(mutant)).collect()
}

#[test]
fn each_kind_of_mutant_gets_its_verdict_and_keeps_it_after_lines_shift() {
    let root = workspace("verdicts");
    let arguments = Arguments::parse(&["raft", "--sim-seeds", "2", "--recheck"]).unwrap();
    let copy = SourceCopy::make(&root).unwrap();
    let listed = mutants(&root, 0);
    assert!(SourceCopy::make(&root).is_err(), "the copy is locked");
    let mut runner = Runner { folder: root.join("target/sweep"), deadline: Some(Instant::now()) };
    let mut sweep = open(&root, &arguments, &listed);
    assert!(sweep.run(&copy, &runner).unwrap_err().is::<OutOfTime>());
    assert_eq!(states(&sweep), [State::Pending(TESTS); 9]);
    sweep.finish().unwrap();

    runner.deadline = None;
    sweep.run(&copy, &runner).unwrap();
    let expected = MUTANTS.map(|(.., state)| state);
    assert_eq!(states(&sweep), expected);
    assert_eq!(sweep.constant.len(), 1, "only `double` runs at compile time");
    assert_eq!(fs::read_to_string(copy.root().join(FILE)).unwrap(), SOURCE);
    assert!(sweep.finish().unwrap_err().to_string().starts_with("1 mutants survived"));
    let summary = report::summary(&["raft"], &sweep.states());
    let row: Vec<&str> = summary.lines().last().unwrap().split_whitespace().collect();
    assert_eq!(row, ["raft", "2", "7", "4", "1", "1", "1", "0", "71.4", "%"]);
    assert_eq!(states(&open(&root, &arguments, &listed)), expected);

    // The edit might have added a test, so only the survivors run again.
    fs::write(root.join(FILE), format!("// A new line.\n{SOURCE}")).unwrap();
    let expected = expected.map(|state| {
        if matches!(state, State::Survived | State::Explained) {
            State::Pending(TESTS)
        } else {
            state
        }
    });
    assert_eq!(states(&open(&root, &arguments, &mutants(&root, 1))), expected);
}

#[test]
fn a_test_that_fails_without_a_mutant_catches_nothing() {
    let root = workspace("baseline");
    fs::write(root.join(FILE), SOURCE.replace("LIMIT == 7", "LIMIT == 8")).unwrap();
    let arguments = Arguments::parse(&["raft", "--match", "replace / with"]).unwrap();
    let listed = mutants(&root, 0);
    let runner = Runner { folder: root.join("target/sweep"), deadline: None };
    let mut sweep = open(&root, &arguments, &listed);
    let error = sweep.run(&SourceCopy::make(&root).unwrap(), &runner).unwrap_err();
    assert!(error.to_string().starts_with("values fails without a mutant"), "{error}");
    assert_eq!(states(&sweep)[..8], [State::Pending(TESTS); 8]);
    assert_eq!(states(&sweep)[8], State::Explained, "only --recheck runs it");
}

#[test]
fn a_sample_depends_on_its_seed_and_replaces_unviable_mutants() {
    let root = workspace("sample");
    let listed = mutants(&root, 0);
    let names = |sweep: &Sweep<'_>| -> Vec<String> {
        sweep.states().iter().map(|(mutant, _)| mutant.name.clone()).collect()
    };
    let [one, two] = ["1", "2"]
        .map(|seed| Arguments::parse(&["raft", "--sample", "3", "--seed", seed]).unwrap());
    let mut sweep = open(&root, &one, &listed);
    let first = names(&sweep);
    assert_eq!(first.len(), 3);
    assert_ne!(first, names(&open(&root, &two, &listed)));
    sweep.results.save(sweep.candidates[1], Verdict::Unviable, "").unwrap();
    let grown = names(&open(&root, &one, &listed));
    assert_eq!((grown.len(), &grown[..3]), (4, &first[..]));
}

#[test]
fn changed_lines_select_their_mutants() {
    let listed = mutants(&workspace("changes"), 0);
    let changes = Changes::from([(FILE.to_owned(), vec![3..4, 6..7])]);
    let selected = listed.iter().filter(|mutant| mutant.is_in(&changes));
    assert_eq!(selected.map(|mutant| mutant.lines.start).collect::<Vec<_>>(), [3, 6]);
}
