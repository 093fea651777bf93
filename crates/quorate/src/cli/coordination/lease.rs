//! `lease`: grants, renews, inspects and revokes leases.

use clap::{Args, Subcommand};
use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::message::{LeaseGrantResponse, LeaseStatus, LeaseTimeToLiveResponse};
use quorate_client::{Error, LeaseOptions, Loss};

use crate::cli::argument::{parse_lease_id, parse_ttl};
use crate::cli::failure::Failure;
use crate::cli::output::json::{self, List, Object, base64};
use crate::cli::output::{Format, Outcome, Printer, Style, Table, cell};
use crate::cli::session::Session;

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

const UNKNOWN_ID_ADVICE: &str = "if it should exist, compare the id with 'quorate lease list'";

/// The number of leases that `lease list` inspects at a time.
const REQUESTS_MAX: usize = 32;

/// Grant, renew and revoke leases, which make keys expire
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES, mut_subcommands = |command| command.after_help(EXAMPLES))]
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
    #[arg(value_parser = parse_lease_id)]
    id: i64,
}

impl Lease {
    // Scripts for etcdctl parse these lines, so they have the same format.
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let style = session.printer.style;

        match self {
            Self::Grant { ttl } => {
                let LeaseGrantResponse { id, ttl, .. } =
                    client.lease_grant(ttl, LeaseOptions::new()).await?;
                let change = format!("granted with TTL({ttl}s)");
                session.print(&change_outcome(id, &change, style).field("TTL", ttl))
            }
            Self::Revoke(Target { id }) => {
                client.lease_revoke(id).await?;
                session.print(&change_outcome(id, "revoked", style))
            }
            Self::KeepAlive { once, target } => keep_alive(session, target.id, once).await,
            Self::Ttl { keys, target } => {
                let lease = client.lease_time_to_live(target.id, keys).await?;
                // etcd reports an id that never existed as expired, and with success.
                if lease.ttl < 0 {
                    session.warn(&format!("no lease has this id; {UNKNOWN_ID_ADVICE}"));
                }
                session.print(&ttl_outcome(&lease, keys, style))
            }
            Self::List => list(session).await,
        }
    }
}

/// Renews a lease until it is lost, and prints a line for each renewal. If `once` is true, it
/// returns after the first one.
async fn keep_alive(session: &Session, id: i64, once: bool) -> Result<(), Failure> {
    let lease = match session.client.keep_alive(id).await {
        Ok(lease) => lease,
        Err(error @ Error::Lost(Loss::LeaseEnded)) => {
            return Err(Failure::from(error).with_advice(UNKNOWN_ID_ADVICE));
        }
        Err(error) => return Err(error.into()),
    };

    let ttl = lease.ttl().as_secs();
    let change = format!("keepalived with TTL({ttl})");
    let outcome = change_outcome(id, &change, session.printer.style).field("TTL", ttl);

    loop {
        session.print(&outcome)?;
        if once {
            return Ok(());
        }

        lease.renewed().await.map_err(Error::Lost)?;
    }
}

/// Prints all leases. Only a table has their details, which need one request for each lease.
async fn list(session: &Session) -> Result<(), Failure> {
    let leases = session.client.lease_list().await?.leases;
    if session.printer.shows_table() {
        return print_table(session, &leases).await;
    }

    let mut lines = vec![format!("found {} leases", leases.len())];
    lines.extend(leases.iter().map(|lease| format_id(lease.id)));

    let ids = leases.iter().map(|lease| json::id(lease.id.cast_unsigned(), session.printer.style));
    let objects = ids.map(|id| Object::new().field("id", id));
    session.print(&Outcome::new(None, lines).field("leases", List(objects)))
}

/// Reads the times and the keys of these leases, and prints them as a table.
async fn print_table(session: &Session, leases: &[LeaseStatus]) -> Result<(), Failure> {
    let requests = leases.iter().map(|lease| session.client.lease_time_to_live(lease.id, true));
    let details = stream::iter(requests).buffered(REQUESTS_MAX);
    let rows: Vec<_> = details.map_ok(|lease| row(&lease)).try_collect().await?;
    let table = Table::new(["ID", "TTL", "REMAINING", "KEYS"], rows);

    // The default format of an `Outcome` is plain lines, even on a terminal.
    let printer = Printer { format: Some(Format::Table), style: session.printer.style };
    printer.print(&Outcome::new(None, []).with_table(table))
}

/// Returns the cells of a lease in the table of `lease list`.
fn row(lease: &LeaseTimeToLiveResponse) -> [String; 4] {
    let keys = match &lease.keys[..] {
        [] => "-".to_owned(),
        [key] => cell(key, Style::Plain),
        [key, others @ ..] => format!("{} and {} more", cell(key, Style::Plain), others.len()),
    };

    // A lease that has ended since it was listed reports a negative time.
    let ttl = format!("{}s", lease.granted_ttl.max(0));
    let remaining = format!("{}s", lease.ttl.max(0));
    [format_id(lease.id), ttl, remaining, keys]
}

/// Returns the result of a grant, a renewal or a revocation, which `change` describes.
fn change_outcome(id: i64, change: &str, style: Style) -> Outcome {
    Outcome::new(None, [format!("lease {} {change}", format_id(id))])
        .field("ID", json::id(id.cast_unsigned(), style))
}

/// Returns the result of `lease ttl`.
fn ttl_outcome(lease: &LeaseTimeToLiveResponse, shows_keys: bool, style: Style) -> Outcome {
    let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = lease;

    let times = format!("granted with TTL({granted_ttl}s), remaining({ttl}s)");
    let state = if *ttl < 0 {
        "already expired".to_owned()
    } else if shows_keys {
        let names: Vec<_> = keys.iter().map(|key| cell(key, style)).collect();
        format!("{times}, attached keys([{}])", names.join(" "))
    } else {
        times
    };

    let encoded_keys = List(keys.iter().map(|key| base64(key)));
    Outcome::new(None, [format!("lease {} {state}", format_id(*id))])
        .field("granted-ttl", granted_ttl)
        .field("id", json::id(id.cast_unsigned(), style))
        .field("keys", encoded_keys)
        .field("ttl", ttl)
}

pub(super) fn format_id(id: i64) -> String {
    format!("{id:016x}")
}
