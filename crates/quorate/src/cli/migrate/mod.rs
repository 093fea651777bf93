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
use quorate_config::Problem;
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

With -w json, the result is ready, refused or incomplete, and sizes are in bytes. Each finding has
a level, an area, a problem and a remedy, which may be null.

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
    /// The etcd process whose flags, variables and files are read [default: the only etcd]
    #[arg(long, conflicts_with = "flags")]
    pid: Option<i32>,

    /// Memory of a member, such as 8GiB [default: the limit of etcd's process, or of this one]
    #[arg(long, value_name = "SIZE", value_parser = Memory::parse, env = "QUORATE_MEMORY_LIMIT")]
    memory_limit: Option<Memory>,

    /// Certificate of an application, to verify as a member would; may be repeated
    #[arg(long = "client-cert", value_name = "FILE")]
    client_cert_files: Vec<PathBuf>,

    /// An existing etcd snapshot to measure, instead of downloading one
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,

    /// Directory for the temporary files; it should be on a disk
    #[arg(long, value_name = "DIR", env = "TMPDIR", default_value = "/var/tmp")]
    temp_dir: PathBuf,

    /// etcd flags to check, instead of those of a running process; ETCD_… variables also apply
    #[arg(last = true, value_name = "ETCD-FLAGS")]
    flags: Vec<OsString>,
}

impl Migrate {
    pub(super) async fn run(self, before: ClientOptions) -> Result<(), Failure> {
        let Self::Check(args) = self;
        let options = args.options.or(before);
        let printer = options.printer();

        let report = args.command.run(options).await;
        let exit_code = report.verdict().exit_code;
        printer.print(&report.into_outcome())?;

        if exit_code == 0 { Ok(()) } else { Err(Failure::silent(exit_code)) }
    }
}

impl Check {
    /// Runs all steps. A step that fails becomes a finding, and the later ones do without its
    /// result.
    async fn run(&self, options: ClientOptions) -> Report {
        let mut report = Report::default();
        let etcd = report.attempt("flags", process::find(self.pid, &self.flags));

        let running = report.attempt("cluster", data::Running::read(options).await);
        if let Some(running) = &running {
            running.describe(&mut report);
        }

        let mut member = None;
        if let Some(etcd) = &etcd {
            report.fact("flags", &etcd.source);
            let checked = member::check(self, etcd, running.as_ref(), &mut report).await;
            member = report.attempt("flags", checked);
        }

        let checked =
            data::check(self, etcd.as_ref(), running.as_ref(), member.as_ref(), &mut report).await;
        report.attempt("data", checked);

        report
    }
}

/// The kinds of findings, in descending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    /// The restore, the start, a connection or the writes would fail.
    Refused,
    /// A part of the check could not run.
    Unchecked,
    /// The switch would work, but change the behaviour.
    Differs,
}

#[derive(Debug, Serialize)]
struct Finding {
    level: Level,
    area: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    setting: Option<String>,
    problem: String,
    /// The fix, unless the problem is another crate's error, whose text may include one.
    remedy: Option<String>,
}

/// The overall result, which follows from the most severe finding.
struct Verdict {
    exit_code: u8,
    /// The value of the field `result` in the JSON.
    result: &'static str,
    last_line: &'static str,
}

/// The facts and the findings that the steps have collected.
#[derive(Debug, Default)]
struct Report {
    /// The lines that precede the findings.
    facts: Vec<String>,
    /// The further fields of the JSON.
    fields: Vec<Field>,
    findings: Vec<Finding>,
}

#[derive(Debug)]
struct Field {
    name: &'static str,
    value: serde_json::Value,
}

impl Report {
    /// Adds a line to the text output.
    fn fact(&mut self, name: &str, text: impl Display) {
        self.facts.push(format!("{name:<10} {text}"));
    }

    /// Adds a field to the JSON output.
    fn field(&mut self, name: &'static str, value: impl Into<serde_json::Value>) {
        self.fields.push(Field { name, value: value.into() });
    }

    /// Adds a finding with its remedy.
    fn add(&mut self, level: Level, area: &'static str, cause: impl Display, remedy: impl Display) {
        self.add_problem(level, area, Problem::general(cause, remedy));
    }

    /// Adds a finding for a problem, which may lack a remedy.
    fn add_problem(&mut self, level: Level, area: &'static str, problem: Problem) {
        let Problem { setting, cause, remedy, .. } = problem;
        self.findings.push(Finding { level, area, setting, problem: cause, remedy });
    }

    /// Returns the result of a step, or records why it is missing.
    fn attempt<T>(&mut self, area: &'static str, result: Result<T, Problem>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(problem) => {
                self.add_problem(Unchecked, area, problem);
                None
            }
        }
    }

    fn verdict(&self) -> Verdict {
        let most_severe = self.findings.iter().map(|finding| finding.level).min();

        match most_severe {
            Some(Refused) => Verdict {
                exit_code: 1,
                result: "refused",
                last_line: "Not ready: fix each refusal, and repeat the check.",
            },
            Some(Unchecked) => Verdict {
                exit_code: 3,
                result: "incomplete",
                last_line: "Incomplete: some parts were not checked.",
            },
            Some(Differs) | None => Verdict {
                exit_code: 0,
                result: "ready",
                last_line: "Ready. Next steps: docs/operating/from-etcd.md",
            },
        }
    }

    /// Returns the facts, then the findings with the most severe first, and then the verdict.
    fn into_outcome(mut self) -> Outcome {
        let verdict = self.verdict();
        self.findings.sort_by_key(|finding| finding.level);

        let mut lines = self.facts;
        for Finding { level, area, problem, remedy, .. } in &self.findings {
            let level = format!("{level:?}").to_uppercase();
            lines.push(format!("\n{level:<10} {area}: {problem}"));
            if let Some(remedy) = remedy {
                lines.push(format!("{:<10} Remedy: {remedy}", ""));
            }
        }
        lines.push(format!("\n{}", verdict.last_line));

        let mut outcome = Outcome::new(None, lines).field("result", verdict.result);
        for Field { name, value } in self.fields {
            outcome = outcome.field(name, value);
        }
        outcome.field("findings", self.findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_without_a_separate_remedy_gets_no_generic_one() {
        let mut report = Report::default();
        report.add_problem(Refused, "flags", Problem::from_error("it has no port; add one"));
        assert_eq!(report.findings[0].remedy, None);
    }
}
