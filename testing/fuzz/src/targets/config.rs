//! Configuration files, flags and variables, up to the validated plan of a member.
//!
//! The first byte selects the source. No input selects a file to read: the target replaces the data
//! directory, and skips flags and variables that name a configuration file. The data directory is
//! not empty, so no host name is resolved.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use anyhow::{Result, bail};
use quorate_backup::initial_cluster::check_url;
use quorate_config::{Configuration, Environment, Invocation, Plan};

use super::{tagged, with_directory};

const CLUSTER_FILE: u8 = b'c';
const ETCD_FILE: u8 = b'y';
const FLAGS: u8 = b'f';

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(plan) = with_directory(|directory| plan(input, directory)) else {
        return false;
    };
    let timing = plan.config.node.timing;
    assert!(!timing.heartbeat_interval.is_zero(), "a timer never spins");
    assert!(timing.heartbeat_interval < timing.election_timeout, "a leader can stay in office");
    assert!(timing.election_timeout <= timing.election_timeout_max, "the range is not empty");
    let members = plan.config.cluster.members.iter().flat_map(|member| &member.peer_urls);
    for url in plan.client_urls.iter().chain(&plan.peer_urls).chain(members) {
        check_url(url).expect("every URL has been validated");
    }
    true
}

fn plan(input: &[u8], directory: &Path) -> Result<Plan> {
    let [source, text @ ..] = input else { bail!("the input is empty") };
    let file = directory.join("file");
    fs::write(&file, text)?;
    let files = quorate_backup::data_dir::files(directory);
    fs::create_dir_all(&files)?;
    fs::write(files.join(quorate_log::IDENTITY_FILE), "")?;

    let may_name_file = String::from_utf8_lossy(text).to_ascii_lowercase().contains("config");
    let words: Vec<OsString> = match *source {
        CLUSTER_FILE => vec!["serve".into(), "--member=0".into(), "--config".into(), file.into()],
        ETCD_FILE => vec!["--config-file".into(), file.into()],
        FLAGS if !may_name_file => {
            let lines = text.split(|byte| *byte == b'\n');
            lines.map(|line| OsString::from_vec(line.to_vec())).collect()
        }
        _ => bail!("the input is skipped"),
    };

    let mut configuration = read(words)?;
    configuration.flags.settings.data_dir = Some(directory.to_owned());
    Ok(configuration.plan()?)
}

/// Reads the sources of a member. A word that begins with `ETCD_` is a variable.
fn read(words: Vec<OsString>) -> Result<Configuration> {
    let mut arguments = vec![OsString::from("etcd")];
    let mut environment = Environment::new();

    for word in words {
        if !word.as_encoded_bytes().starts_with(b"ETCD_") {
            arguments.push(word);
        } else if let Some((name, value)) = word.to_str().and_then(|word| word.split_once('=')) {
            environment.insert(name.into(), value.into());
        }
    }

    let Invocation::Member(line) = Invocation::of(arguments)? else {
        bail!("no member is started");
    };
    Ok(Configuration::read(line, &environment)?)
}

const EXAMPLES: [(&str, &str); 20] = [
    ("name", "'n1'"),
    ("listen-client-urls", "'http://127.0.0.1:2379,http://[::1]:2379'"),
    ("listen-metrics-urls", "'http://localhost:2381'"),
    ("initial-cluster", "'default=http://127.0.0.1:2380,n2=http://localhost:2'"),
    ("initial-cluster-state", "'existing'"),
    ("force-new-cluster", "true"),
    ("heartbeat-interval", "9"),
    ("election-timeout", "2000"),
    ("max-request-bytes", "100000"),
    ("quota-backend-bytes", "9"),
    ("auto-compaction-mode", "'periodic'"),
    ("auto-compaction-retention", "'1.5h3m'"),
    ("watch-progress-notify-interval", "5000000"),
    ("warning-unary-request-duration", "1"),
    ("cors", "'http://localhost:1'"),
    ("host-whitelist", "'localhost'"),
    ("tls-min-version", "'TLS1.3'"),
    ("auth-token", "'simple'"),
    ("auth-token-ttl", "9"),
    ("bcrypt-cost", "4"),
];

const CLUSTER: &str = "token = 't'
[[member]]
name = 'n1'
peer = '127.0.0.1:1'
client = '127.0.0.1:2'
[timing]
election-timeout = [1000, 2000]
lease-duration = 800
clock-drift-max = 9
client-timeout = 7000
[settings]
snapshot-log-bytes = 67108864
snapshot-trailing-bytes = 1
";

const ETCD: &str = "listen-client-urls: [https://localhost:1]
client-transport-security:
  cert-file: &file a
  key-file: *file
  trusted-ca-file: c
  client-cert-auth: yes
feature-gates: InitialCorruptCheck=true
";

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let addresses = r#"{"addresses":[{"ip":"127.0.0.1","port":1,"internal_port":2}]}"#;
    let mut seeds = vec![
        tagged(CLUSTER_FILE, CLUSTER),
        tagged(CLUSTER_FILE, addresses),
        tagged(ETCD_FILE, ETCD),
        tagged(FLAGS, "ETCD_NAME=n1\n--certs\na"),
    ];
    for (name, value) in EXAMPLES {
        seeds.push(tagged(ETCD_FILE, format!("{name}: {value}\n")));
        seeds.push(tagged(FLAGS, format!("--{name}={}", value.trim_matches('\''))));
    }
    seeds
}
