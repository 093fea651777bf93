//! The options of the log, which all commands have.

use std::fs::File;
use std::io::{self, IsTerminal};

use anyhow::{Context, Result, anyhow};
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};

use super::json_log::{FATAL, JsonLog};
use super::log_output::Output;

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
#[derive(Args, Debug)]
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

    /// Starts the log of a member, which loses lines instead of waiting for an output. `level` is
    /// the default for `--log-level`. If `outputs` is empty, the log goes to standard error.
    ///
    /// Call [`flush`](super::log_output::flush) before the process exits.
    pub fn start(&self, level: &str, outputs: &[String]) -> Result<()> {
        let mut writer = log_writer(outputs.first().map_or("stderr", String::as_str))?;
        for output in outputs.iter().skip(1) {
            writer = BoxMakeWriter::new(writer.and(log_writer(output)?));
        }
        self.install(level, writer, outputs.is_empty())
    }

    /// Starts the log of a client command, whose lines must stay in order with its other output.
    pub fn start_for_client(&self) -> Result<()> {
        self.install("warn", BoxMakeWriter::new(io::stderr), true)
    }

    fn install(&self, level: &str, writer: BoxMakeWriter, is_stderr: bool) -> Result<()> {
        let level = match self.log_level.as_deref().unwrap_or(level) {
            // The filter would read these levels of etcd as module names.
            "dpanic" | "panic" | "fatal" => "error",
            "warning" => "warn",
            level => level,
        };
        // A misspelled level would be read as a module name, and disable the whole log.
        let has_level = level.contains(['=', ',']) || level.parse::<LevelFilter>().is_ok();
        let filter = EnvFilter::builder().parse(level).ok().filter(|_| has_level);
        let filter = filter.with_context(|| {
            format!("invalid --log-level '{level}'; use error, warn, info, debug or trace")
        })?;
        // No level hides the reason for an exit.
        let filter = filter.add_directive(format!("{FATAL}=error").parse()?);

        let builder = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(writer)
            .with_ansi(is_stderr && io::stderr().is_terminal())
            // The subscriber would report a failed write on stderr, and panic if that fails.
            .log_internal_errors(false);
        match self.log_format {
            Format::Text => builder.with_target(false).init(),
            Format::Json => builder.event_format(JsonLog).init(),
        }
        Ok(())
    }
}

/// Opens an item of `--log-outputs`.
fn log_writer(output: &str) -> Result<BoxMakeWriter> {
    let started = match output {
        // Under systemd, standard error goes to the journal.
        "stderr" | "default" | "systemd/journal" => Output::stderr(),
        "stdout" => Output::start(io::stdout()),
        path => {
            let file = File::options().create(true).append(true).open(path).map_err(|error| {
                anyhow!("--log-outputs: cannot open {path}: {error}; choose a writable file")
            })?;
            Output::start(file)
        }
    };
    let started = started.context("cannot start the log's thread; raise the limit on threads")?;
    Ok(BoxMakeWriter::new(started))
}
