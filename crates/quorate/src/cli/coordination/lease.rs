//! `lease`: grants, renews, inspects and revokes leases.

use clap::{Args, Subcommand};
use quorate::duration;
use quorate_client::message::LeaseTimeToLiveResponse;
use serde_json::{Value, json};

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::json::{Id, base64};
use crate::cli::output::{Report, Style, Table, cell, line};

const EXAMPLES: &str = "\
Examples:
  quorate lease grant 60                         prints the id, such as 694d77aa9e38260f
  quorate put web1 up --lease 694d77aa9e38260f   the key is deleted when the lease ends
  quorate lease keep-alive 694d77aa9e38260f      renew the lease until Ctrl-C
  quorate lease ttl 694d77aa9e38260f --keys
  quorate lease list
  quorate lease revoke 694d77aa9e38260f

Ids are hexadecimal. In JSON they are numbers, unless --hex is set.
keep-alive exits with status 1 once the lease has ended or may have expired.";

/// Grant, renew and revoke leases, which make keys expire
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Lease {
    #[command(subcommand)]
    command: LeaseCommand,

    #[command(flatten)]
    options: ClientOptions,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// Create a lease
    #[command(after_help = EXAMPLES)]
    Grant {
        /// The time to live, in seconds or with a unit, such as 60 or 5m
        #[arg(value_parser = parse_ttl)]
        ttl: i64,
        #[command(flatten)]
        options: ClientOptions,
    },
    /// End a lease and delete its keys
    #[command(after_help = EXAMPLES)]
    Revoke(Target),
    /// Renew a lease until the command is interrupted
    #[command(after_help = EXAMPLES)]
    KeepAlive {
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Print the remaining time of a lease
    #[command(after_help = EXAMPLES, visible_alias = "timetolive")]
    Ttl {
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        target: Target,
    },
    /// List all leases
    #[command(after_help = EXAMPLES)]
    List {
        #[command(flatten)]
        options: ClientOptions,
    },
}

#[derive(Args, Debug)]
struct Target {
    /// The id of the lease, in hexadecimal
    #[arg(value_parser = parse_id)]
    id: i64,

    #[command(flatten)]
    options: ClientOptions,
}

impl Lease {
    /// Merges the options before and after the subcommand name.
    pub(in crate::cli) fn options(&self) -> ClientOptions {
        let inner = match &self.command {
            LeaseCommand::Grant { options, .. } | LeaseCommand::List { options } => options,
            LeaseCommand::Revoke(target)
            | LeaseCommand::KeepAlive { target, .. }
            | LeaseCommand::Ttl { target, .. } => &target.options,
        };
        inner.clone().or(self.options.clone())
    }

    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let outcome = match self.command {
            LeaseCommand::Grant { ttl, .. } => {
                let granted = client.lease_grant(ttl).await?;
                Outcome::Granted { id: granted.id, ttl: granted.ttl }
            }
            LeaseCommand::Revoke(Target { id, .. }) => {
                client.lease_revoke(id).await?;
                Outcome::Revoked { id }
            }
            LeaseCommand::KeepAlive { once, target } => {
                let lease = client.keep_alive(target.id).await?;
                let renewed = Outcome::Renewed { id: target.id, ttl: lease.ttl().as_secs() };
                loop {
                    session.print(&renewed)?;
                    if once {
                        return Ok(());
                    }
                    lease.renewed().await.map_err(quorate_client::Error::Lost)?;
                }
            }
            LeaseCommand::Ttl { keys, target } => {
                Outcome::Found { lease: client.lease_time_to_live(target.id, keys).await?, keys }
            }
            LeaseCommand::List { .. } => {
                let leases = client.lease_list().await?.leases;
                Outcome::Listed(leases.iter().map(|lease| lease.id).collect())
            }
        };
        session.print(&outcome)
    }
}

/// Parses a hexadecimal lease id.
pub(in crate::cli) fn parse_id(text: &str) -> Result<i64, String> {
    let form = "a lease id has up to 16 hexadecimal digits; see 'quorate lease list'";
    u64::from_str_radix(text, 16).map(u64::cast_signed).map_err(|_| form.to_owned())
}

pub(super) fn format_id(id: i64) -> String {
    format!("{id:016x}")
}

/// Parses a time to live into seconds. As in etcdctl, a plain number means seconds.
pub(in crate::cli) fn parse_ttl(text: &str) -> Result<i64, String> {
    let with_unit = || {
        let ttl = duration::parse(text).ok().filter(|ttl| ttl.subsec_nanos() == 0)?;
        i64::try_from(ttl.as_secs()).ok()
    };
    let seconds = text.parse().ok().or_else(with_unit).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| "use a positive number of whole seconds, such as 30, 30s or 5m".into())
}

/// The result of a subcommand.
enum Outcome {
    Granted { id: i64, ttl: i64 },
    Revoked { id: i64 },
    Renewed { id: i64, ttl: u64 },
    Found { lease: LeaseTimeToLiveResponse, keys: bool },
    Listed(Vec<i64>),
}

impl Report for Outcome {
    type Json = Value;

    // Scripts for etcdctl parse these lines, so they have the same format.
    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        let (id, state) = match self {
            Self::Granted { id, ttl } => (id, format!("granted with TTL({ttl}s)")),
            Self::Revoked { id } => (id, "revoked".to_owned()),
            Self::Renewed { id, ttl } => (id, format!("keepalived with TTL({ttl})")),
            Self::Found { lease, .. } if lease.ttl < 0 => (&lease.id, "already expired".to_owned()),
            Self::Found { lease, keys } => {
                let LeaseTimeToLiveResponse { id, ttl, granted_ttl, .. } = lease;
                let mut state = format!("granted with TTL({granted_ttl}s), remaining({ttl}s)");
                if *keys {
                    let keys: Vec<_> = lease.keys.iter().map(|key| cell(key, style)).collect();
                    state += &format!(", attached keys([{}])", keys.join(" "));
                }
                (id, state)
            }
            Self::Listed(ids) => {
                line(out, format!("found {} leases", ids.len()).as_bytes(), Style::Plain);
                ids.iter().for_each(|id| line(out, format_id(*id).as_bytes(), Style::Plain));
                return;
            }
        };
        line(out, format!("lease {} {state}", format_id(*id)).as_bytes(), Style::Plain);
    }

    fn json(&self, style: Style) -> Value {
        let styled = |id: &i64| Id::of(id.cast_unsigned(), style);
        match self {
            Self::Granted { id, ttl } => json!({ "ID": styled(id), "TTL": ttl }),
            Self::Revoked { id } => json!({ "ID": styled(id) }),
            Self::Renewed { id, ttl } => json!({ "ID": styled(id), "TTL": ttl }),
            Self::Found { lease, .. } => json!({
                "id": styled(&lease.id),
                "ttl": lease.ttl,
                "granted-ttl": lease.granted_ttl,
                "keys": lease.keys.iter().map(|key| base64(key)).collect::<Value>(),
            }),
            Self::Listed(ids) => {
                let leases: Value = ids.iter().map(|id| json!({ "id": styled(id) })).collect();
                json!({ "leases": leases })
            }
        }
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_a_positive_number_of_whole_seconds() {
        assert_eq!(["5000", "2m", "3000ms"].map(parse_ttl), [Ok(5000), Ok(120), Ok(3)]);
        for bad in ["", "0", "-1", "1500ms", "soon", "9223372036854776000"] {
            assert!(parse_ttl(bad).is_err(), "'{bad}' was accepted");
        }
    }
}
