//! `quorate certs`, the replacement of certificates in a running cluster, and the certificates of
//! other tools.

mod chains;
mod commands;
mod guide;
mod openssl;
mod rotation;

use std::path::Path;

use quorate_harness::process::{Outcome, quorate, run_command};

fn try_certs(directory: &Path, line: &str) -> Outcome {
    run_command(quorate(&["certs", "--dir"]).arg(directory).args(line.split(' ')))
}

/// Runs `quorate certs`, which must succeed, and returns its output.
fn certs(directory: &Path, line: &str) -> String {
    let outcome = try_certs(directory, line);
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}
