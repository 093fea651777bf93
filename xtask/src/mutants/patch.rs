//! A mutant is a patch. Its header names the broken rule and the checkers that must detect it.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};

/// The value for a mutant whose author did not know the checkers.
const ANY_CHECKER: &str = "any";

/// The checkers that detect a cause before its consequences. They may detect any mutant first.
const EARLY_CHECKERS: [&str; 2] = ["promise", "steady state"];

/// The simulator's checkers, which a header may name.
const CHECKERS: [&str; 29] = [
    ANY_CHECKER,
    "election safety",
    "leader append-only",
    "log matching",
    "leader completeness",
    "state machine safety",
    "durability",
    "monotonicity",
    "one vote",
    "promise",
    "disk equals memory",
    "linearizability",
    "at most once",
    "abandonment",
    "readiness",
    "workload",
    "watch",
    "lease",
    "lock",
    "liveness",
    "membership",
    "version",
    "history",
    "restore",
    "backup",
    "memory",
    "space",
    "steady state",
    "assertion",
];

/// The groups that a header may name.
const GROUPS: [&str; 15] = [
    "election",
    "replication",
    "membership",
    "storage",
    "snapshot",
    "replica",
    "session",
    "read",
    "store",
    "queue",
    "users",
    "alarms",
    "backup",
    "upgrade",
    "canary",
];

/// A planted bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mutant {
    /// The file name without its extension.
    pub(crate) name: String,
    /// The rule that it breaks.
    pub(super) rule: String,
    /// The checkers that may detect it.
    pub(super) checkers: Vec<String>,
    /// One of [`GROUPS`].
    pub(super) group: String,
    /// The simulator's profile that shows it.
    pub(super) profile: String,
    /// The path of the script that shows it, if few random seeds do.
    pub(super) script: Option<String>,
    pub(super) expectation: Expectation,
    /// The whole file. Git ignores the header.
    pub(super) text: String,
    /// The files that it changes, by their paths from the root.
    pub(super) files: Vec<String>,
}

/// The expected way to detect a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    /// The simulator detects it.
    Caught,
    /// The simulator detects it in about one of this many seeds.
    OneSeedIn(u32),
    /// The tests of this package detect it.
    Tests(String),
    /// An upgrade of real members fails with this text.
    Upgrade(String),
}

impl Mutant {
    /// Returns whether `checker` may detect the mutant.
    pub(super) fn allows(&self, checker: &str) -> bool {
        EARLY_CHECKERS.contains(&checker)
            || self.checkers.iter().any(|name| name == checker || name == ANY_CHECKER)
    }

    /// Returns the package whose tests must detect the mutant, or `None` for the simulator.
    pub(super) fn package(&self) -> Option<&str> {
        match &self.expectation {
            Expectation::Tests(package) => Some(package),
            Expectation::Caught | Expectation::OneSeedIn(_) | Expectation::Upgrade(_) => None,
        }
    }

    /// Returns the text with which an upgrade must fail, if that is the way to detect the mutant.
    pub(super) fn upgrade_failure(&self) -> Option<&str> {
        if let Expectation::Upgrade(text) = &self.expectation { Some(text) } else { None }
    }

    /// Returns the path of the patch, relative to the repository root.
    pub(super) fn file(&self) -> String {
        format!("testing/mutants/{}.patch", self.name)
    }
}

/// Returns all mutants, sorted by name, and an error for each invalid patch.
pub(crate) fn load(folder: &Path) -> anyhow::Result<(Vec<Mutant>, Vec<anyhow::Error>)> {
    let entries =
        std::fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))?;
    let mut paths: Vec<PathBuf> = Vec::new();
    for entry in entries {
        let path = entry.with_context(|| format!("cannot list {}", folder.display()))?.path();
        if path.extension().is_some_and(|extension| extension == "patch") {
            paths.push(path);
        }
    }
    paths.sort();
    let mut mutants = Vec::new();
    let mut errors = Vec::new();
    for path in paths {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).context("it cannot be read");
        match text.and_then(|text| parse(&name, &text)) {
            Ok(mutant) => mutants.push(mutant),
            Err(error) => errors.push(error.context(format!(
                "the header of testing/mutants/{name}.patch is invalid; see \
                 testing/mutants/README.md for the format"
            ))),
        }
    }
    Ok((mutants, errors))
}

/// Parses a patch file.
pub(super) fn parse(name: &str, text: &str) -> anyhow::Result<Mutant> {
    let lines: Vec<&str> =
        text.lines().take_while(|line| !line.starts_with("--- ") && !is_git(line)).collect();
    let mut fields: Vec<(&str, &str)> = Vec::new();
    for line in lines.iter().filter(|line| !line.trim().is_empty()) {
        let (key, value) = line
            .split_once(':')
            .map(|(key, value)| (key.trim(), value.trim()))
            .filter(|(_, value)| !value.is_empty())
            .ok_or_else(|| anyhow!("the line {line:?} is not a key, a colon and a value"))?;
        if !["rule", "checker", "group", "profile", "script", "expect"].contains(&key) {
            bail!("there is no field {key:?}");
        }
        if fields.iter().any(|&(known, _)| known == key) {
            bail!("the field {key:?} appears twice");
        }
        fields.push((key, value));
    }
    let field = |key: &str| fields.iter().find(|&&(known, _)| known == key).map(|&(_, v)| v);
    let needed =
        |key: &str| field(key).map(str::to_owned).ok_or_else(|| anyhow!("{key:?} is missing"));
    let checkers: Vec<String> =
        needed("checker")?.split('|').map(|checker| checker.trim().to_owned()).collect();
    if let Some(unknown) = checkers.iter().find(|checker| !CHECKERS.contains(&&***checker)) {
        bail!("there is no checker {unknown:?}; they are {}", CHECKERS.join(", "));
    }
    let group = needed("group")?;
    if !GROUPS.contains(&&*group) {
        bail!("there is no group {group:?}; they are {}", GROUPS.join(", "));
    }
    Ok(Mutant {
        name: name.to_owned(),
        rule: needed("rule")?,
        checkers,
        group,
        profile: field("profile").unwrap_or("standard").to_owned(),
        script: field("script").map(|name| format!("testing/mutants/scripts/{name}.toml")),
        expectation: field("expect").map_or(Ok(Expectation::Caught), Expectation::parse)?,
        text: text.to_owned(),
        files: files(text)?,
    })
}

impl Expectation {
    fn parse(text: &str) -> anyhow::Result<Self> {
        if let Some(package) = text.strip_prefix("tests of ") {
            return Ok(Self::Tests(package.to_owned()));
        }
        if let Some(failure) = text.strip_prefix("an upgrade fails with ") {
            return Ok(Self::Upgrade(failure.to_owned()));
        }
        let number = text.strip_prefix("one seed in ").and_then(|number| number.parse().ok());
        match number {
            Some(number) if number > 0 => Ok(Self::OneSeedIn(number)),
            Some(_) | None => {
                bail!("{text:?} is not an expectation; use one of those in the README")
            }
        }
    }
}

fn is_git(line: &str) -> bool {
    line.starts_with("diff --git ")
}

/// Returns the files that a patch changes.
fn files(text: &str) -> anyhow::Result<Vec<String>> {
    let files: Vec<String> =
        text.lines().filter_map(|line| line.strip_prefix("+++ b/")).map(str::to_owned).collect();
    if files.is_empty() {
        bail!("it has no line that begins with +++ b/, so it changes no file");
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const GOOD: &str = "\
rule: a vote is durable before its reply leaves (§5.2)
checker: one vote | election safety
group: election

--- a/crates/raft/src/vote.rs
+++ b/crates/raft/src/vote.rs
@@ -1,1 +1,1 @@
-rule: this is the patch
+rule: not the header
";

    #[test]
    fn a_header_is_parsed() {
        let mutant = parse("vote-not-durable", GOOD).expect("it is good");
        assert_eq!(mutant.rule, "a vote is durable before its reply leaves (§5.2)");
        assert_eq!(mutant.checkers, ["one vote", "election safety"]);
        assert_eq!(mutant.group, "election");
        assert_eq!(mutant.profile, "standard");
        assert_eq!(mutant.expectation, Expectation::Caught);
        assert_eq!(mutant.files, ["crates/raft/src/vote.rs"]);
        assert_eq!(mutant.file(), "testing/mutants/vote-not-durable.patch");
    }

    #[test]
    fn profile_and_expectation_may_be_given() {
        let text = format!("profile: mixed\nexpect: one seed in 100\n{GOOD}");
        let mutant = parse("a", &text).expect("it is good");
        assert_eq!(mutant.profile, "mixed");
        assert_eq!(mutant.expectation, Expectation::OneSeedIn(100));
    }

    #[test]
    fn bad_headers_are_refused() {
        let without = |key: &str| -> String {
            GOOD.lines().filter(|line| !line.starts_with(key)).map(|l| format!("{l}\n")).collect()
        };
        for bad in [
            without("rule: a"),
            without("checker"),
            without("group"),
            without("+++"),
            GOOD.replace("one vote", "two votes"),
            GOOD.replace("group: election", "group: elections"),
            format!("colour: red\n{GOOD}"),
            format!("profile:\n{GOOD}"),
            format!("group: read\n{GOOD}"),
            format!("expect: seldom\n{GOOD}"),
            format!("expect: one seed in 0\n{GOOD}"),
            format!("no field\n{GOOD}"),
        ] {
            assert!(parse("a", &bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn every_mutant_of_this_repository_applies() {
        let (mutants, _) = load(&crate::root().join("testing/mutants")).expect("the folder exists");
        let is_stale = |file: &String| {
            let mut git = std::process::Command::new("git");
            git.args(["apply", "--check", file]).current_dir(crate::root());
            !git.status().expect("git is installed").success()
        };
        let stale: Vec<String> = mutants.iter().map(Mutant::file).filter(is_stale).collect();
        assert_eq!(stale, [""; 0], "adapt these patches to the sources, or delete them");
    }

    #[test]
    fn the_headers_name_exactly_the_existing_scripts() {
        let root = crate::root();
        let (mutants, _) = load(&root.join("testing/mutants")).unwrap();
        let named = mutants.into_iter().filter_map(|mutant| Some(root.join(mutant.script?)));

        let entries = std::fs::read_dir(root.join("testing/mutants/scripts")).unwrap();
        let existing = entries.map(|entry| entry.unwrap().path());

        assert_eq!(BTreeSet::from_iter(named), BTreeSet::from_iter(existing));
    }

    #[test]
    fn the_mutants_of_this_repository_can_be_read() {
        let (mutants, errors) =
            load(&crate::root().join("testing/mutants")).expect("the folder is there");
        assert_eq!(errors.iter().map(|error| format!("{error:#}")).collect::<String>(), "");
        let expecting = |is: fn(&Expectation) -> bool| {
            mutants.iter().filter(|mutant| is(&mutant.expectation)).count()
        };
        assert_eq!(expecting(|what| matches!(what, Expectation::OneSeedIn(_))), 1, "one canary");
        // This prevents a gradual move of mutants from the simulator to the tests.
        let simulated = expecting(|what| matches!(what, Expectation::Caught));
        assert!(simulated > 85, "{simulated} mutants that the simulator sees");
    }
}
