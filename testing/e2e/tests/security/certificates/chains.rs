//! Compares our verifier with Go's on the chains of `chains.go`.
//!
//! We must refuse every chain that Go refuses. We must accept every other chain, unless the
//! generator marks it as exotic. `QUORATE_CHAINS` and `QUORATE_DIFF_SEED` select random chains.

use std::collections::BTreeMap;
use std::env;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_harness::programs::require_success;
use quorate_tls::{Certificate, Error, Remote};

const GENERATOR: &str = "tests/security/certificates/chains.go";

/// The time at which the generator verifies its chains.
const NOW: Duration = Duration::from_secs(1_800_000_000);

fn decode(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Returns the common name of a valid chain.
fn verify(remote: Remote, host: &str, roots: &str, chain: &str) -> Result<String, Error> {
    let parse = |hex| Certificate::parse(&decode(hex));
    let roots: Vec<_> = roots.split(',').map(parse).collect::<Result<_, _>>()?;
    let chain = chain.split(',').map(|hex| parse(hex).map(Arc::new));
    let chain: Vec<_> = chain.collect::<Result<_, _>>()?;
    remote.verify(&chain, &roots, SystemTime::UNIX_EPOCH + NOW)?;
    if !host.is_empty() && !chain[0].is_valid_for(host) {
        return Err(Error::Invalid("the host does not match".into()));
    }
    Ok(chain[0].common_name().unwrap_or_default().to_owned())
}

/// The number of chains with each outcome.
#[derive(Debug, Default)]
struct Totals {
    accepted_by_both: usize,
    refused_by_both: usize,
    refused_only_by_us: usize,
}

/// Compares the verdicts on the chains that the generator prints for these arguments.
fn compare_with_go(arguments: &[&str]) {
    let need = "Go 1.27 or later; install it from go.dev";
    let version = require_success(Command::new("go").args(["env", "GOVERSION"]), need);
    assert!(version.as_str() >= "go1.27", "this test needs {need}\nfound: {version}");

    // These flags share the build cache with `compat/run`.
    let mut go = Command::new("go");
    go.args(["run", "-gcflags=all=-dwarf=false", GENERATOR]).args(arguments);
    let mut go = go.env("CGO_ENABLED", "0").stdout(Stdio::piped()).spawn().unwrap();

    let mut themes = BTreeMap::<_, Totals>::new();
    let mut differences = Vec::new();
    for line in BufReader::new(go.stdout.take().unwrap()).lines().map(Result::unwrap) {
        let fields: Vec<_> = line.split('\t').collect();
        let [theme, verdict, is_server, host, name, roots, chain] = fields.try_into().unwrap();
        let remote = if is_server == "true" { Remote::Server } else { Remote::Client };

        let totals = themes.entry(theme.to_owned()).or_default();
        match (verdict, verify(remote, host, roots, chain)) {
            ("valid" | "exotic", Ok(own)) if own.as_bytes() == decode(name) => {
                totals.accepted_by_both += 1;
            }
            ("exotic", Err(_)) => totals.refused_only_by_us += 1,
            (_, Err(_)) if verdict != "valid" => totals.refused_by_both += 1,
            (_, own) => differences.push(format!("ours: {own:?}; Go's: {line}")),
        }
    }
    assert!(go.wait().unwrap().success());

    for (theme, totals) in &themes {
        eprintln!("{theme}: {totals:?}");
    }
    let examples = differences[..differences.len().min(5)].join("\n");
    assert!(differences.is_empty(), "{arguments:?}: {} differences\n{examples}", differences.len());

    let has_both = |totals: &Totals| totals.accepted_by_both > 0 && totals.refused_by_both > 0;
    assert!(!themes.is_empty() && themes.values().all(has_both), "a theme has only one verdict");
}

#[test]
#[ignore = "needs Go"]
fn generated_chains_have_the_verdicts_of_go() {
    let seed = env::var("QUORATE_DIFF_SEED").unwrap_or("1".into());
    let count = env::var("QUORATE_CHAINS").unwrap_or("3000".into());
    compare_with_go(&["generate", &seed, &count]);
}

#[test]
#[ignore = "needs Go and PKITS"]
fn the_chains_of_pkits_have_the_verdicts_of_go() {
    let need = "this test needs NIST's PKITS; run 'source .ci/tools && fetch_pkits'";
    let folder = env::var("QUORATE_TEST_PKITS").expect(need);
    compare_with_go(&["pkits", &folder]);
}
