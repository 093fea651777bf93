//! The table of each attack's phases, and the summary of all attacks.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_harness::costly::Attacker;

use crate::attack::Record;
use crate::bystanders::Sample;
use crate::support::statistics::latency_ms;
use crate::support::{Outcome, Server, print_line};

/// The target for the slowest probe, the latest end of a lease, and the puts' 99th percentile.
const TARGET_MS: f64 = 1000.0;

/// The headings of [`Figures::columns`].
const HEADINGS: &str = "sent | served | `/livez` max ms | at the metrics URL | failed probes | \
                        failed puts | put p50 ms | put p99 ms | put max ms | lease late max ms";
const ALIGNMENTS: &str = "--:|--:|--:|--:|--:|--:|--:|--:|--:|--:";

/// The rows of the summary.
#[derive(Default)]
pub(crate) struct Report {
    rows: Vec<String>,
    /// The number of attacks that have ended a member, or in which a bystander has failed.
    pub(crate) failures: usize,
}

impl Report {
    /// Prints the phases of an attack, and keeps its row for the summary.
    pub(crate) fn add(
        &mut self,
        server: &Server,
        attacker: Attacker,
        record: &Record,
    ) -> Outcome<()> {
        print_line(&format!("\n{} against {}\n", attacker.name(), server.name()))?;
        print_line(&format!("| phase | {HEADINGS} |\n|---|{ALIGNMENTS}|"))?;
        for (index, phase) in record.phases.iter().enumerate() {
            let figures = Figures::of(record, |other| other == index);
            print_line(&format!("| {} | {} |", phase.name, figures.columns()))?;
        }
        print_failures(record)?;

        let figures = Figures::of(record, |_| true);
        let worst =
            samples(record).max_by_key(|sample| sample.wait).ok_or("nothing was measured")?;
        let verdict = match (&record.abort, record.phases.last()) {
            (Some(reason), Some(phase)) => format!("{reason} during {}", phase.name),
            _ if figures.meets_target() => "met".into(),
            _ => "missed".into(),
        };

        let has_failed = samples(record).any(|sample| sample.failure.is_some());
        self.failures += usize::from(has_failed || record.abort.is_some());

        self.rows.push(format!(
            "| {} | {} | {} | {} | {} | {verdict} |",
            attacker.name(),
            server.name(),
            figures.columns(),
            record.memory_peak >> 20,
            record.phases[phase_of(record, worst)].name,
        ));
        Ok(())
    }

    pub(crate) fn print(&self) -> Outcome<()> {
        print_line(&format!(
            "\n| attacker | server | {HEADINGS} | peak MiB | phase of the longest wait | target |"
        ))?;
        print_line(&format!("|---|---|{ALIGNMENTS}|--:|---|---|"))?;
        self.rows.iter().try_for_each(|row| print_line(row))
    }
}

/// The figures of some phases of an attack.
struct Figures {
    sent: u64,
    served: u64,
    client_probes: Series,
    metrics_probes: Series,
    puts: Series,
    expiries: Series,
}

impl Figures {
    fn of(record: &Record, includes_phase: impl Fn(usize) -> bool) -> Self {
        let series = |samples: &[Sample]| {
            Series::of(samples.iter().filter(|sample| includes_phase(phase_of(record, sample))))
        };
        let mut figures = Self {
            sent: 0,
            served: 0,
            client_probes: series(&record.waits.client_probes),
            metrics_probes: series(&record.waits.metrics_probes),
            puts: series(&record.waits.puts),
            expiries: series(&record.waits.expiries),
        };

        for (index, phase) in record.phases.iter().enumerate() {
            if includes_phase(index) {
                figures.sent += phase.sent;
                figures.served += phase.served;
            }
        }
        figures
    }

    fn failed_probes(&self) -> usize {
        self.client_probes.failures + self.metrics_probes.failures
    }

    fn meets_target(&self) -> bool {
        let waits = [
            self.client_probes.max_ms(),
            self.metrics_probes.max_ms(),
            self.puts.p99_ms(),
            self.expiries.max_ms(),
        ];
        let failures = self.failed_probes() + self.puts.failures + self.expiries.failures;
        failures == 0 && waits.iter().all(|&wait_ms| wait_ms < TARGET_MS)
    }

    fn columns(&self) -> String {
        format!(
            "{} | {} | {:.0} | {:.0} | {} | {} of {} | {:.0} | {:.0} | {:.0} | {:.0}",
            self.sent,
            self.served,
            self.client_probes.max_ms(),
            self.metrics_probes.max_ms(),
            self.failed_probes(),
            self.puts.failures,
            self.puts.sorted_waits.len(),
            latency_ms(&self.puts.sorted_waits, 500),
            self.puts.p99_ms(),
            self.puts.max_ms(),
            self.expiries.max_ms(),
        )
    }
}

/// The waits of probes or puts, including those that failed.
struct Series {
    sorted_waits: Vec<Duration>,
    failures: usize,
}

impl Series {
    fn of<'a>(samples: impl Iterator<Item = &'a Sample>) -> Self {
        let mut series = Self { sorted_waits: Vec::new(), failures: 0 };
        for sample in samples {
            series.sorted_waits.push(sample.wait);
            series.failures += usize::from(sample.failure.is_some());
        }

        series.sorted_waits.sort_unstable();
        series
    }

    fn p99_ms(&self) -> f64 {
        latency_ms(&self.sorted_waits, 990)
    }

    fn max_ms(&self) -> f64 {
        latency_ms(&self.sorted_waits, 1000)
    }
}

/// Returns the index of the phase in which a sample was due.
fn phase_of(record: &Record, sample: &Sample) -> usize {
    record.phases.iter().rposition(|phase| phase.begun <= sample.due).unwrap_or(0)
}

fn samples(record: &Record) -> impl Iterator<Item = &Sample> {
    let waits = &record.waits;
    waits
        .client_probes
        .iter()
        .chain(&waits.metrics_probes)
        .chain(&waits.puts)
        .chain(&waits.expiries)
}

/// Prints each reason for which bystanders have failed.
fn print_failures(record: &Record) -> Outcome<()> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for failure in samples(record).filter_map(|sample| sample.failure.as_deref()) {
        *counts.entry(failure).or_default() += 1;
    }

    for (failure, count) in counts {
        print_line(&format!("\n{count} failed: {failure}"))?;
    }
    Ok(())
}
