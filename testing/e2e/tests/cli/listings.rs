//! `import` with the listings of keys that other commands and programs write.

use std::fs;
use std::process::Command;

use quorate_harness::clients::http::Request;
use quorate_harness::process::{Outcome, run_command};
use quorate_harness::programs::require_success;
use serde_json::json;

use crate::shell::Shell;

impl Shell {
    fn import(&self, text: &str, flags: &str) -> Outcome {
        fs::write(self.directory.path().join("file"), text).unwrap();
        run_command(&mut self.command(format!("import file {flags}").trim_end()))
    }
}

#[test]
fn the_json_of_get_is_imported_as_its_keys() {
    let shell = Shell::start();
    let pairs = r#"[{"key": "a/empty", "value": ""}, {"key": "a/port", "value": "80"},
                    {"key_base64": "YS//", "value_base64": "iQD/"}]"#;
    shell.import(pairs, "");
    shell.succeeds("put a/session 1 --ttl 1h");
    let exported = shell.succeeds("export --with-leased");

    for flag in ["--limit=2", "--keys-only", "--count-only"] {
        let listing = shell.succeeds(&format!("get a/ --prefix --json {flag}"));
        let outcome = shell.import(&listing, "--overwrite --prune a/");

        let advice = flag.trim_end_matches("=2");
        assert!(outcome.code == Some(1) && outcome.stderr.contains(advice), "{outcome:?}");
    }
    assert_eq!(shell.succeeds("export --with-leased"), exported);

    let range = Request::new("POST", "/v3/kv/range").body(r#"{"key":"AA==","range_end":"AA=="}"#);
    let gateway = range.send(shell.cluster.members[0].client_port).unwrap().json().to_string();
    for listing in [shell.succeeds("get a/ --prefix --json"), gateway] {
        shell.succeeds("del a/ --prefix");

        let outcome = shell.import(&listing, "");
        assert!(outcome.stderr.contains("has 1 key with a lease"), "{outcome:?}");
        assert_eq!(shell.succeeds("export"), exported);
    }
}

#[test]
#[ignore = "needs jq"]
fn the_advice_for_another_listing_converts_it() {
    require_success(Command::new("jq").arg("--version"), "jq; install the package jq");
    let shell = Shell::start();
    shell.succeeds("put /a/empty ");
    shell.succeeds("put /a/port 80");
    let expected = shell.succeeds("export");

    let rest = Request::new("GET", "/kv?prefix=/a/").send(shell.cluster.members[0].client_port);
    let kvs = &shell.json("get /a/ --prefix")["kvs"];
    let plain = json!([{"key": "/a/empty", "value": ""}, {"key": "/a/port", "value": "80"}]);
    let folder = json!({"dir": true, "nodes": plain});

    for (listing, flags) in [
        (rest.unwrap().json(), "--lines --strings json"),
        (kvs.clone(), ""),
        (json!({"kvs": kvs}), ""),
        (json!({"action": "get", "node": {"dir": true, "nodes": [folder]}}), ""),
        (json!([["/a/empty", ""], ["/a/port", "80"]]), ""),
        (json!([{"name": "/a/empty", "value": ""}, {"name": "/a/port", "value": "80"}]), ""),
        (
            json!([{"key": "/a/empty", "flags": 0, "value": ""},
                   {"key": "/a/port", "flags": 0, "value": "ODA="}]),
            "",
        ),
        (
            json!([{"Key": "/a/empty", "Flags": 0, "Value": null},
                   {"Key": "/a/port", "Flags": 0, "Value": "ODA="}]),
            "",
        ),
        (
            json!({"Parameters": [{"Name": "/a/empty", "Value": "", "ARN": ""},
                                  {"Name": "/a/port", "Value": "80", "ARN": ""}]}),
            "",
        ),
    ] {
        shell.succeeds("del / --prefix");
        let refused = shell.import(&listing.to_string(), "");
        assert_eq!(refused.code, Some(1), "{listing}");

        // The advice ends with the quoted filter.
        let (_, advice) = refused.stderr.split_once(" jq ").expect(&refused.stderr);
        let command =
            format!("jq {} file", String::from_iter(advice.split_inclusive('\'').take(2)));
        let mut jq = Command::new("sh");
        let converted = run_command(jq.args(["-c", &command]).current_dir(&shell.directory));

        let outcome = shell.import(&converted.stdout, flags);
        assert_eq!(shell.succeeds("export"), expected, "{command}: {converted:?}: {outcome:?}");
    }
}
