//! Hunts in a small workspace with the real compiler.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::*;

const RAFT: &str = "crates/raft/src/lib.rs";
const SIM: &str = "testing/sim/src/lib.rs";

const RAFT_SOURCE: &str = "\
pub const BASE: u32 = base();
const fn base() -> u32 { 10 }
pub fn one() -> u32 { 100 }
pub fn two() -> u32 { 200 }
#[test] fn value() { assert_eq!(one(), 100); }
";

const SIM_SOURCE: &str = "\
use quorate_raft::*;
pub fn sum() -> u32 { BASE + one() + two() }
";

/// A simulator that reports a wrong sum as the failing seed. Its seed 77 always fails.
const HUNT: &str = r##"fn main() {
    let sum = if std::env::args().any(|it| it == "77") { 77 } else { quorate_sim::sum() };
    if sum == 310 { return println!(r#"{{"seeds":1,"failed":0,"failures":[]}}"#); }
    print!(r#"{{"failures":[{{"seed":{sum},"checker":"liveness","message":"wrong"}}],"#);
    println!(r#""first":1,"seeds":1,"failed":1,"simulated_us":1}}"#);
    std::process::exit(1);
}"##;

fn workspace(name: &str, raft: &str) -> PathBuf {
    let root = crate::root().join("target/mutants/tests").join(name);
    if root.exists() {
        fs::remove_dir_all(&root).unwrap();
    }
    let package = |name| {
        format!("[package]\nname = 'quorate-{name}'\nedition = '2024'\n[lib]\ndoctest = false\n")
    };
    let dependency = "[dependencies]\nquorate-raft.path = '../../crates/raft'\n";
    let manifest =
        "[workspace]\nmembers = ['crates/*', 'testing/sim']\n[profile.mutants]\ninherits = 'dev'\n";
    for (path, text) in [
        (".gitignore", "/target"),
        ("Cargo.toml", manifest),
        ("crates/raft/Cargo.toml", &package("raft")),
        (RAFT, raft),
        ("testing/sim/Cargo.toml", &(package("sim") + dependency)),
        (SIM, SIM_SOURCE),
        ("testing/sim/src/main.rs", HUNT),
    ] {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), text).unwrap();
    }
    Command::new("git").arg("init").current_dir(&root).output().unwrap();
    root
}

/// Returns a mutant that replaces the first occurrence of each text in each file.
fn mutant(name: &str, header: &str, edits: &[(&str, &str)]) -> Mutant {
    let mut text = format!("rule: {name}\nchecker: any\ngroup: read\n{header}\n");
    for (file, old) in [(RAFT, RAFT_SOURCE), (SIM, SIM_SOURCE)] {
        let new = edits.iter().fold(old.to_owned(), |text, (a, b)| text.replacen(a, b, 1));
        if new != old {
            let count = old.lines().count();
            text += &format!("--- a/{file}\n+++ b/{file}\n@@ -1,{count} +1,{count} @@\n");
            text.extend(old.lines().map(|line| format!("-{line}\n")));
            text.extend(new.lines().map(|line| format!("+{line}\n")));
        }
    }
    patch::parse(name, &text).unwrap()
}

#[test]
fn a_switch_selects_one_mutant_and_separate_builds_run_last() {
    let root = workspace("batch", RAFT_SOURCE);
    let tests = "expect: tests of quorate-raft";
    let greedy = "for _ in 0..999 { Vec::<u8>::with_capacity(1 << 30).leak(); } 200";
    let mutants = [
        mutant("import", "", &[("::*;", "::{one, two}; const BASE: u32 = 0;")]),
        mutant("constant", "", &[("{ 10 }", "{ 11 }")]),
        mutant("broken", "", &[("100", "101"), ("200", "true")]),
        mutant("tested", tests, &[("100", "102")]),
        mutant("untested", tests, &[("200", "202")]),
        mutant("single", "", &[("100", "103")]),
        mutant("several", "", &[("100", "104"), ("200", "220"), ("BASE +", "1000 + BASE +")]),
        mutant("harmless", "", &[("200", "2 * 100")]),
        mutant("greedy", "", &[("200", greedy)]),
    ];
    let results = hunt_each(&root, &mutants, 1).unwrap();
    let expected = [
        ("single", true, "(seed 313)"),
        ("several", true, "(seed 1334)"),
        ("harmless", false, "survived"),
        ("greedy", false, "exceeded the memory limit"),
        ("tested", true, "seen by the tests"),
        ("untested", false, "survived"),
        ("constant", true, "(seed 311)"),
        ("broken", false, "mismatched types --> crates/raft/src/lib.rs:4"),
        ("import", true, "(seed 300)"),
    ];
    assert_eq!(results.len(), expected.len());
    for (result, (name, is_good, text)) in results.iter().zip(expected) {
        assert_eq!((&*result.name, result.is_good()), (name, is_good), "{result}");
        assert!(result.to_string().contains(text), "{result}");
    }

    let program = root.join(BATCH_PROGRAM);
    let list = fs::read_to_string(program.with_extension("tsv")).unwrap();
    let switch = list.lines().find_map(|line| line.strip_suffix("\tsingle\tstandard")).unwrap();
    let output = Command::new(program).env(switches::ACTIVE_VARIABLE, switch).output().unwrap();
    assert!(output.stdout.starts_with(br#"{"failures":[{"seed":313,"#));
}

#[test]
fn sources_that_fail_without_a_mutant_catch_nothing() {
    let root = workspace("baseline", &RAFT_SOURCE.replace("200", "201"));
    let error = hunt_each(&root, &[mutant("a", "", &[("BASE +", "")])], 1).unwrap_err();
    assert!(error.to_string().starts_with("the unchanged tree fails: seed 311"), "{error}");
}

#[test]
fn a_later_seed_that_fails_without_a_mutant_catches_nothing() {
    let root = workspace("later-seed", RAFT_SOURCE);
    let harmless = mutant("harmless", "", &[("200", "2 * 100")]);

    let result = hunt_each(&root, &[harmless], 77).unwrap().remove(0);
    assert!(!result.is_good(), "{result}");
    assert!(result.to_string().contains("seed 77 of standard also fails without"), "{result}");
}
