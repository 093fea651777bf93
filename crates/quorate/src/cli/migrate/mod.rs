//! `migrate check`: reports what a switch from a running etcd would refuse or change.
//!
//! The check runs the code of `snapshot restore` and `serve`, so it has no rules of its own for
//! flags, certificates and files.
//!
//! **Invariant.** It only reads from etcd, and writes only temporary files. A part that it could
//! not check is a finding, so an incomplete check never succeeds.

mod data;
mod member;
mod process;

use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_server::Memory;
use serde::Serialize;

use super::failure::Failure;
use super::options::{ClientOptions, WithOptions};
use super::output::Outcome;
use Level::{Differs, Refused, Unchecked};

const EXAMPLES: &str = "\
Examples:
  On the host of a member, as root or as etcd's user:
    quorate migrate check

  With kubeadm's certificates, including that of the API server:
    cd /etc/kubernetes/pki
    quorate migrate check --cacert etcd/ca.crt --cert etcd/healthcheck-client.crt \\
      --key etcd/healthcheck-client.key --client-cert apiserver-etcd-client.crt

  For a new host with 8 GiB, with etcd's flags and an existing snapshot:
    quorate migrate check --endpoints 10.0.0.1:2379 --memory-limit 8GiB --snapshot etcd.db \\
      -w json -- --config-file etcd.conf.yml

Run the check for each member, because flags and certificates differ. It changes nothing. It
downloads one snapshot to a temporary file, which loads etcd as a backup does. If users are enabled,
that needs the role root.

Exit status: 0 if nothing would be refused, 1 if something would, 2 for a usage error, 3 if the
check found no refusal but is incomplete.";

#[derive(Debug, Subcommand)]
pub(crate) enum Migrate {
    /// Report what quorate would refuse or do differently, and the memory that the data needs
    Check(Box<WithOptions<Check>>),
}

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Check {
    /// Process of etcd, whose flags, variables and files are read [default: the only etcd]
    #[arg(long, conflicts_with = "flags")]
    pid: Option<i32>,

    /// Memory of a member, such as 8GiB [default: the limit of etcd's process, or of this one]
    #[arg(long, value_name = "SIZE", value_parser = parse_memory, env = "QUORATE_MEMORY_LIMIT")]
    memory_limit: Option<Memory>,

    /// Certificate of an application, to verify as a member would; may be repeated
    #[arg(long = "client-cert", value_name = "FILE")]
    client_cert_files: Vec<PathBuf>,

    /// Snapshot of etcd to measure, instead of downloading one
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,

    /// Directory for the temporary files; it should be on a disk
    #[arg(long, value_name = "DIR", env = "TMPDIR", default_value = "/var/tmp")]
    temp_dir: PathBuf,

    /// Flags of etcd, instead of those of a process; ETCD_… variables also apply
    #[arg(last = true, value_name = "ETCD-FLAGS")]
    flags: Vec<OsString>,
}

impl Migrate {
    pub(super) async fn run(self, before: ClientOptions) -> Result<(), Failure> {
        let Self::Check(it) = self;
        let (check, options) = (it.command, it.options.or(before));
        let (printer, mut report) = (options.printer(), Report::default());
        let etcd = report.attempt("flags", process::find(check.pid, &check.flags));
        let running = report.attempt("cluster", data::Running::read(options).await);
        if let Some(running) = &running {
            running.describe(&mut report);
        }
        let mut member = None;
        if let Some(etcd) = &etcd {
            report.fact("flags", &etcd.source);
            let checked = member::check(&check, etcd, running.as_ref(), &mut report).await;
            member = report.attempt("flags", checked);
        }
        let checked =
            data::check(&check, etcd.as_ref(), running.as_ref(), member.as_ref(), &mut report)
                .await;
        report.attempt("data", checked);
        let code = report.verdict().0;
        printer.print(&report.outcome())?;
        if code == 0 { Ok(()) } else { Err(Failure::silent(code)) }
    }
}

fn parse_memory(text: &str) -> Result<Memory, &'static str> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let scale = match unit.trim_end_matches('B') {
        "" => Some(1),
        "M" => Some(1_000_000),
        "G" => Some(1_000_000_000),
        "Mi" => Some(1 << 20),
        "Gi" => Some(1 << 30),
        _ => None,
    };
    let bytes = number.parse::<u64>().ok().zip(scale).and_then(|(it, scale)| it.checked_mul(scale));
    bytes.and_then(Memory::new).ok_or("use a whole number such as 8GiB or 600MB, at least 128MiB")
}

/// The kinds of findings, in descending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    /// The restore, the start, a connection or the writes would fail.
    Refused,
    Unchecked,
    Differs,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    area: &'static str,
    problem: String,
    remedy: String,
}

#[derive(Debug, Default)]
struct Report {
    /// The lines that precede the findings.
    facts: Vec<String>,
    /// The further fields of the JSON.
    fields: Vec<(&'static str, serde_json::Value)>,
    findings: Vec<Finding>,
}

impl Report {
    fn fact(&mut self, name: &str, text: impl Display) {
        self.facts.push(format!("{name:<10} {text}"));
    }

    /// Adds a finding. As in all errors, a semicolon separates the problem from the remedy.
    fn add(&mut self, level: Level, area: &'static str, text: impl Display) {
        let text = format!("{text:#}");
        let (problem, remedy) = text.split_once("; ").unwrap_or((
            &text,
            match level {
                Refused => "correct or remove the setting",
                Unchecked => "remove the cause, and repeat the check",
                Differs => "no change is needed, unless you rely on the setting",
            },
        ));
        self.findings.push(Finding { level, area, problem: problem.into(), remedy: remedy.into() });
    }

    /// Returns the result of a step, or records why it is missing.
    fn attempt<T>(&mut self, area: &'static str, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.add(Unchecked, area, error)).ok()
    }

    /// Returns the exit code, the result for JSON and the last line.
    fn verdict(&self) -> (u8, &'static str, &'static str) {
        match self.findings.iter().map(|finding| finding.level).min() {
            Some(Refused) => (1, "refused", "Not ready: fix each refusal, and repeat the check."),
            Some(Unchecked) => (3, "incomplete", "Incomplete: some parts were not checked."),
            Some(Differs) | None => (0, "ready", "Ready. Next steps: docs/deploying/migration.md"),
        }
    }

    fn outcome(mut self) -> Outcome {
        let (_, result, last_line) = self.verdict();
        self.findings.sort_by_key(|finding| finding.level);
        let mut lines = self.facts;
        for Finding { level, area, problem, remedy } in &self.findings {
            let level = format!("{level:?}").to_uppercase();
            lines.push(format!("\n{level:<10} {area}: {problem}\n{:<10} Remedy: {remedy}", ""));
        }
        lines.push(format!("\n{last_line}"));
        let outcome = Outcome::new(None, lines).field("result", result);
        let add = |outcome: Outcome, (name, value)| outcome.field(name, value);
        self.fields.into_iter().fold(outcome, add).field("findings", self.findings)
    }
}
