//! `locks`: lists the locks and the elections.

use std::ffi::OsString;

use clap::Args;
use quorate_client::internal::{Claim, LockStatus, LocksResponse};
use serde::Serialize;

use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{Report, Style, Table, cell, text};
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate locks
  quorate locks jobs/           only the names that begin with jobs/
  quorate lease revoke LEASE    take a lock from its holder

In a pipe, a line has the holder's lease, its fencing token, the number of waiters and the name.";

/// List the locks and elections with their holders
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Locks {
    /// List only the names with this prefix [default: all locks]
    prefix: Option<OsString>,
}

impl Locks {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let prefix = argument::bytes(self.prefix.unwrap_or_default());
        let found = session.client.locks(prefix).await?;
        if found.more {
            note("There are more locks; use a longer prefix.");
        }

        session.print(&found)
    }
}

/// Returns the table row of a lock.
fn cells(LockStatus { name, claims, waiters }: &LockStatus, style: Style) -> [String; 5] {
    // The first claim is the holder's.
    let Claim { lease, token, value } = claims.first().cloned().unwrap_or_default();
    let lease = format!("{lease:016x}");

    [cell(name, style), lease, token.to_string(), waiters.to_string(), cell(&value, style)]
}

fn lock_json(LockStatus { name, claims, waiters }: &LockStatus) -> Object {
    let claims: Vec<_> = claims.iter().map(claim_json).collect();
    Object::new().bytes("name", name).field("claims", claims).field("waiters", waiters)
}

fn claim_json(Claim { lease, token, value }: &Claim) -> Object {
    Object::new().field("lease", lease).field("token", token).bytes("value", value)
}

impl Report for LocksResponse {
    const IS_TABLE_ON_TERMINAL: bool = true;

    fn simple(&self, style: Style, out: &mut Vec<u8>) {
        for lock in &self.locks {
            let [name, lease, token, waiters, _] = cells(lock, style);
            text(out, format!("{lease} {token} {waiters} {name}"));
        }
    }

    fn json(&self, _: Style) -> impl Serialize {
        self.locks.iter().map(lock_json).collect::<Vec<_>>()
    }

    fn table(&self, style: Style) -> Option<Table> {
        let rows = self.locks.iter().map(|lock| cells(lock, style));
        Some(Table::new(["NAME", "HOLDER'S LEASE", "TOKEN", "WAITERS", "VALUE"], rows))
    }
}
