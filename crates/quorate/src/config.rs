//! `quorate config`: validates configuration files without starting a member.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Subcommand;
use comfy_table::{Table, TableStyle};
use quorate_config::{Configuration, Plan, Problems, escape};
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
        /// A cluster file, in TOML or JSON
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
        let report = Report::new(&file, &plan_members(&file)?);

        let text = if json {
            format!("{}\n", escape::json(&serde_json::to_string(&report)?))
        } else {
            escape::lines(&report.text()).into_owned()
        };
        output::print(text)?;
        Ok(())
    }
}

/// Returns the plan of each member in a file, or the problems of all of them.
fn plan_members(file: &Path) -> Result<Vec<Plan>, Problems> {
    let mut plans = Vec::new();
    let mut problems = Problems::default();

    for configuration in Configuration::all_in_file(file)? {
        match configuration.plan() {
            Ok(plan) => plans.push(plan),
            Err(of_member) => problems.merge(of_member),
        }
    }

    if problems.is_empty() { Ok(plans) } else { Err(problems) }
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

impl Member {
    fn new(plan: &Plan) -> Self {
        let config = &plan.config;

        let id = config.cluster.member(&config.name).map_or(0, |member| member.id);

        Self {
            name: config.name.clone(),
            id: format!("{id:x}"),
            client_urls: plan.client_urls.clone(),
            peer_urls: plan.peer_urls.clone(),
            data_dir: config.data_dir.display().to_string(),
            warnings: plan.warnings().to_vec(),
        }
    }

    /// Returns the member's row of the table.
    fn row(&self) -> [String; 5] {
        let clients = self.client_urls.join(",");
        let peers = self.peer_urls.join(",");
        [self.name.clone(), self.id.clone(), clients, peers, self.data_dir.clone()]
    }
}

impl Report {
    /// Builds the report. `plans` must not be empty.
    fn new(file: &Path, plans: &[Plan]) -> Self {
        let first = &plans[0].config;
        let timing = first.node.timing;

        Self {
            file: file.display().to_string(),
            cluster_id: format!("{:x}", first.cluster.id),
            members: plans.iter().map(Member::new).collect(),
            heartbeat_interval_ms: timing.heartbeat_interval.as_millis(),
            election_timeout_ms: [
                timing.election_timeout.as_millis(),
                timing.election_timeout_max.as_millis(),
            ],
            lease_duration_ms: first.node.lease.map(|lease| lease.duration.as_millis()),
            client_timeout_ms: first.member.request_timeout.as_millis(),
        }
    }

    fn text(&self) -> String {
        let mut members = table(&self.members);
        for member in &self.members {
            for warning in &member.warnings {
                members += &format!("  warning: {}: {warning}\n", member.name);
            }
        }

        let [election_min, election_max] = self.election_timeout_ms;
        let lease = match self.lease_duration_ms {
            Some(millis) => format!("{millis} ms"),
            None => "off".to_owned(),
        };
        let timers = format!(
            "heartbeat {} ms, election timeout {election_min} to {election_max} ms, lease {lease}, \
             client timeout {} ms",
            self.heartbeat_interval_ms, self.client_timeout_ms
        );

        format!("{}: OK\n\n{members}\n  {timers}\n", self.file)
    }
}

/// Formats the members in columns that follow the width of their text on a terminal.
fn table(members: &[Member]) -> String {
    let mut table = Table::new();
    table.load_style(TableStyle::new());
    table.set_header(["member", "id", "clients", "peers", "data"]);
    table.add_rows(members.iter().map(Member::row));

    for column in table.column_iter_mut() {
        column.set_padding((2, 0));
    }

    table.trim_fmt() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_characters_occupy_two_columns() {
        let member = Member {
            name: "東京の一号".to_owned(),
            id: "1f".to_owned(),
            client_urls: vec!["a".to_owned()],
            peer_urls: vec!["b".to_owned()],
            data_dir: "c".to_owned(),
            warnings: Vec::new(),
        };

        let heading = "  member      id  clients  peers  data";
        let row = "  東京の一号  1f  a        b      c";
        assert_eq!(table(&[member]), format!("{heading}\n{row}\n"));
    }
}
