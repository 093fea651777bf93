//! quorate: a replicated store that speaks etcd's API. Server, client and tools in one binary.

mod allocator;
mod cli;
mod config;
mod dev;
mod help;
mod output;
mod serve;
mod supervisor;

use std::num::NonZero;
use std::panic;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::thread::{self, available_parallelism};
use std::{env, fs};

use anyhow::{Context, Result};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate::settings::etcd::{self, Invocation};
use quorate::settings::{Logging, json_log, log_output, serve_flags};
use quorate_server::{ServerError, diagnostics};
use tokio::runtime::Builder;

const LONG_VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("COMMIT"), ")\netcd Version: 3.7.5");

/// A replicated store that speaks etcd's API.
#[derive(Debug, Parser)]
#[command(
    name = "quorate",
    version,
    long_version = LONG_VERSION,
    after_help = "\
Examples:
  quorate dev                        run a durable three-member cluster locally
  quorate put greeting hello         then: quorate get greeting
  quorate status --watch             show the members, terms and logs in a live display
  quorate serve --help               run one member of a multi-host cluster"
)]
struct Arguments {
    #[command(flatten)]
    logging: Logging,

    #[command(flatten)]
    client: cli::ClientOptions,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Dev(dev::Dev),
    Serve(Box<serve::Serve>),
    #[command(flatten)]
    Client(cli::ClientCommand),
    #[command(subcommand)]
    Config(config::Config),
    /// List the options that all client commands share
    Options,
    /// Print the completion script for a shell
    #[command(after_help = "Example:\n  source <(quorate completion bash)")]
    Completion {
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// The directory for the pages, such as /usr/local/share/man/man1
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    if let Some(code) = cli::launch_if_requested() {
        return code;
    }
    allocator::configure();
    let result = run();
    log_output::flush();
    result.unwrap_or_else(|error| {
        if let Some(usage) = error.downcast_ref::<clap::Error>() {
            usage.exit();
        }
        let (text, program) = (format!("{error:#}"), env::args_os().next().unwrap_or_default());
        let is_etcd = Path::new(&program).ends_with("etcd");
        output::note(&if is_etcd { json_log::error_line(&text) } else { format!("Error: {text}") });
        ExitCode::FAILURE
    })
}

fn run() -> Result<ExitCode> {
    let (line, environment) = (env::args_os().collect(), env::vars_os().collect());
    let (line, compatibility) = match etcd::translate(line, environment, &serve_flags())? {
        Invocation::Command(line, compatibility) => (line, compatibility),
        Invocation::Version => {
            let (api, own) = (quorate_server::API_VERSION, env!("CARGO_PKG_VERSION"));
            let commit = env!("COMMIT");
            output::print(format!(
                "etcd Version: {api}\nquorate Version: {own}\nGit SHA: {commit}\n"
            ))?;
            return Ok(ExitCode::SUCCESS);
        }
    };
    let program = help::lay_out(without_empty_variables(Arguments::command()));
    let matches = program.try_get_matches_from(line).map_err(help::suggest)?;
    let Arguments { logging, client, command } = Arguments::from_arg_matches(&matches)
        .map_err(|error| error.format(&mut Arguments::command()))?;
    match command {
        Command::Dev(dev) => {
            anyhow::ensure!(!client.has_certs(), "--certs is ignored here; write it after 'dev'");
            logging.start("warn", &[])?;
            serve(dev.run())
        }
        Command::Serve(member) => {
            let outputs = member.sources.log_outputs.clone();
            logging.start("info", &outputs)?;
            help::warn_of_misspelled_variables(&Arguments::command());
            let flags = matches.subcommand_matches("serve").expect("the command is serve");
            let (error, is_fatal) = match member.plan(flags, compatibility) {
                Ok(planned) => match serve(planned.run()) {
                    Ok(code) => return Ok(code),
                    Err(error) => {
                        let is_refusal = matches!(
                            error.downcast_ref(),
                            Some(ServerError::Import(_) | ServerError::FirstStart(_))
                        );
                        (error, !is_refusal)
                    }
                },
                Err(error) => (error, false),
            };
            report_failure(&error, is_fatal, &logging, &outputs);
            Ok(ExitCode::FAILURE)
        }
        Command::Client(command) => {
            logging.start_for_client()?;
            let runtime = Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(cli::run(client, command)))
        }
        Command::Config(config) => config.run().map(|()| ExitCode::SUCCESS),
        Command::Options => {
            output::print(help::options().render_long_help().to_string())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "quorate", &mut script);
            output::print(script)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Man { directory } => {
            fs::create_dir_all(&directory)
                .and_then(|()| clap_mangen::generate_to(Arguments::command(), &directory))
                .with_context(|| format!("cannot write the pages to {}", directory.display()))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Reports why a member exits. As in etcd, an invalid setting is not `fatal`, because scripts
/// answer that level by deleting the data directory. Nor is a refused import or restore.
fn report_failure(error: &anyhow::Error, is_fatal: bool, logging: &Logging, outputs: &[String]) {
    let text = format!("{error:#}");
    match (logging.is_json(), is_fatal) {
        (true, true) => tracing::error!(target: json_log::FATAL, "{text}"),
        (true, false) => tracing::error!("{text}"),
        (false, _) => {}
    }
    let is_console = |output: &String| ["stderr", "stdout", "default"].contains(&&**output);
    let is_shown = (outputs.is_empty() || outputs.iter().any(is_console))
        && (is_fatal || tracing::enabled!(tracing::Level::ERROR));
    if !logging.is_json() || !is_shown {
        log_output::note(&format!("Error: {text}"));
    }
}

/// Makes a command and its subcommands treat empty environment variables as unset, as etcd does.
/// Container platforms often set variables to the empty string.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|argument| {
        let value = argument.get_env().and_then(env::var_os);
        let is_empty = value.is_some_and(|value| value.is_empty());
        if is_empty { argument.env(None::<&str>) } else { argument }
    });
    command.mut_subcommands(without_empty_variables)
}

/// Runs a server command. The Tokio runtime that serves clients gets one thread per two cores,
/// which leaves the other cores to the member's own threads. On two cores, a second runtime thread
/// lowers performance.
fn serve(command: impl Future<Output = Result<()>>) -> Result<ExitCode> {
    abort_on_panic();
    // Each connection needs a file descriptor, and the soft limit is usually far below the hard
    // one.
    if let Err(error) = quorate_os::raise_open_files_limit() {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
    allocator::start_purging()?;
    let threads = available_parallelism().map_or(1, NonZero::get).div_ceil(2);
    let runtime = match threads {
        1 => Builder::new_current_thread().enable_all().build()?,
        _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build()?,
    };
    runtime.block_on(async {
        supervisor::ignore_harmless_signals()?;
        command.await
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Installs a hook that reports a panic in any thread and then aborts the process.
///
/// A member that has lost a thread may look alive but serve nothing. After an abort, the cluster
/// fails over and the member recovers as from any crash. A panic in diagnostics is only logged.
fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if diagnostics::is_contained() {
            return tracing::error!(panic = %info, "a background task failed; the member continues");
        }

        // The report waits for standard error, which may be blocked.
        let abort_later = || {
            thread::sleep(2 * log_output::FLUSH_TIMEOUT);
            process::abort()
        };
        thread::Builder::new().spawn::<_, ()>(abort_later).ok();

        log_output::flush();
        report(info);
        process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::Command;
    use std::thread;

    /// The environment variable that the test sets when it reruns itself as a child process. The
    /// child panics and must abort.
    const VICTIM: &str = "QUORATE_TEST_PANICS";

    #[test]
    fn a_panic_of_any_thread_ends_a_server() {
        if env::var_os(VICTIM).is_some() {
            super::abort_on_panic();
            assert_eq!(super::diagnostics::contain(|| panic!("a metric is lost")), None::<()>);
            // Without the hook, this panic would be ignored.
            drop(thread::spawn(|| panic!("the thread is lost")).join());
            return;
        }
        let mut command = Command::new(env::current_exe().expect("the test binary has a path"));
        command.args(["--exact", "tests::a_panic_of_any_thread_ends_a_server", "--nocapture"]);
        let outcome = command.env(VICTIM, "1").output().expect("it can be run");
        let stderr = String::from_utf8_lossy(&outcome.stderr);
        // A process that was killed by a signal has no exit code.
        assert_eq!(outcome.status.code(), None, "{}: {stderr}", outcome.status);
        assert!(stderr.contains("the thread is lost"), "{stderr}");
    }
}
