//! The effects of `quorate certs` on its directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::{Value, json};

use super::{certs, try_certs};

fn assert_fails(directory: &Path, line: &str, text: &str) {
    let outcome = try_certs(directory, line);
    assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{line}: {outcome:?}");
}

/// Runs a command, and returns the listing of one file.
fn row(directory: &Path, line: &str, file: &str) -> Value {
    let all: Value = serde_json::from_str(&certs(directory, &format!("{line} --json"))).unwrap();
    let mut rows = all["certificates"].as_array().unwrap().iter();
    rows.find(|row| row["file"].as_str().unwrap().ends_with(file)).unwrap().clone()
}

#[test]
fn mistakes_change_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let path = &temporary.path().join("certs");
    for (line, text) in [
        ("show", "certs create"),
        ("create n1 n2=https://localhost:2380", "without a scheme"),
        ("create n1 n1", "in use"),
        ("create root", "in use"),
        ("create ca", "reserved"),
    ] {
        assert_fails(path, line, text);
        assert!(!path.exists(), "{line}");
    }
    certs(path, "create n1");
    let before = certs(path, "show --json");
    for (line, text) in [
        ("create n2", "not empty"),
        ("add-client n1", "exists"),
        ("add-member n1", "exists"),
        ("add-member n2=", "not a host"),
        ("add-client ../alice", "invalid"),
        ("renew n1 nobody", "unknown"),
        ("revoke nobody", "no certificate"),
        ("rotate-ca switch", "rotate-ca begin"),
    ] {
        assert_fails(path, line, text);
    }
    assert_eq!(certs(path, "show --json"), before);
    certs(path, "rotate-ca begin");
    assert_fails(path, "rotate-ca finish", "rotate-ca switch");
    certs(path, "rotate-ca switch");
    assert_fails(path, "rotate-ca begin", "rotate-ca finish");
    fs::rename(path.join("root"), path.join("alice")).unwrap();
    assert_fails(path, "renew", "not issued for this folder");
}

#[test]
fn a_renewal_keeps_hosts_and_skips_revoked_names() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path();
    let key = || fs::read(path.join("n1/peer.key")).unwrap();
    assert_eq!(row(path, "create n1=n1.test,::1 --days 29", "peer.crt")["state"], "expiring");
    let first_key = key();
    let renewed = row(path, "renew n1", "peer.crt");
    assert_eq!(renewed["state"], "valid");
    assert_eq!(renewed["hosts"], json!(["n1.test", "::1"]));
    assert!(key() == first_key);
    assert_eq!(row(path, "show", "client.crt")["state"], "expiring");

    certs(path, "revoke n1");
    assert_eq!(row(path, "renew", "peer.crt")["state"], "revoked");
    assert_eq!(row(path, "add-member n1", "peer.crt")["state"], "valid");
    assert!(key() != first_key);
    for file in ["ca", "ca/1/ca.key", "n1/peer.key", "n1/server.key", "root/client.key"] {
        assert_eq!(
            fs::metadata(path.join(file)).unwrap().permissions().mode() & 0o077,
            0,
            "{file}"
        );
    }
}
