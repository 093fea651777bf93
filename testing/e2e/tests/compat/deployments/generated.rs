//! Generated YAML files. Each that starts etcd must start quorate, unless it asks for discovery or
//! for a protection that the member would lack.

use std::fs;
use std::process::Command;

use quorate_harness::process::{Process, run_command};
use quorate_harness::programs::require_etcd;

use super::{READY, Site, test_with_both};

const CLIENT_SECTION: &str = "client-transport-security";
const PEER_SECTION: &str = "peer-transport-security";

/// The paths of the sections, beginning with the top level. etcd does not know the last one.
const SECTIONS: [&str; 9] = [
    "",
    CLIENT_SECTION,
    PEER_SECTION,
    "socket-options",
    "discovery-config",
    "discovery-config.client",
    "discovery-config.client.secure",
    "discovery-config.client.auth",
    "other",
];

/// The settings of every file, which select free ports.
const BASE: &str = "\
name: default
data-dir: data
listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379
listen-peer-urls: http://localhost:2380
initial-advertise-peer-urls: http://localhost:2380
initial-cluster: default=http://localhost:2380
";

/// The values of the flags whose defaults in the help are missing, or have another form in a file.
const VALUES: [(&str, &str); 22] = [
    ("auto-compaction-retention", "'1'"),
    ("max-concurrent-streams", "100"),
    ("cipher-suites", "[TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]"),
    ("log-outputs", "[stderr]"),
    ("tls-max-version", "TLS1.3"),
    ("feature-gates", "AllAlpha=false"),
    ("listen-client-http-urls", "http://localhost:80"),
    ("listen-metrics-urls", "http://localhost:81"),
    ("memory-mlock", "false"),
    ("enable-grpc-gateway", "true"),
    ("backend-batch-interval", MINUTE),
    ("compaction-sleep-interval", MINUTE),
    ("downgrade-check-time", MINUTE),
    ("bootstrap-defrag-threshold-megabytes", "100"),
    ("snapshot-catchup-entries", "100"),
    // These would need a file of the log, a collector of traces, data, or certificates.
    ("enable-log-rotation", "false"),
    ("enable-distributed-tracing", "false"),
    ("force-new-cluster", "false"),
    ("peer-cert-file", "''"),
    ("peer-key-file", "''"),
    ("peer-client-cert-file", "''"),
    ("peer-client-key-file", "''"),
];

const MINUTE: &str = "60000000000";

/// Returns each flag in the help of etcd as a line of YAML, with a valid value.
fn lines_of_flags() -> Vec<String> {
    let help = run_command(Command::new(require_etcd()).arg("--help")).stdout;
    let usages = help.lines().filter_map(|line| line.strip_prefix("  --"));

    let to_line = |usage: &str| {
        let (name, default) = usage.split_once(' ').unwrap_or((usage, ""));
        let default = default.trim().trim_matches('\'');
        let has_unit = default.starts_with(char::is_numeric) && default.ends_with(['s', 'm', 'h']);

        let value = match VALUES.iter().find(|(listed, _)| *listed == name) {
            Some((_, value)) => (*value).to_owned(),
            None if default.contains("://") => "x".to_owned(),
            None if matches!(default, "true" | "false") => "true".to_owned(),
            None if default.is_empty() || name == "data-dir" => "x".to_owned(),
            None if has_unit => MINUTE.to_owned(),
            None if default.parse::<u64>().is_ok() => default.to_owned(),
            None => format!("'{default}'"),
        };
        format!("{name}: {value}")
    };
    usages.map(to_line).collect()
}

fn name_of(line: &str) -> &str {
    line.split_once(':').unwrap().0
}

/// Returns the reason for which quorate refuses a key, if it does.
fn refusal_of(section: &str, name: &str) -> Option<&'static str> {
    match (section, name) {
        ("", "discovery" | "discovery-srv" | "discovery-token" | "discovery-endpoints") => {
            Some("discovery is not supported")
        }
        (PEER_SECTION, "client-crl-file" | "client-cert-allowed-hostname") => {
            Some("unknown TLS setting")
        }
        _ => None,
    }
}

/// Returns whether a key would contradict the others of its file, or would need a certificate.
fn is_omitted(section: &str, name: &str) -> bool {
    match section {
        "" => BASE.lines().any(|line| name_of(line) == name),
        PEER_SECTION => {
            matches!(name, "cert-file" | "key-file" | "client-cert-file" | "client-key-file")
        }
        _ => false,
    }
}

/// Returns the text of a section with these lines.
fn nest(section: &str, lines: &[&String]) -> String {
    let mut text = String::new();
    let mut indentation = String::new();
    for name in section.split_terminator('.') {
        text.extend([indentation.as_str(), name, ":\n"]);
        indentation += "  ";
    }

    for line in lines {
        text.extend([indentation.as_str(), line.as_str(), "\n"]);
    }
    text
}

/// Writes a file with `text` after [`BASE`], and returns the command that starts from it.
fn command(site: &Site, host: &str, text: &str) -> Command {
    let text = site.localize(host, &format!("{BASE}{text}"));
    fs::write(site.home(host).join("etcd.yml"), text).unwrap();
    site.command(host, "etcd --config-file etcd.yml", &[])
}

fn assert_starts(site: &Site, host: &str, text: &str) {
    let member = Process::spawn(&mut command(site, host, text));
    member.stderr.wait_for(READY);
    assert!(site.home(host).join("data/member").exists(), "{text}");
}

#[test]
#[ignore = "needs etcd"]
fn the_name_of_each_flag_in_each_section_starts_quorate_if_it_starts_etcd() {
    let lines = lines_of_flags();
    assert!(100 < lines.len(), "{lines:?}");

    for section in SECTIONS {
        let mut accepted = Vec::new();
        for line in lines.iter().filter(|line| !is_omitted(section, name_of(line))) {
            let Some(reason) = refusal_of(section, name_of(line)) else {
                accepted.push(line);
                continue;
            };

            let site = Site::quorate();
            let outcome = run_command(&mut command(&site, "host", &nest(section, &[line])));
            assert!(outcome.stderr.contains(reason), "{section} {line}: {outcome:?}");
        }

        // One file has all other names, so that a section needs only one start of each program.
        for site in [Site::etcd(), Site::quorate()] {
            assert_starts(&site, "host", &nest(section, &accepted));
        }
    }
}

test_with_both!(unusual_keys_and_values_are_accepted);
fn unusual_keys_and_values_are_accepted(site: Site) {
    let text = "\
initial-cluster-state: existing
initial-cluster-state: new
<<: [{max-txn-ops: 1_000}, {max-txn-ops: many}]
1: a
Data-Dir: other
enable-v2: {a: b}
log-level: FATAL
log-level: INFO
log-outputs: [etcd.log, stderr]
enable-log-rotation: true
auto-compaction-mode: revision
auto-compaction-retention: 5m
watch-progress-notify-interval: 172_800_000_000_000
warning-unary-request-duration: -1
auth-token-ttl: 9999999999
self-signed-cert-validity: 0
host-whitelist: localhost:2379
client-transport-security: {auto-tls: yes, skip-client-san-verification: true}
auto-tls: false
discovery-config: {client: {dial-timeout: 1, secure: {cert: a}}}
---
[the second document is never read
";
    assert_starts(&site, "host", text);
}
