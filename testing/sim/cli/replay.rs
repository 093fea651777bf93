//! `cargo sim replay`: runs a schedule from a file, usually the shrunk schedule of a failure.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use quorate_sim::{Outcome, Recording, Schedule, divergence, run_traced};

use crate::{Trace, check_trace, count, indented, print, seconds};

/// Replay a schedule from a file
#[derive(Args, Debug)]
#[command(after_help = "\
The schedule of a failure includes a recording of its run. If the code has changed since then, the
run may differ, and the command reports the events between which it diverges.

Examples:
  cargo sim replay failure-standard-17.toml
  cargo sim replay failure-standard-17.toml --trace -    print one line per event

Exit status: 0 if the run passed, 1 if it failed, 2 for a usage or file error.")]
pub(crate) struct Replay {
    /// The schedule file
    file: PathBuf,

    /// Write one line per event to a file; - means standard output
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
}

impl Replay {
    /// Runs the schedule, and returns success if it passes.
    pub(crate) fn run(self) -> Result<ExitCode> {
        let name = self.file.display();
        let text =
            fs::read_to_string(&self.file).with_context(|| format!("{name} cannot be read"))?;
        let schedule = Schedule::parse(&text).with_context(|| name.to_string())?;

        let trace = self.trace.as_deref().map(Trace::to);
        let lines = trace.as_ref().map(Trace::open).transpose()?;
        let every = schedule.recording.as_ref().map_or(0, |recording| recording.every);
        let mut outcome = run_traced(&schedule, lines, every);

        let text = text_of(&schedule, &outcome);
        print(&text, matches!(trace, Some(Trace::Stdout)))?;

        let traced = check_trace(&mut outcome);
        if outcome.failure.is_some() {
            if let Err(error) = traced {
                crate::print_error(&error);
            }
            return Ok(ExitCode::FAILURE);
        }

        traced.map(|()| ExitCode::SUCCESS)
    }
}

fn text_of(schedule: &Schedule, outcome: &Outcome) -> String {
    let Outcome { failure, hash, events, simulated, .. } = outcome;
    let mut text = match failure {
        Some(failure) => {
            let at = seconds(failure.at);
            let event = failure.event;
            let head = format!("failed: {}, after {at}, at event {event}\n", failure.checker);
            head + &indented(&failure.message)
        }
        None => format!("passed: {}, {}\n", seconds(*simulated), count(*events, "event")),
    };

    text += &format!("hash {hash:016x}\n");
    if let Some(recording) = &schedule.recording {
        text += &comparison(recording, outcome);
    }

    text
}

/// Describes whether the run matches the recording.
fn comparison(recording: &Recording, outcome: &Outcome) -> String {
    let Some((first, last)) = divergence(recording, &outcome.hashes, outcome.events) else {
        return "the run matches the recording\n".to_owned();
    };

    let before = match &*recording.failure {
        "" => "passed".to_owned(),
        failure => format!("failed: {failure}"),
    };
    let mut text = format!(
        "note: the run differs from the recording: they diverge between events {first} and {last}\n\
         the recorded run {}",
        indented(&before).trim_start(),
    );
    if outcome.failure.is_none() && !recording.failure.is_empty() {
        text += "it may have passed by chance: rerun the original seed to confirm the fix\n";
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim::{Profile, record};

    #[test]
    fn a_run_is_compared_with_what_was_recorded() {
        let schedule = Schedule::generate(&Profile::Calm, 1, Some(1_000_000));
        let (recorded, outcome) = record(&schedule);

        let text = text_of(&recorded, &outcome);
        assert!(text.starts_with("passed: "), "{text}");
        assert!(text.ends_with("\nthe run matches the recording\n"), "{text}");
        assert!(!text_of(&schedule, &outcome).contains("record"), "there is no recording");

        let mut other = recorded.recording.expect("it is recorded");
        other.hashes[1] = "0".repeat(16);
        other.failure = "liveness: two\nlines".to_owned();
        let first = other.every + 1;
        let last = other.every * 2;

        let text = comparison(&other, &outcome);
        assert!(text.contains(&format!("diverge between events {first} and {last}\n")), "{text}");
        assert!(text.contains("the recorded run failed: liveness: two\n  lines\n"), "{text}");
        assert!(text.contains("passed by chance"), "{text}");
    }
}
