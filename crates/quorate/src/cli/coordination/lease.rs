//! `lease`: grants, renews, inspects and revokes leases.

use clap::{Args, Subcommand};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::duration;
use quorate_client::message::{LeaseGrantResponse, LeaseTimeToLiveResponse};

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::output::json::{self, Object, base64};
use crate::cli::output::{Format, Outcome, Printer, Style, Table, cell};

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

/// The number of leases that `lease list` inspects at a time.
const REQUESTS_MAX: usize = 32;

/// Grant, renew and revoke leases, which make keys expire
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = |it| it.after_help(EXAMPLES))]
pub(crate) enum Lease {
    /// Create a lease
    Grant {
        /// The time to live, in seconds or with a unit, such as 60 or 5m
        #[arg(value_parser = parse_ttl)]
        ttl: i64,
    },
    /// End a lease and delete its keys
    Revoke(Target),
    /// Renew a lease until the command is interrupted
    KeepAlive {
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Print the remaining time of a lease
    #[command(visible_alias = "timetolive")]
    Ttl {
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        target: Target,
    },
    /// List all leases
    List,
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// The id of the lease, in hexadecimal
    #[arg(value_parser = parse_id)]
    id: i64,
}

impl Lease {
    // Scripts for etcdctl parse these lines, so they have the same format.
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let (client, style) = (&session.client, session.printer.style);
        let changed = |id: i64, change: &str| {
            Outcome::new(None, [format!("lease {} {change}", format_id(id))])
                .field("ID", json::id(id.cast_unsigned(), style))
        };
        session.print(&match self {
            Self::Grant { ttl } => {
                let LeaseGrantResponse { id, ttl, .. } = client.lease_grant(ttl).await?;
                changed(id, &format!("granted with TTL({ttl}s)")).field("TTL", ttl)
            }
            Self::Revoke(Target { id }) => {
                client.lease_revoke(id).await?;
                changed(id, "revoked")
            }
            Self::KeepAlive { once, target: Target { id } } => {
                let lease = client.keep_alive(id).await?;
                let ttl = lease.ttl().as_secs();
                let renewed = changed(id, &format!("keepalived with TTL({ttl})")).field("TTL", ttl);
                loop {
                    session.print(&renewed)?;
                    if once {
                        return Ok(());
                    }
                    lease.renewed().await.map_err(quorate_client::Error::Lost)?;
                }
            }
            Self::Ttl { keys, target } => {
                found(&client.lease_time_to_live(target.id, keys).await?, keys, style)
            }
            Self::List => {
                let leases = client.lease_list().await?.leases;
                if session.printer.shows_table() {
                    let details = leases.iter().map(|it| client.lease_time_to_live(it.id, true));
                    let rows = stream::iter(details).buffered(REQUESTS_MAX).map_ok(|it| row(&it));
                    let table = Table::new(
                        ["ID", "TTL", "REMAINING", "KEYS"],
                        rows.try_collect::<Vec<_>>().await?,
                    );
                    let printer = Printer { format: Some(Format::Table), style };
                    return printer.print(&Outcome::new(None, []).with_table(table));
                }
                let mut lines = vec![format!("found {} leases", leases.len())];
                lines.extend(leases.iter().map(|lease| format_id(lease.id)));
                let ids = leases.iter().map(|lease| json::id(lease.id.cast_unsigned(), style));
                let objects = ids.map(|id| Object::new().field("id", id));
                Outcome::new(None, lines).field("leases", Vec::from_iter(objects))
            }
        })
    }
}

/// Returns the cells of a lease in the table of `lease list`.
fn row(lease: &LeaseTimeToLiveResponse) -> [String; 4] {
    let keys = match &lease.keys[..] {
        [] => "-".to_owned(),
        [key] => cell(key, Style::Plain),
        [key, others @ ..] => format!("{} and {} more", cell(key, Style::Plain), others.len()),
    };
    let [ttl, remaining] = [lease.granted_ttl, lease.ttl].map(|it| format!("{}s", it.max(0)));
    [format_id(lease.id), ttl, remaining, keys]
}

/// Returns the result of `lease ttl`.
fn found(lease: &LeaseTimeToLiveResponse, shows_keys: bool, style: Style) -> Outcome {
    let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = lease;
    let mut state = format!("granted with TTL({granted_ttl}s), remaining({ttl}s)");
    if *ttl < 0 {
        state = "already expired".to_owned();
    } else if shows_keys {
        let keys = Vec::from_iter(keys.iter().map(|key| cell(key, style)));
        state += &format!(", attached keys([{}])", keys.join(" "));
    }
    Outcome::new(None, [format!("lease {} {state}", format_id(*id))])
        .field("granted-ttl", granted_ttl)
        .field("id", json::id(id.cast_unsigned(), style))
        .field("keys", Vec::from_iter(keys.iter().map(|key| base64(key))))
        .field("ttl", ttl)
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
