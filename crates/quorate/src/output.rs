//! Command output on standard output, and logging through `tracing` on standard error.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

/// The values of `--log-format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The logging options.
#[derive(Args, Debug)]
#[command(next_help_heading = "Log options")]
pub(crate) struct Logging {
    /// Log level: error, warn, info, debug or trace; can be set per module, as in
    /// info,quorate_node=debug
    #[arg(long, value_name = "LEVEL", env = "QUORATE_LOG_LEVEL", global = true)]
    log_level: Option<String>,

    /// Log output format
    #[arg(long, value_enum, default_value_t, env = "QUORATE_LOG_FORMAT", global = true)]
    log_format: Format,
}

impl Logging {
    /// Starts logging. `level` is the default for `--log-level`.
    pub(crate) fn start(&self, level: &str) -> Result<()> {
        let level = self.log_level.as_deref().unwrap_or(level);
        let filter = EnvFilter::builder().parse(level).with_context(|| {
            format!("invalid --log-level '{level}'; use error, warn, info, debug or trace")
        })?;
        let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
        let builder = builder.with_ansi(io::stderr().is_terminal());
        match self.log_format {
            Format::Text => builder.with_target(false).init(),
            Format::Json => builder.json().init(),
        }
        Ok(())
    }
}

/// Prints text. A closed pipe is not an error.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}
