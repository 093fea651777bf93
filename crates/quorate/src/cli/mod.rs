//! The client commands, which [`ClientCommand`] lists.
//!
//! A command sends its requests through a [`Session`] and passes the result to [`Session::print`].
//! The [`output`] module renders it in one of etcdctl's three formats.
//!
//! `main` flattens [`ClientOptions`] into its arguments and [`ClientCommand`] into its subcommands,
//! and calls [`run`].

mod cluster;
mod coordination;
mod failure;
mod kv;
mod mirror;
mod options;
mod output;
mod queue;
mod security;
mod snapshot;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use clap::Subcommand;
use quorate_client::Client;

use cluster::{member, move_leader, probe, status};
pub(crate) use coordination::launcher::launch_if_requested;
use coordination::{elect, lease, lock};
use failure::Failure;
use kv::{compact, delete, get, put};
pub(crate) use options::ClientOptions;
use options::Settings;
use output::Report;

/// The commands that talk to running members.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Set a key, or several keys atomically
    Put(put::Put),
    /// Read a key or a range of keys
    Get(get::Get),
    /// Delete a key or a range of keys
    Del(delete::Delete),
    /// Run several operations atomically, depending on conditions
    Txn(kv::txn::Txn),
    /// Print the changes of a key or a range of keys
    Watch(kv::watch::Watch),
    /// Grant, renew and revoke leases, which make keys expire
    Lease(lease::Lease),
    /// Hold a lock while a command runs
    Lock(lock::Lock),
    /// Campaign in an election, or print its leaders
    Elect(elect::Elect),
    /// Discard history before a revision
    Compact(compact::Compact),
    /// Create, list and delete topics (message queues)
    Topic(queue::Topic),
    /// Append messages to a topic
    Send(queue::Send),
    /// Remove and print the oldest message of a topic
    Take(queue::Take),
    /// Acknowledge messages that were taken with --ack-within
    Ack(queue::Ack),
    /// Print the oldest message of a topic without removing it
    Peek(queue::Peek),
    Repl(kv::repl::Repl),
    /// Show the status of each endpoint
    Status(status::Status),
    /// Check that the local member is ready, without credentials
    Probe(probe::Probe),
    /// List, add and remove members
    Member(member::Member),
    /// Transfer leadership to another member
    MoveLeader(move_leader::MoveLeader),
    /// Back up and restore the cluster
    Snapshot(snapshot::Snapshot),
    /// Keep another cluster equal to a running one, and report when to switch
    Mirror(mirror::Mirror),
    /// Create, renew and revoke the certificates for mutual TLS
    Certs(security::certs::Certs),
    /// Add, list and delete users, and grant roles to them
    User(security::user::User),
    /// Add, list and delete roles, and grant permissions to them
    Role(security::role::Role),
    /// Enable or disable access control
    Auth(security::auth::Auth),
}

impl ClientCommand {
    /// Returns the options that follow the command name.
    fn options(&self) -> ClientOptions {
        match self {
            Self::Put(put) => put.options.clone(),
            Self::Get(get) => get.options.clone(),
            Self::Del(delete) => delete.options.clone(),
            Self::Txn(txn) => txn.options.clone(),
            Self::Watch(watch) => watch.options.clone(),
            Self::Lease(lease) => lease.options(),
            Self::Lock(lock) => lock.options.clone(),
            Self::Elect(elect) => elect.options.clone(),
            Self::Compact(compact) => compact.options.clone(),
            Self::Topic(topic) => topic.options(),
            Self::Send(send) => send.options.clone(),
            Self::Take(take) => take.options.clone(),
            Self::Ack(ack) => ack.options.clone(),
            Self::Peek(peek) => peek.options.clone(),
            Self::Repl(repl) => repl.options.clone(),
            Self::Status(status) => status.options.clone(),
            Self::Member(member) => member.options(),
            Self::MoveLeader(mover) => mover.options.clone(),
            Self::Snapshot(snapshot) => snapshot.options(),
            Self::Mirror(mirror) => mirror.options(),
            Self::Probe(_) => ClientOptions::default(),
            Self::Certs(certs) => certs.options(),
            Self::User(user) => user.options.client(),
            Self::Role(role) => role.options.client(),
            Self::Auth(auth) => auth.options.client(),
        }
    }

    /// Returns whether the command uses the endpoints and the credentials.
    fn needs_client(&self) -> bool {
        if let Self::Snapshot(snapshot) = self {
            return snapshot.needs_client();
        }
        if let Self::Auth(auth) = self {
            return auth.needs_client();
        }
        !matches!(self, Self::Certs(_) | Self::Probe(_))
    }
}

/// Runs a command, prints any error, and returns the exit code.
///
/// `before` holds the options that precede the command name.
pub(crate) async fn run(before: ClientOptions, command: ClientCommand) -> ExitCode {
    match try_run(before, command).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

async fn try_run(before: ClientOptions, command: ClientCommand) -> Result<(), Failure> {
    let settings = command.options().or(before).resolve()?;
    let options = settings.client.clone();
    let client = if command.needs_client() {
        Client::connect(&settings.endpoints, settings.credentials.clone().apply("", options)?)?
    } else {
        // A restore must not prompt for a password, or fail because a certificate is missing.
        Client::connect([options::ENDPOINTS_DEFAULT], options)?
    };
    let session = Session { client, settings };
    match command {
        ClientCommand::Put(put) => put.run(&session).await,
        ClientCommand::Get(get) => get.run(&session).await,
        ClientCommand::Del(delete) => delete.run(&session).await,
        ClientCommand::Txn(txn) => txn.run(&session).await,
        ClientCommand::Watch(watch) => watch.run(&session).await,
        ClientCommand::Lease(lease) => lease.run(&session).await,
        ClientCommand::Lock(lock) => lock.run(&session).await,
        ClientCommand::Elect(elect) => elect.run(&session).await,
        ClientCommand::Compact(compact) => compact.run(&session).await,
        ClientCommand::Topic(topic) => topic.run(&session).await,
        ClientCommand::Send(send) => send.run(&session).await,
        ClientCommand::Take(take) => take.run(&session).await,
        ClientCommand::Ack(ack) => ack.run(&session).await,
        ClientCommand::Peek(peek) => peek.run(&session).await,
        ClientCommand::Repl(repl) => repl.run(&session).await,
        ClientCommand::Status(status) => status.run(&session).await,
        ClientCommand::Member(member) => member.run(&session).await,
        ClientCommand::MoveLeader(mover) => mover.run(&session).await,
        ClientCommand::Snapshot(snapshot) => snapshot.run(&session).await,
        ClientCommand::Mirror(mirror) => mirror.run(&session).await,
        ClientCommand::Probe(probe) => probe.run().await,
        ClientCommand::Certs(certs) => certs.run(&session),
        ClientCommand::User(user) => user.run(&session).await,
        ClientCommand::Role(role) => role.run(&session).await,
        ClientCommand::Auth(auth) => auth.run(&session).await,
    }
}

/// The client and settings that a command runs with.
struct Session {
    client: Client,
    settings: Settings,
}

impl Session {
    /// Prints a report in the requested format. A closed pipe, as with `| head`, is not an error.
    fn print<R: Report>(&self, report: &R) -> Result<(), Failure> {
        self.write(report).map(drop)
    }

    /// Prints one report of an endless sequence. If the pipe is closed, the command ends.
    fn print_or_exit<R: Report>(&self, report: &R) -> Result<(), Failure> {
        if self.write(report)? { Ok(()) } else { Err(Failure::silent(0)) }
    }

    /// Writes a report, and returns false if the pipe is closed.
    fn write<R: Report>(&self, report: &R) -> Result<bool, Failure> {
        let mut stdout = io::stdout().lock();
        let format = output::choose::<R>(self.settings.format, stdout.is_terminal());
        let bytes = output::render(report, format, self.settings.style)?;
        match stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(Failure::new(format!("cannot write the output: {error}")))
            }
            written => Ok(written.is_ok()),
        }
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

    fn parse(line: &str) -> Result<Settings, ErrorKind> {
        let words = std::iter::once("quorate").chain(line.split(' '));
        let Arguments { before, command } =
            Arguments::try_parse_from(words).map_err(|error| error.kind())?;
        Ok(command.options().or(before).resolve().expect("the environment is UTF-8"))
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
        ] {
            assert_eq!(parse(line).expect(line).endpoints, ["n1:1", "n2:2"], "{line}");
        }
    }

    #[test]
    fn etcdctl_syntax_is_accepted() {
        for line in [
            "put k v",
            "put k",
            "put k -5",
            "put k -- --v",
            "get k --order DESCEND --sort-by MODIFY",
            "get k --consistency=l",
            "get k --consistency s -w json",
            "del a b --prev-kv",
            "compact 7 --physical",
            "move-leader 8e9e05c52164694d",
            "member add n4 --peer-urls http://h:1,http://h:2 --learner",
            "member remove 8e9e05c52164694d",
            "member update 8e9e05c52164694d --peer-urls http://h:1",
            "member promote 8e9e05c52164694d -w json",
            "topic create t",
            "topic list -w table",
            "topic delete t --endpoints h:1",
            "topic len t",
            "send t m",
            "send t",
            "send t -5 6",
            "take t --wait --timeout 30s",
            "take t --max 10 -w json",
            "peek t",
            "repl --endpoints h:1",
            "snapshot save f",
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
            ("put k --json {}", ErrorKind::ArgumentConflict),
            ("get a --serializable --consistency l", ErrorKind::ArgumentConflict),
            ("put k v --ttl 5 --lease 1", ErrorKind::ArgumentConflict),
            ("lease revoke xyz", ErrorKind::ValueValidation),
            ("elect e", ErrorKind::MissingRequiredArgument),
            ("elect e v --listen", ErrorKind::ArgumentConflict),
            ("send", ErrorKind::MissingRequiredArgument),
            ("take t --timeout 1s", ErrorKind::MissingRequiredArgument),
            ("take t --ack-within 30", ErrorKind::ValueValidation),
            ("take t --ack-within 0s", ErrorKind::ValueValidation),
            ("ack t", ErrorKind::MissingRequiredArgument),
            ("take t --max 0", ErrorKind::ValueValidation),
            ("get a -w xml", ErrorKind::InvalidValue),
            ("get a --rev x", ErrorKind::ValueValidation),
            ("get a --command-timeout soon", ErrorKind::ValueValidation),
        ] {
            assert_eq!(parse(line).err(), Some(kind), "{line}");
        }
    }
}
