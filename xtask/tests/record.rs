//! Tests `.ci/record`: a check is omitted only if it has passed completely, on the same code.

#![cfg(test)]

use std::process::Command;

/// Creates a repository with one file of the product, and defines `check COMMAND...`.
const SET_UP: &str = r#"
set -uo pipefail
source "$SCRIPTS/tools"
source "$SCRIPTS/record"
commit() { git add crates && git -c user.name=a -c user.email=a@b commit -qm change; }
check() { begin_recording && once seeds summary "$@"; }

git init -q
mkdir -p crates/a/src crates/a/tests
code=crates/a/src/lib.rs
touch $code
commit
step=sim
tested=(crates)
"#;

/// Returns whether the check runs after the commands in `history`.
fn runs_after(history: &str) -> bool {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new("bash")
        .args(["-c", &format!("{SET_UP}\n{history}\ncheck touch ran")])
        .current_dir(&directory)
        .env("SCRIPTS", concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci"))
        .env("QUORATE_RECORD", "record.tsv")
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .output()
        .expect("bash starts");

    assert!(output.status.success(), "{history}: {output:?}");
    directory.path().join("ran").exists()
}

#[test]
fn a_check_that_has_passed_on_the_same_code_is_omitted() {
    for history in [
        "check true",
        "check false; check echo summary",
        "check true; touch crates/a/README.md crates/a/tests/new.rs; commit",
    ] {
        assert!(!runs_after(history), "{history}");
    }
}

#[test]
fn any_other_check_runs() {
    for history in [
        "",
        "check false",
        "check echo 'chart: NOT TESTED'",
        "check true; step=suites",
        "check true; echo fix >$code; commit",
        "echo fix >$code; check true; git checkout $code",
        "touch crates/a/build.rs; check true; rm crates/a/build.rs",
        "check rm $code; git checkout $code",
        r"printf 'sim\tseeds\t0123456789ab\tok\n' >record.tsv",
    ] {
        assert!(runs_after(history), "{history}");
    }
}
