//! Compares our verifier with Go's on the chains of `chains.go`.
//!
//! We must refuse every chain that Go refuses. We must accept every other chain, unless the
//! generator marks it as exotic. `QUORATE_CHAINS` and `QUORATE_DIFF_SEED` select the chains.

use std::collections::BTreeMap;
use std::env;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_cluster::programs::require_success;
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

#[test]
#[ignore = "needs Go"]
fn we_accept_the_same_chains_as_go() {
    let need = "Go 1.26 or later; install it from go.dev";
    let version = require_success(Command::new("go").args(["env", "GOVERSION"]), need);
    assert!(version.as_str() >= "go1.26", "this test needs {need}\nfound: {version}");

    let seed = env::var("QUORATE_DIFF_SEED").unwrap_or("1".into());
    let count = env::var("QUORATE_CHAINS").unwrap_or("3000".into());
    // These flags share the build cache with `compat/run`.
    let mut go = Command::new("go");
    go.args(["run", "-gcflags=all=-dwarf=false", GENERATOR, &seed, &count]);
    let mut go = go.env("CGO_ENABLED", "0").stdout(Stdio::piped()).spawn().unwrap();
    let (mut totals, mut differences) = (BTreeMap::<_, [usize; 3]>::new(), Vec::new());
    for line in BufReader::new(go.stdout.take().unwrap()).lines().map(Result::unwrap) {
        let fields = Vec::from_iter(line.split('\t')).try_into().unwrap();
        let [theme, verdict, is_server, host, name, roots, chain]: [&str; 7] = fields;
        let remote = if is_server == "true" { Remote::Server } else { Remote::Client };
        let [accepted, refused, stricter] = totals.entry(theme.to_owned()).or_default();
        match (verdict, verify(remote, host, roots, chain)) {
            ("valid" | "exotic", Ok(own)) if own.as_bytes() == decode(name) => *accepted += 1,
            ("exotic", Err(_)) => *stricter += 1,
            (_, Err(_)) if verdict != "valid" => *refused += 1,
            (_, own) => differences.push(format!("ours: {own:?}; Go's: {line}")),
        }
    }
    assert!(go.wait().unwrap().success());
    eprintln!("accepted by both, refused by both, and refused only by us: {totals:?}");
    let examples = differences[..differences.len().min(5)].join("\n");
    assert!(differences.is_empty(), "seed {seed}: {} differences\n{examples}", differences.len());
    let has_both = |[accepted, refused, _]: &[usize; 3]| *accepted > 0 && *refused > 0;
    assert!(!totals.is_empty() && totals.values().all(has_both), "a theme has only one verdict");
}
