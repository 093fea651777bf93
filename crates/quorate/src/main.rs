//! quorate: a replicated store that speaks etcd's API. Server, client and tools in one binary.

mod account;
mod advice;
mod allocator;
mod cli;
mod config;
mod dev;
mod help;
mod output;
mod runtime;
mod serve;
mod supervisor;

use std::ffi::OsStr;
use std::panic;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::time::Duration;
use std::{env, fs, thread};

use anyhow::{Context, Result};
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_config::log::{Logging, journal, json as json_log, output as log_output};
use quorate_config::{CommandLine, Configuration, Invocation, Problem, Problems, url_password};
use quorate_node::StartError;
use quorate_node::internal::MemberLabel;
use quorate_server::{ServerError, diagnostics};
use tokio::runtime::Builder;

const LONG_VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("COMMIT"), ")\netcd Version: 3.7.5");

/// The exit status for a usage error, which clap also uses.
const USAGE_ERROR: u8 = 2;

/// The longest wait for blocking work at the exit of a server, such as an interrupted import.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Raft in Rust: a replicated store that speaks etcd's API.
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
  quorate serve --help               run one member of a multi-host cluster

Help texts and errors refer to pages such as docs/recovering/errors.md. The Debian package and
the image have them in /usr/share/doc/quorate, and a release archive in share/doc/quorate."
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

/// The severity of the error that ends a member.
///
/// Scripts answer the level `fatal` in the log by deleting the data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// An invalid setting, as in etcd, or a refused import, restore or join.
    Error,
    /// Any other failure.
    Fatal,
}

impl Severity {
    /// Returns the severity of a failure that occurred although the settings were valid.
    fn of_failure(error: &anyhow::Error) -> Self {
        let is_refusal = error.is::<serve::Refusal>()
            || matches!(
                error.downcast_ref(),
                Some(
                    ServerError::Import(_)
                        | ServerError::FirstStart(_)
                        | ServerError::Node(StartError::NoIdentity { .. })
                )
            );
        if is_refusal { Self::Error } else { Self::Fatal }
    }
}

/// Runs the command, flushes the log, and prints the error that has ended the command, if any.
fn main() -> ExitCode {
    // `quorate lock` starts its command through this program, which then needs no setup.
    if let Some(code) = cli::launch_if_requested() {
        return code;
    }

    // The allocator must be configured before any thread starts.
    allocator::configure();
    MemberLabel::use_hexadecimal();
    let result = run();

    // Threads write the log, so its queued lines would be lost at the exit.
    log_output::flush();

    match result {
        Ok(code) => code,
        Err(error) => {
            if let Some(usage) = error.downcast_ref::<clap::Error>() {
                return print_usage(usage);
            }

            if let Some(problems) = error.downcast_ref::<Problems>() {
                return print_problems(problems);
            }

            print_error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Prints an error of clap with the prefix of all other errors.
fn print_usage(usage: &clap::Error) -> ExitCode {
    // The help and the version are also errors to clap, but have no prefix.
    let report = usage.to_string();
    let Some(text) = report.strip_prefix("error: ") else {
        // The help shows the values of the variables.
        match url_password::check("a QUORATE_… variable", &report) {
            Ok(()) => usage.exit(),
            Err(problem) => return print_problems(&problem.into()),
        }
    };

    // clap would quote an argument or a variable with its password and its control characters.
    let text = url_password::unless_quoted(text);
    for line in format!("Error: {}", text.trim_end()).lines() {
        output::note(&format!("{}{line}", journal::error_prefix()));
    }
    ExitCode::from(USAGE_ERROR)
}

/// Prints problems of the settings to standard error. The first one decides the exit status.
fn print_problems(problems: &Problems) -> ExitCode {
    for problem in problems.iter() {
        print_error(&problem.to_string());
    }

    let is_usage_error = problems.iter().next().is_some_and(Problem::is_usage_error);
    if is_usage_error { ExitCode::from(USAGE_ERROR) } else { ExitCode::FAILURE }
}

/// Prints an error to standard error. Under the name `etcd`, it has the format of etcd's log.
fn print_error(text: &str) {
    let program = env::args_os().next().unwrap_or_default();
    let level = journal::error_prefix();

    if Path::new(&program).ends_with("etcd") {
        output::note(&format!("{level}{}", json_log::error_line(text)));
    } else {
        output::note(&format!("{level}Error: {text}"));
    }
}

/// Parses the command line, and runs its command.
fn run() -> Result<ExitCode> {
    // A member's command line follows etcd's syntax, which clap cannot parse.
    let line = match Invocation::of(env::args_os().collect()).map_err(Problems::from)? {
        Invocation::Member(line) => return run_member(line),
        Invocation::Version => return print_etcd_version(),
        Invocation::Other(line) => line,
    };

    // A job's script may ignore a usage error, so its worker must learn of that in another way.
    cli::presume_invalid_txn();

    let program = line.first().cloned().unwrap_or_default();
    let mut parser = help::lay_out(without_empty_variables(syntax_of(&program)));
    let matches = parser
        .try_get_matches_from_mut(&line)
        .map_err(|error| advice::explain(error, &syntax_of(&program), &line))?;
    check_locations(&parser, &matches).map_err(Problems::from)?;
    let Arguments { logging, client, command } = Arguments::from_arg_matches(&matches)
        .map_err(|error| error.format(&mut Arguments::command()))?;

    match command {
        Command::Dev(dev) => {
            anyhow::ensure!(!client.has_certs(), "--certs is ignored here; write it after 'dev'");
            logging.start("warn", &[])?;
            serve(dev.run())
        }
        Command::Serve(_) => {
            // Any other line with `serve` has started a member above, or has failed in clap.
            let text = "the options before 'serve' apply only to client commands; remove them\n";
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, text).into())
        }
        Command::Client(command) => {
            logging.start_for_client()?;
            let client = client.with_program(&program);
            for warning in advice::missing_units(&parser, &matches) {
                client.warn(&warning);
            }
            if let Some(warning) = advice::option_inside_command(&matches, &line) {
                output::warn(&warning);
            }

            let runtime = Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(cli::run(client, command)))
        }
        Command::Config(config) => config.run().map(|()| ExitCode::SUCCESS),
        Command::Options => print_options(),
        Command::Completion { shell } => print_completion(shell),
        Command::Man { directory } => write_man_pages(&directory),
    }
}

/// Returns the commands as the program accepts them under this name.
fn syntax_of(program: &OsStr) -> clap::Command {
    let syntax = Arguments::command();
    if cli::is_etcdctl(program) { cli::with_etcdctl_syntax(syntax) } else { syntax }
}

/// Refuses a URL with a password in each argument that names an address or a file. Other arguments
/// are data, such as the value of a key, which may well be such a URL.
fn check_locations(command: &clap::Command, matches: &ArgMatches) -> Result<(), Problem> {
    const LOCATIONS: [&str; 5] = ["URL", "HOST", "MEMBERS", "FILE", "DIR"];

    for argument in command.get_arguments() {
        let names = argument.get_value_names().unwrap_or_default();
        if !names.iter().any(|name| LOCATIONS.iter().any(|word| name.contains(word))) {
            continue;
        }

        // clap splits some lists at their commas, which a password may contain too.
        let values = matches.get_raw(argument.get_id().as_str()).into_iter().flatten();
        url_password::check_flag(argument, &Vec::from_iter(values).join(OsStr::new(",")))?;
    }

    if let Some((name, matches)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        return check_locations(subcommand, matches);
    }
    Ok(())
}

/// Prints the version in the format of `etcd --version`.
fn print_etcd_version() -> Result<ExitCode> {
    output::print(format!(
        "etcd Version: {}\nquorate Version: {}\nGit SHA: {}\n",
        quorate_server::API_VERSION,
        env!("CARGO_PKG_VERSION"),
        env!("COMMIT"),
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn print_options() -> Result<ExitCode> {
    output::print(help::options().render_long_help().to_string())?;
    Ok(ExitCode::SUCCESS)
}

fn print_completion(shell: clap_complete::Shell) -> Result<ExitCode> {
    // The generator panics if a write fails, so it must not write to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "quorate", &mut script);

    output::print(script)?;
    Ok(ExitCode::SUCCESS)
}

fn write_man_pages(directory: &Path) -> Result<ExitCode> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Arguments::command(), directory))
        .with_context(|| format!("cannot write the pages to {}", directory.display()))?;

    // `quorate man put` resembles `man put`. Only `man` itself is a likely name for the directory.
    if let Some(name) = directory.to_str()
        && name != "man"
        && Arguments::command().find_subcommand(name).is_some()
    {
        output::warn(&format!(
            "all man pages were written to the directory '{name}'; to read about that command, \
             run 'quorate {name} --help'"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a member. Returns an error only if the log cannot start. Later failures go to the log, and
/// result in a failing exit status.
fn run_member(line: CommandLine) -> Result<ExitCode> {
    let environment = env::vars_os().collect();
    let configuration = Configuration::read(line, &environment).map_err(Problems::from)?;
    let configuration = configuration.start_log()?;

    let logging = configuration.logging.clone();
    let outputs = configuration.flags.log_outputs.clone();
    help::warn_of_misspelled_variables(&Arguments::command());

    let planned = match serve::Planned::new(configuration) {
        Ok(planned) => planned,
        Err(problems) => {
            report_failure(&problems.into(), Severity::Error, &logging, &outputs);
            return Ok(ExitCode::FAILURE);
        }
    };

    match serve(planned.run()) {
        Ok(code) => Ok(code),
        Err(error) => {
            report_failure(&error, Severity::of_failure(&error), &logging, &outputs);
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Reports why a member exits, with a separate line for each problem of its settings.
fn report_failure(
    error: &anyhow::Error,
    severity: Severity,
    logging: &Logging,
    outputs: &[String],
) {
    let reasons = match error.downcast_ref::<Problems>() {
        Some(problems) => problems.iter().map(Problem::to_string).collect(),
        None => vec![format!("{error:#}")],
    };

    for reason in reasons {
        report_reason(&reason, severity, logging, outputs);
    }
}

/// Reports one reason for an exit, so that it appears once on the console.
fn report_reason(text: &str, severity: Severity, logging: &Logging, outputs: &[String]) {
    if logging.is_json() {
        match severity {
            Severity::Fatal => tracing::error!(target: json_log::FATAL, "{text}"),
            Severity::Error => tracing::error!("{text}"),
        }

        // The log level can hide an error, but not a fatal one.
        let is_logged = severity == Severity::Fatal || tracing::enabled!(tracing::Level::ERROR);
        if is_logged && has_console(outputs) {
            return;
        }
    }

    log_output::note(&format!("{}Error: {text}", journal::error_prefix()));
}

/// Returns whether a log with these `--log-outputs` reaches standard error or standard output.
fn has_console(outputs: &[String]) -> bool {
    const CONSOLES: [&str; 3] = ["stderr", "stdout", "default"];

    outputs.is_empty() || outputs.iter().any(|output| CONSOLES.contains(&output.as_str()))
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

/// Runs a server command.
fn serve(command: impl Future<Output = Result<()>>) -> Result<ExitCode> {
    abort_on_panic();

    // Each connection needs a file descriptor, and the soft limit is usually far below the hard
    // one.
    if let Err(error) = quorate_os::raise_open_files_limit() {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }

    quorate_node::internal::probe_priorities(quorate_os::can_lower_priority);

    // Without the thread, the allocator returns the memory itself, but later.
    if let Err(error) = allocator::start_purging() {
        tracing::warn!(%error, "cannot start the thread that returns free memory");
    }

    let runtime = runtime::build()?;
    let result = runtime.block_on(async {
        // Tokio registers signal handlers only inside a runtime.
        supervisor::ignore_harmless_signals()?;
        command.await
    });

    runtime.shutdown_timeout(EXIT_TIMEOUT);
    result.map(|()| ExitCode::SUCCESS)
}

/// Installs a hook that reports a panic in any thread and then aborts the process.
///
/// A member that has lost a thread may look alive but serve nothing. After an abort, the cluster
/// fails over and the member recovers as from any crash. A panic in diagnostics is only logged.
fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if diagnostics::is_contained() {
            tracing::error!(panic = %info, "a background task failed; the member continues");
            return;
        }

        // The report waits for standard error, which may be blocked. The abort must still happen.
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

    /// Returns the problem of a command line's URLs, if they have one.
    fn url_problem(line: &str) -> Option<String> {
        let mut parser = <super::Arguments as clap::CommandFactory>::command();
        let matches = parser.try_get_matches_from_mut(line.split(' ')).expect("the line is valid");
        super::check_locations(&parser, &matches).err().map(|problem| problem.to_string())
    }

    #[test]
    fn only_data_may_be_a_url_with_a_password() {
        for line in [
            "quorate --endpoints URL get a",
            "quorate member list --endpoints h:1,URL",
            "quorate member add n4 --peer-urls URL",
            "quorate snapshot save URL",
            "quorate snapshot status URL",
            "quorate snapshot restore URL",
            "quorate snapshot restore a --initial-cluster n1=URL",
            "quorate revert a --to 5 --from URL",
            "quorate dev --backup-url URL",
        ] {
            let problem = url_problem(&line.replace("URL", "s3://ann:a/hunter,b@h:1"));
            assert!(problem.is_some_and(|text| !text.contains("hunter")), "{line}");
        }

        assert_eq!(url_problem("quorate put database postgres://ann:hunter@h:1"), None);
    }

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
        command.env(VICTIM, "1");
        let outcome = command.output().expect("it can be run");
        let stderr = String::from_utf8_lossy(&outcome.stderr);

        // A process that was killed by a signal has no exit code.
        assert_eq!(outcome.status.code(), None, "{}: {stderr}", outcome.status);
        assert!(stderr.contains("the thread is lost"), "{stderr}");
    }
}
