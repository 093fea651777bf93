//! The log: its options, which all commands have, its JSON format, and its outputs.

pub mod journal;
pub mod json;
pub mod output;

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};

use self::json::{FATAL, JsonLog};
use self::output::Output;
use crate::{Problem, Problems, escape};

/// The default of `--log-outputs`.
pub(crate) const OUTPUT_DEFAULT: &str = "stderr";

/// The outputs that mean standard error. Under systemd, standard error goes to the journal.
const STDERR_NAMES: [&str; 3] = ["stderr", "default", "systemd/journal"];

/// The values of `--log-format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable lines.
    #[default]
    #[value(alias = "console")]
    Text,
    /// One JSON object per line.
    Json,
}

/// The logging options.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Log options")]
pub struct Logging {
    /// Log level: error, warn, info, debug or trace; can be set per module, as in
    /// info,quorate_node=debug
    #[arg(long, value_name = "LEVEL", env = "QUORATE_LOG_LEVEL", global = true)]
    log_level: Option<String>,

    /// Log output format
    #[arg(long, value_enum, default_value_t, env = "QUORATE_LOG_FORMAT", global = true)]
    log_format: Format,
}

impl Logging {
    /// Returns whether the log consists of JSON lines.
    pub fn is_json(&self) -> bool {
        self.log_format == Format::Json
    }

    /// Checks the level and the `outputs`, without creating a file. `locate` returns the path at
    /// which this process finds an output.
    pub(crate) fn check(&self, outputs: &[String], locate: impl Fn(&Path) -> PathBuf) -> Problems {
        let mut problems = Problems::default();
        if let Some(level) = &self.log_level {
            problems.check(parse_filter(level));
        }

        for output in outputs {
            let is_console = output == "stdout" || STDERR_NAMES.contains(&output.as_str());
            if !is_console && let Err(error) = check_file(&locate(output.as_ref())) {
                problems.push(cannot_open(output, &error));
            }
        }

        problems
    }

    /// Starts the log of a member, which loses lines instead of waiting for an output. `level` is
    /// the default for `--log-level`. If `outputs` is empty, the log goes to standard error.
    ///
    /// Call [`output::flush`] before the process exits.
    ///
    /// # Errors
    /// Fails if the level is invalid, or an output cannot be opened.
    pub fn start(&self, level: &str, outputs: &[String]) -> Result<(), Problem> {
        let mut writer = open_output(outputs.first().map_or(OUTPUT_DEFAULT, String::as_str))?;
        for output in outputs.iter().skip(1) {
            writer = BoxMakeWriter::new(writer.and(open_output(output)?));
        }

        self.install(level, writer, outputs.is_empty())
    }

    /// Starts the log of a client command, whose lines must stay in order with its other output.
    ///
    /// # Errors
    /// Fails if the level is invalid.
    pub fn start_for_client(&self) -> Result<(), Problem> {
        // A worker names its topic and its process when it starts.
        let level = "warn,quorate_client::queue::worker=info";
        self.install(level, journal::with_levels(io::stderr, io::stderr()), true)
    }

    fn install(&self, level: &str, writer: BoxMakeWriter, is_stderr: bool) -> Result<(), Problem> {
        let filter = parse_filter(self.log_level.as_deref().unwrap_or(level))?;

        let builder = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(writer)
            .with_ansi(is_stderr && io::stderr().is_terminal())
            // The subscriber would report a failed write on stderr, and panic if that fails.
            .log_internal_errors(false);

        match self.log_format {
            Format::Text => builder.with_target(false).fmt_fields(EscapedFields).init(),
            Format::Json => builder.event_format(JsonLog).init(),
        }
        Ok(())
    }
}

/// The formatter of an event's message and fields as one line of text. The library alone escapes
/// neither line feeds nor the fields with `%`.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// Parses the value of `--log-level`.
fn parse_filter(level: &str) -> Result<EnvFilter, Problem> {
    let level = match level {
        // The filter would read these levels of etcd as module names.
        "dpanic" | "panic" | "fatal" => "error",
        "warning" => "warn",
        level => level,
    };

    // A misspelled level would be read as a module name, and disable the whole log.
    let has_level = level.contains(['=', ',']) || level.parse::<LevelFilter>().is_ok();
    let filter = match EnvFilter::builder().parse(level) {
        Ok(filter) if has_level => filter,
        Ok(_) | Err(_) => {
            let cause = format!("invalid --log-level '{level}'");
            return Err(Problem::new("log-level", cause, "use error, warn, info, debug or trace"));
        }
    };

    // No level hides the reason for an exit.
    let fatal = format!("{FATAL}=error").parse().expect("the directive is valid");
    Ok(filter.add_directive(fatal))
}

/// Opens an item of `--log-outputs`.
fn open_output(output: &str) -> Result<BoxMakeWriter, Problem> {
    let started = match output {
        "stdout" => {
            Output::start(io::stdout()).map(|output| journal::with_levels(output, io::stdout()))
        }
        name if STDERR_NAMES.contains(&name) => {
            Output::stderr().map(|output| journal::with_levels(output, io::stderr()))
        }
        path => Output::start(open_file(path)?).map(BoxMakeWriter::new),
    };

    started.map_err(|error| {
        let remedy = format!("raise the limit on threads: {error}");
        Problem::general("cannot start the log's thread", remedy)
    })
}

fn open_file(path: &str) -> Result<File, Problem> {
    File::options().create(true).append(true).open(path).map_err(|error| cannot_open(path, &error))
}

/// Fails if no user could open `path` as a file. The permissions are not checked, because the
/// member may run as another user than the check.
fn check_file(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }

    // The dot stands for the empty parent of a bare name, and fails if the parent is a file.
    match path.with_file_name(".").metadata() {
        Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn cannot_open(path: &str, error: &io::Error) -> Problem {
    let cause = format!("--log-outputs: cannot open {path}: {error}");
    Problem::new("log-outputs", cause, "choose a writable file")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn log_hostile_text() {
        let text = "forged\n\u{1b}[2J\u{9b}\u{202e}";
        tracing::warn!(displayed = %text, quoted = text, "{text}");
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let builder = || {
            let output = open_file(file.path().to_str().unwrap()).unwrap();
            tracing_subscriber::fmt().with_ansi(false).with_writer(output)
        };

        let text_log = builder().fmt_fields(EscapedFields).finish();
        tracing::subscriber::with_default(text_log, log_hostile_text);
        let json_log = builder().event_format(JsonLog).finish();
        tracing::subscriber::with_default(json_log, log_hostile_text);

        let log = fs::read_to_string(file.path()).unwrap();
        assert_eq!(log.lines().count(), 2, "{log:?}");
        assert_eq!(log.matches("forged").count(), 6, "{log:?}");
        assert!(!log.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{log:?}");
    }
}
