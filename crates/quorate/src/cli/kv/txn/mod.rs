//! `txn`: runs a transaction that is written in etcdctl's syntax.

mod report;
mod steps;
mod syntax;

use std::ffi::OsString;

use clap::Args;
use quorate_client::internal::TxnFailure;
use quorate_client::{Condition, QueueTxn};

use self::steps::Steps;
use self::syntax::Dialect;
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::input;
use crate::cli::session::Session;
use crate::cli::txn_error::Reporter;

const EXAMPLES: &str = "\
Examples:
  quorate txn --if 'value(colour) = blue' --then 'put colour red' --else 'get colour'
  quorate txn --check --if 'create(owner) = 0' --then 'put owner me' && echo created
  printf 'mod(\"a\") > \"0\"\\n\\ndel a\\n\\nput a 1\\n' | quorate txn
  quorate txn --if-missing \"$key\" --put \"$key\" \"$result\" --ack jobs 7 --send mails done
  quorate txn --if 'value(stock) >= 1' --then 'increment stock -1' --put order/7 tea --ttl 24h

Conditions: value(KEY), version(KEY), create(KEY), mod(KEY) or lease(KEY), then =, !=, < or >,
then a value. Quote keys and values that contain spaces. A quote inside a word is ordinary text.
value(KEY) with <, >, <= or >= and an unquoted integer compares a counter, and a missing key counts
as 0. All other values are compared as bytes, and so are numbers under the name etcdctl.

Operations: put KEY VALUE [--lease ID | --ttl TTL], increment KEY [BY] [--ttl TTL],
get KEY [END | --prefix], del KEY [END --range | --prefix]. A del of the empty prefix needs --yes
inside the operation. Do not build a condition or an operation from a variable, whose quotes would
be parsed. --if-missing, --put and --send take text as it is.

If no flag names a part of the transaction, its three lists are read from standard input, as with
etcdctl. Each item is a line, and an empty line ends a list. Flags and input cannot be combined.

--put, --ack and --send take effect only if all conditions hold. If a delivery is no longer valid,
nothing changes, and the exit status is 1. Under `take --exec`, a job fails unless the last
transaction with its --ack has succeeded, even if its program exits with 0. The worker learns that
through the file in QUORATE_TXN_ERROR_FILE. If this command cannot write there, it sends nothing.

The output is SUCCESS or FAILURE, followed by the results. Without --check, both exit with 0.";

/// The exit code of `--check` for a false condition.
const CONDITION_FALSE: u8 = 3;

/// Run several operations atomically, depending on conditions
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Txn {
    /// A condition; may be repeated
    #[arg(long = "if", value_name = "CONDITION")]
    conditions: Vec<String>,

    /// Like --if 'version(KEY) = 0', but the key is not parsed; may be repeated
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    if_missing: Vec<OsString>,

    #[command(flatten)]
    success: Steps,

    /// Attach the keys of --put to this lease; the id is hexadecimal
    #[arg(long, value_name = "ID", value_parser = argument::parse_lease_id, requires = "put")]
    lease: Option<i64>,

    /// Delete the keys of all puts after this time to live, in seconds or with a unit
    #[arg(long, value_parser = argument::parse_ttl, conflicts_with = "lease")]
    ttl: Option<i64>,

    /// An operation that runs otherwise; may be repeated
    #[arg(long = "else", value_name = "OPERATION")]
    failure: Vec<String>,

    /// Also acknowledge a delivery of `take`; may be repeated
    #[arg(long, num_args = 2, value_names = ["TOPIC", "DELIVERY"])]
    ack: Vec<String>,

    /// Also send a message to a topic; may be repeated
    #[arg(long, num_args = 2, value_names = ["TOPIC", "MESSAGE"], allow_hyphen_values = true)]
    send: Vec<OsString>,

    /// Exit with status 3 if a condition does not hold
    #[arg(long)]
    check: bool,
}

impl Txn {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let has_topics = !self.ack.is_empty() || !self.send.is_empty();
        let input = if has_topics || self.has_keys() {
            None
        } else {
            Some(input::text("the transaction")?)
        };
        let txn = self.for_cluster(session, input.as_deref()).await?;

        let has_succeeded = if has_topics {
            transact(session, self.with_topics(txn)?).await?
        } else {
            let response = session.client.txn(txn).await?;
            session.print(&response)?;
            response.succeeded
        };

        if self.check && !has_succeeded {
            return Err(Failure::silent(CONDITION_FALSE));
        }
        Ok(())
    }

    /// Returns whether a flag names a condition or an operation on keys.
    fn has_keys(&self) -> bool {
        let has_conditions = !self.conditions.is_empty() || !self.if_missing.is_empty();
        has_conditions || !self.success.is_empty() || !self.failure.is_empty()
    }

    /// Returns the transaction over keys, in a form that the cluster knows if there is one.
    async fn for_cluster(
        &self,
        session: &Session,
        input: Option<&str>,
    ) -> Result<quorate_client::Txn, Failure> {
        let dialect = Dialect { is_etcdctl: session.is_etcdctl, has_counters: true, ttl: self.ttl };
        let txn = self.of_keys(input, dialect)?;

        if self.ttl.is_some() && txn == self.of_keys(input, Dialect { ttl: None, ..dialect })? {
            return Err(Failure::usage(
                "--ttl applies to puts, but no put of this transaction lacks an expiry; for a \
                 counter, use --then 'increment KEY --ttl TTL'",
            ));
        }

        let older = self.of_keys(input, Dialect { has_counters: false, ..dialect })?;
        if older == txn || session.client.has_txn_extensions().await? { Ok(txn) } else { Ok(older) }
    }

    /// Returns the conditions and the operations of the `input`, or else those of the flags.
    fn of_keys(
        &self,
        input: Option<&str>,
        dialect: Dialect,
    ) -> Result<quorate_client::Txn, Failure> {
        if let Some(input) = input {
            return of_input(input, dialect);
        }

        let condition = |text: &String| {
            syntax::condition(text, dialect)
                .map_err(|cause| Failure::usage(format!("invalid condition '{text}': {cause}")))
        };
        let conditions: Vec<_> = self.conditions.iter().map(condition).collect::<Result<_, _>>()?;
        let missing =
            self.if_missing.iter().cloned().map(argument::bytes).map(Condition::is_missing);

        let operation = |text: &str| {
            syntax::operation(text, dialect)
                .map_err(|cause| Failure::usage(format!("invalid operation '{text}': {cause}")))
        };
        let options = dialect.put_options(self.lease.unwrap_or(0));
        let success = self.success.operations(operation, &options)?;
        let failure: Vec<_> =
            self.failure.iter().map(|text| operation(text)).collect::<Result<_, _>>()?;

        let txn = quorate_client::Txn::new().when(conditions).when(missing);
        Ok(txn.and_then(success).or_else(failure))
    }

    /// Adds the values of `--ack` and `--send`, which are pairs that begin with a topic.
    fn with_topics(&self, txn: quorate_client::Txn) -> Result<QueueTxn, Failure> {
        // The author may have piped the operations in, and they would be dropped. We cannot look,
        // because the standard input of a job is its message. Both flags together forward a job.
        if !self.has_keys() && (self.ack.is_empty() || self.send.is_empty()) {
            let command = if self.send.is_empty() { "ack" } else { "send" };
            return Err(Failure::usage(format!(
                "with --{command}, the transaction is not read from standard input, so it is \
                 empty; pass all its conditions and operations as flags, or use 'quorate {command}'"
            )));
        }

        let mut txn = QueueTxn::new(txn);
        for [topic, delivery] in self.ack.as_chunks::<2>().0 {
            let number = delivery.parse::<u64>().map_err(|_| {
                Failure::usage(format!("'{delivery}' is not a number; use --ack TOPIC DELIVERY"))
            })?;
            txn = txn.ack(topic, [number]);
        }
        for [topic, message] in self.send.as_chunks::<2>().0 {
            let topic = topic.to_str().ok_or_else(|| {
                Failure::usage("the topic of --send is not UTF-8; use --send TOPIC MESSAGE")
            })?;
            txn = txn.append(topic, [argument::bytes(message.clone())]);
        }

        Ok(txn)
    }
}

/// Runs and prints a transaction with topics, and returns whether its conditions held. If it
/// should acknowledge this process's job, the worker learns the result too.
async fn transact(session: &Session, txn: QueueTxn) -> Result<bool, Failure> {
    let reporter = Reporter::for_txn();
    if let Some(reporter) = &reporter {
        reporter.announce().map_err(Failure::new)?;
    }

    let result = session.client.transact(txn).await;
    if let Some(reporter) = &reporter {
        reporter.report(TxnFailure::of(&result).as_ref());
    }

    let response = result?;
    session.print(&response)?;
    Ok(response.txn.succeeded)
}

/// Parses the transaction on standard input, as etcdctl does.
fn of_input(input: &str, dialect: Dialect) -> Result<quorate_client::Txn, Failure> {
    let txn = syntax::parse(input, dialect)?;
    if txn == quorate_client::Txn::new() {
        return Err(Failure::new("the transaction is empty; see 'quorate txn --help'"));
    }
    Ok(txn)
}
