//! `quorate config`: validates configuration files without starting a member.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Subcommand;
use quorate::settings::{Plan, Settings};
use serde::Serialize;

use crate::output;

/// Validate configuration files.
#[derive(Debug, Subcommand)]
pub(crate) enum Config {
    /// Validate a file for 'quorate serve --config' and print the members that it defines
    #[command(after_help = "\
Does not start a member, bind a port or write a file. Flags and environment variables, which would
override the file, are ignored. Certificates and keys are not read.

Examples:
  quorate config check cluster.toml
  quorate config check cluster.json --json | jq '.members[].client_urls'

Exit status: 0 if the file is valid, 1 if it is not, 2 for a usage error.")]
    Check {
        /// A TOML file for one member or a cluster, or a JSON file for a cluster
        file: PathBuf,

        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

impl Config {
    /// Runs the command.
    pub(crate) fn run(self) -> Result<()> {
        let Self::Check { file, json } = self;
        let plans = Settings::all_in_file(&file)?.into_iter().map(Settings::plan);
        let report = Report::new(&file, &plans.collect::<Result<Vec<_>>>()?);
        let text = if json { serde_json::to_string(&report)? + "\n" } else { report.text() };
        output::print(text)?;
        Ok(())
    }
}

/// The result of `config check`.
#[derive(Debug, Serialize)]
struct Report {
    file: String,
    cluster_id: String,
    members: Vec<Member>,
    /// The timers are the same for all members.
    heartbeat_interval_ms: u128,
    election_timeout_ms: [u128; 2],
    lease_duration_ms: Option<u128>,
    client_timeout_ms: u128,
}

#[derive(Debug, Serialize)]
struct Member {
    name: String,
    id: String,
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
    data_dir: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Report {
    /// Builds the report. `plans` must not be empty.
    fn new(file: &Path, plans: &[Plan]) -> Self {
        let first = &plans[0].config;
        let member = |plan: &Plan| Member {
            name: plan.config.name.clone(),
            id: format!("{:x}", first.cluster.member(&plan.config.name).map_or(0, |it| it.id)),
            client_urls: plan.client_urls.clone(),
            peer_urls: plan.peer_urls.clone(),
            data_dir: plan.config.data_dir.display().to_string(),
            warnings: plan.warnings().to_vec(),
        };
        let timing = first.timing;
        Self {
            file: file.display().to_string(),
            cluster_id: format!("{:x}", first.cluster.id),
            members: plans.iter().map(member).collect(),
            heartbeat_interval_ms: timing.heartbeat_interval.as_millis(),
            election_timeout_ms: [
                timing.election_timeout.as_millis(),
                timing.election_timeout_max.as_millis(),
            ],
            lease_duration_ms: first.lease.map(|lease| lease.duration.as_millis()),
            client_timeout_ms: first.client_timeout.as_millis(),
        }
    }

    fn text(&self) -> String {
        let mut text = format!(
            "{}: OK\n\n  {:<10} {:<17} {:<28} {:<28} data\n",
            self.file, "member", "id", "clients", "peers"
        );
        for Member { name, id, client_urls, peer_urls, data_dir, warnings } in &self.members {
            let (clients, peers) = (client_urls.join(","), peer_urls.join(","));
            text += &format!("  {name:<10} {id:<17} {clients:<28} {peers:<28} {data_dir}\n");
            text.extend(warnings.iter().map(|warning| format!("    warning: {warning}\n")));
        }
        let [from, to] = self.election_timeout_ms;
        let lease = self.lease_duration_ms.map_or("off".to_owned(), |ms| format!("{ms} ms"));
        format!(
            "{text}\n  heartbeat {} ms, election timeout {from} to {to} ms, lease {lease}, client \
             timeout {} ms\n",
            self.heartbeat_interval_ms, self.client_timeout_ms
        )
    }
}
