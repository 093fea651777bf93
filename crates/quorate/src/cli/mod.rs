//! The client commands, which [`ClientCommand`] lists.
//!
//! A command sends its requests through a [`session::Session`], which also prints the result.
//! The [`output`] module renders it in one of etcdctl's three formats.
//!
//! The commands are in the folders `cluster`, `coordination`, `kv`, `migrate`, `queue`, `security`
//! and `snapshot`. None of these imports another. The other modules are the helpers that they
//! share, and import no command.
//!
//! `main` flattens [`ClientOptions`] into its arguments and [`ClientCommand`] into its subcommands,
//! and calls [`run`].

mod argument;
mod backup;
mod cluster;
mod coordination;
mod credentials;
mod diagnosis;
mod environment;
mod failure;
mod input;
mod kv;
mod migrate;
mod moment;
mod options;
mod output;
mod queue;
mod security;
mod session;
mod signals;
mod size_limit;
mod snapshot;
mod survey;
mod txn_error;

use std::process::ExitCode;
use std::sync::OnceLock;

use clap::Subcommand;
use quorate_client::Client;

pub(crate) use cluster::join::{join, peer_urls_at};
use cluster::{alarm, doctor, events, member, move_leader, probe, status, upgrade, usage};
pub(crate) use coordination::launcher::launch_if_requested;
pub(crate) use coordination::lock::with_etcdctl_syntax;
use coordination::{elect, lease, lock, locks};
use failure::Failure;
use kv::bulk::{export, import, revert};
use kv::{compact, delete, get, put};
pub(crate) use moment::Moment;
pub(crate) use options::{ClientOptions, is_etcdctl};
use options::{WithOptions, WithSubcommand};
pub(crate) use txn_error::presume_invalid as presume_invalid_txn;

/// The commands that talk to running members.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Set a key, or several keys atomically
    Put(WithOptions<put::Put>),
    /// Read a key or a range of keys
    Get(WithOptions<get::Get>),
    /// Delete a key or a range of keys
    Del(WithOptions<delete::Delete>),
    /// Add a number to a key atomically, and print the sum
    Increment(WithOptions<kv::increment::Increment>),
    /// Run several operations atomically, depending on conditions
    Txn(WithOptions<kv::txn::Txn>),
    /// Print the changes of a key or a range of keys
    Watch(WithOptions<kv::watch::Watch>),
    /// List the versions of a key, including its deletions
    History(WithOptions<kv::history::History>),
    /// Return keys to their state at an earlier revision, or in a backup
    Revert(WithOptions<revert::Revert>),
    /// Print keys and their values as readable JSON
    Export(WithOptions<export::Export>),
    /// Load the keys from a file that `export` wrote
    Import(WithOptions<import::Import>),
    /// Grant, renew and revoke leases, which make keys expire
    Lease(WithSubcommand<lease::Lease>),
    /// Hold a lock while a command runs
    Lock(WithOptions<lock::Lock>),
    /// List the locks and elections with their holders
    Locks(WithOptions<locks::Locks>),
    /// Campaign in an election, or print its leaders
    Elect(WithOptions<elect::Elect>),
    /// Discard history before a revision
    Compact(WithOptions<compact::Compact>),
    /// Create, change, list and delete topics (message queues)
    Topic(WithSubcommand<queue::Topic>),
    /// Send messages to a topic
    Send(WithOptions<queue::Send>),
    /// Remove and print the oldest message of a topic, or run a program for each
    Take(WithOptions<queue::Take>),
    /// Acknowledge messages that were taken with --ack-within
    Ack(WithOptions<queue::Ack>),
    /// Extend the visibility timeout of deliveries
    Extend(WithOptions<queue::Extend>),
    /// Report that deliveries have failed, so that their messages are retried
    Nack(WithOptions<queue::Nack>),
    /// Print the oldest message of a topic without removing it
    Peek(WithOptions<queue::Peek>),
    /// Run commands line by line: SET, GET, DEL, INCR, CREATE, APPEND, POP, HELP
    Repl(WithOptions<kv::repl::Repl>),
    /// Show the status of each endpoint
    Status(WithOptions<status::Status>),
    /// Check a cluster, and suggest a fix for each finding
    Doctor(WithOptions<doctor::Doctor>),
    /// Show the recent elections, outages, alarms and changes
    Events(WithOptions<events::ShowEvents>),
    /// Show the sizes of the largest prefixes and topics
    Du(WithOptions<usage::Du>),
    /// Show the busiest prefixes, clients and users, and the slowest watchers
    Top(WithOptions<usage::Top>),
    /// List and clear alarms
    Alarm(WithSubcommand<alarm::Alarm>),
    /// Check that the local member is ready, without credentials
    Probe(probe::Probe),
    /// Check each endpoint, as etcdctl does
    Endpoint(WithSubcommand<probe::EndpointCommand>),
    /// List, add and remove members
    Member(WithSubcommand<member::Member>),
    /// Transfer leadership to another member
    MoveLeader(WithOptions<move_leader::MoveLeader>),
    /// Finalize a rolling upgrade
    Upgrade(WithSubcommand<upgrade::Upgrade>),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Check a running etcd before a switch to quorate
    #[command(subcommand)]
    Migrate(migrate::Migrate),
    /// Create, renew and revoke the certificates for mutual TLS
    Certs(security::certs::Certs),
    /// Add, list and delete users, and grant roles to them
    User(WithSubcommand<security::user::User>),
    /// Add, list and delete roles, and grant permissions to them
    Role(WithSubcommand<security::role::Role>),
    /// Enable or disable access control
    Auth(WithSubcommand<security::auth::Auth>),
}

/// Runs a command, prints any error, and returns the exit code.
///
/// `before` holds the options that precede the command name.
pub(crate) async fn run(before: ClientOptions, command: ClientCommand) -> ExitCode {
    let client = OnceLock::new();
    let Err(failure) = try_run(before, command, &client).await else { return ExitCode::SUCCESS };

    match client.get() {
        Some(client) => diagnosis::diagnose(failure, client).await.report(),
        None => failure.report(),
    }
}

/// Combines the options before and after the command name, and runs the command with them.
/// Stores the command's `client`, through which the cause of a failure can be found.
async fn try_run(
    before: ClientOptions,
    command: ClientCommand,
    client: &OnceLock<Client>,
) -> Result<(), Failure> {
    let connect = |options: ClientOptions| {
        let session = options.or(before.clone()).connect()?;
        client.get_or_init(|| session.client.clone());
        Ok::<_, Failure>(session)
    };

    match command {
        // Keys and their history.
        ClientCommand::Put(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Get(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Del(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Increment(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Txn(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Watch(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::History(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Revert(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Export(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Import(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Compact(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Repl(args) => args.command.run(&connect(args.options)?).await,

        // Coordination.
        ClientCommand::Lease(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Lock(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Locks(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Elect(args) => args.command.run(&connect(args.options)?).await,

        // Queues.
        ClientCommand::Topic(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Send(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Take(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Ack(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Extend(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Nack(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Peek(args) => args.command.run(&connect(args.options)?).await,

        // Administration.
        ClientCommand::Status(args) => {
            args.command.run(&connect(args.options)?, output::Format::Table).await
        }
        ClientCommand::Doctor(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Events(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Du(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Top(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Endpoint(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Alarm(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Member(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::MoveLeader(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Upgrade(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::User(args) => args.command.run(&connect(args.options)?).await,
        ClientCommand::Role(args) => args.command.run(&connect(args.options)?).await,

        // These commands may work offline. They then need no password and no certificate.
        ClientCommand::Auth(args) => args.command.run(args.options.or(before)).await,
        ClientCommand::Snapshot(snapshot) => snapshot.run(before).await,
        ClientCommand::Migrate(migrate) => migrate.run(before).await,
        ClientCommand::Certs(certs) => certs.run(before),
        ClientCommand::Probe(probe) => probe.run(&before).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::error::ErrorKind;
    use clap::{CommandFactory, Parser};

    /// The arguments as `main` composes them.
    #[derive(Debug, Parser)]
    struct Arguments {
        #[command(flatten)]
        before: ClientOptions,
        #[command(subcommand)]
        command: ClientCommand,
    }

    fn parse(line: &str) -> Result<Arguments, ErrorKind> {
        let words = std::iter::once("quorate").chain(line.split(' '));
        Arguments::try_parse_from(words).map_err(|error| error.kind())
    }

    #[test]
    fn the_definitions_do_not_contradict_each_other() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_may_precede_or_follow_the_command() {
        for line in [
            "--endpoints n1:1,n2:2 get a",
            "get a --endpoints n1:1,n2:2",
            "--endpoints other:9 get --endpoints n1:1,n2:2 a",
            "member --endpoints n1:1,n2:2 list",
            "member list --endpoints n1:1,n2:2",
            "member --endpoints other:9 list --endpoints n1:1,n2:2",
        ] {
            let Arguments { before, command } = parse(line).expect(line);
            let (ClientCommand::Get(WithOptions { options, .. })
            | ClientCommand::Member(WithSubcommand { options, .. })) = command
            else {
                panic!("{line} is another command");
            };

            assert_eq!(options.or(before).endpoints(None), ["n1:1", "n2:2"], "{line}");
        }
    }

    #[test]
    fn etcdctl_syntax_is_accepted() {
        for line in [
            "put k v",
            "put k",
            "put k -5",
            "put k -- --v",
            "put k v --ignore-lease",
            "get k --order DESCEND --sort-by MODIFY",
            "get k --consistency=l",
            "get k --consistency s -w json",
            "del a b --prev-kv",
            "del a b --range",
            "compact 7 --physical",
            "compact --all",
            "move-leader 8e9e05c52164694d",
            "member add n4 --peer-urls http://h:1,http://h:2 --learner",
            "member remove 8e9e05c52164694d",
            "member update 8e9e05c52164694d --peer-urls http://h:1",
            "member promote 8e9e05c52164694d -w json",
            "topic create t",
            "topic list -w table",
            "topic delete t --endpoints h:1",
            "send t m",
            "send t",
            "send t -5 6",
            "take t --wait --timeout 30s",
            "take t --max 10 -w json",
            "take t --exec --concurrency 2 --until-empty --ack-within 5s -- sh -c true",
            "take -- -t",
            "peek t",
            "peek t --all --after 3",
            "topic update t --max-bytes 1GB --max-age 0s",
            "topic create --discard-dead t",
            "topic update t --discard-dead=false",
            "topic purge t --state dead --id 1 --id 2 --yes",
            "peek t --state dead --after 3",
            "txn --ack t 1 --send t a --send t b",
            "repl --endpoints h:1",
            "snapshot save f",
            "snapshot verify f",
            "snapshot restore --from f",
            "snapshot status f -w table",
            "snapshot restore f --name n --bump-revision 1000 --mark-compacted",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn wrong_usage_is_rejected() {
        for (line, kind) in [
            ("get", ErrorKind::MissingRequiredArgument),
            ("get a b --prefix", ErrorKind::ArgumentConflict),
            ("get a --prefix --from-key", ErrorKind::ArgumentConflict),
            ("del a b --from-key", ErrorKind::ArgumentConflict),
            ("put", ErrorKind::MissingRequiredArgument),
            ("put k --pairs {}", ErrorKind::ArgumentConflict),
            ("get a --serializable --consistency l", ErrorKind::ArgumentConflict),
            ("put k v --ttl 5 --lease 1", ErrorKind::ArgumentConflict),
            ("put k v --keep-ttl --ttl 5", ErrorKind::ArgumentConflict),
            ("put k v --keep-ttl --lease 1", ErrorKind::ArgumentConflict),
            ("increment", ErrorKind::MissingRequiredArgument),
            ("increment n 1.5", ErrorKind::ValueValidation),
            ("increment n 9223372036854775808", ErrorKind::ValueValidation),
            ("increment n --ttl 0", ErrorKind::ValueValidation),
            ("lease revoke xyz", ErrorKind::ValueValidation),
            ("elect e", ErrorKind::MissingRequiredArgument),
            ("elect e v --listen", ErrorKind::ArgumentConflict),
            ("send", ErrorKind::MissingRequiredArgument),
            ("take t --timeout 1s", ErrorKind::MissingRequiredArgument),
            ("take t --ack-within 30", ErrorKind::ValueValidation),
            ("take t --ack-within 0s", ErrorKind::ValueValidation),
            ("ack t", ErrorKind::MissingRequiredArgument),
            ("take t --max 0", ErrorKind::ValueValidation),
            ("take t --exec", ErrorKind::MissingRequiredArgument),
            ("take t -- true", ErrorKind::MissingRequiredArgument),
            ("take t --concurrency 2", ErrorKind::MissingRequiredArgument),
            ("take t --exec --max 2 -- true", ErrorKind::ArgumentConflict),
            ("take t --wait --until-empty", ErrorKind::ArgumentConflict),
            ("take t --raw --max 2", ErrorKind::ArgumentConflict),
            ("send t m --delay 30", ErrorKind::ValueValidation),
            ("extend t 1", ErrorKind::MissingRequiredArgument),
            ("nack t 1 --delay 1s --unprocessed", ErrorKind::ArgumentConflict),
            ("nack t 1 --delay 1s --permanent", ErrorKind::ArgumentConflict),
            ("nack t 1 --error e --unprocessed", ErrorKind::ArgumentConflict),
            ("peek t --all --state dead", ErrorKind::ArgumentConflict),
            ("peek t --id 3 --state dead", ErrorKind::ArgumentConflict),
            ("peek t --after 3", ErrorKind::MissingRequiredArgument),
            ("take t --job-timeout 1s", ErrorKind::MissingRequiredArgument),
            ("topic purge t --id", ErrorKind::InvalidValue),
            ("topic redrive t --id 1 --max 1", ErrorKind::ArgumentConflict),
            ("topic redrive t --ids - --max 1", ErrorKind::ArgumentConflict),
            ("topic purge t --ids - --id 1", ErrorKind::ArgumentConflict),
            ("topic purge t --ids 7", ErrorKind::ValueValidation),
            ("snapshot restore", ErrorKind::MissingRequiredArgument),
            ("snapshot restore f --from g", ErrorKind::ArgumentConflict),
            ("get a -w xml", ErrorKind::InvalidValue),
            ("get a --rev x", ErrorKind::ValueValidation),
            ("get a --command-timeout soon", ErrorKind::ValueValidation),
        ] {
            assert_eq!(parse(line).err(), Some(kind), "{line}");
        }
    }
}
