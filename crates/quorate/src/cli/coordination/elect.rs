//! `elect`: campaigns in an election, or prints its leaders.

use std::env;
use std::ffi::{OsStr, OsString};

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_client::message::KeyValue;
use quorate_client::{Election, Lock};

use super::{Holder, hold, lost, pair_of};
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::session::Session;
use crate::cli::signals::Signals;

const EXAMPLES: &str = "\
Examples:
  quorate elect scheduler host1       once elected, print the key and value; lead until Ctrl-C
  quorate elect scheduler --listen    print the key and value of each leader

With -w json, create_revision is the leader's fencing token.

Exit status of a candidate: 0 after a signal, 125 if the leadership was lost, 1 for other errors.";

/// Campaign in an election, or print its leaders
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Elect {
    /// The name of the election, which uses the keys below NAME/
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,

    /// The value to publish as the leader, such as an address
    #[arg(required_unless_present = "listen", allow_negative_numbers = true)]
    value: Option<OsString>,

    /// Print the leaders instead of campaigning
    #[arg(short, long, conflicts_with_all = ["value", "ttl"])]
    listen: bool,

    /// Time after which an unreachable leader is replaced, in seconds or with a unit
    #[arg(long, value_parser = argument::parse_ttl, default_value_t = Lock::TTL_DEFAULT)]
    ttl: i64,
}

impl Elect {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut election = Election::new(&session.client, self.name).ttl(self.ttl);
        if session.is_etcdctl {
            election = election.accept_any_key();
        }

        if let Some(value) = self.value {
            warn_of_program(session, &value);
            return campaign(session, &election, argument::bytes(value)).await;
        }

        let mut observer = election.observe().await?;
        loop {
            if let Some(leader) = observer.next().await? {
                session.printer.print_or_exit(&Holder::Leader(leader))?;
            }
        }
    }
}

/// Warns of a value that is written like the command of `lock`: after a `--` that it does not need.
fn warn_of_program(session: &Session, value: &OsStr) {
    let follows_escape = Vec::from_iter(env::args_os()).ends_with(&["--".into(), value.into()]);

    if follows_escape && !value.as_encoded_bytes().starts_with(b"-") {
        session.warn(
            "the word after -- is published as the leader's value; to run it as a program, use \
             'quorate lock NAME -- PROGRAM'",
        );
    }
}

/// Waits for the leadership, and keeps it until a signal arrives. Fails if it is lost before.
async fn campaign(session: &Session, election: &Election, value: Bytes) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let stop = async {
        signals.next().await;
    };
    let Some(leadership) = election.campaign_until(value.clone(), stop).await? else {
        return Ok(());
    };

    let leader = KeyValue { value, ..pair_of(leadership.guard()) };
    session.print(&Holder::Leader(leader))?;
    hold(leadership.guard(), &mut signals).await.map_err(|loss| lost("leadership", loss))?;

    leadership.resign().await?;
    Ok(())
}
