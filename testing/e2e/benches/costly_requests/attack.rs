//! The attacker's calls, and the guard against a member that exhausts the memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_harness::clients::caller::Caller;
use quorate_harness::costly::{self, Attacker, Request, Sender};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::bystanders::{Bystanders, Waits};
use crate::phases::Phase;
use crate::support::{Outcome, number};
use crate::target::Target;

/// The pause between two checks of the members' memory.
const GUARD_PAUSE: Duration = Duration::from_millis(50);

/// The measurements of one attack.
pub(crate) struct Record {
    /// The phases that have begun.
    pub(crate) phases: Vec<PhaseRecord>,
    pub(crate) waits: Waits,
    /// The largest resident memory of a member, in bytes.
    pub(crate) memory_peak: u64,
    /// The reason why the attack ended early.
    pub(crate) abort: Option<String>,
}

pub(crate) struct PhaseRecord {
    pub(crate) name: String,
    pub(crate) begun: Instant,
    /// The number of calls that the attacker began.
    pub(crate) sent: u64,
    /// The number of calls that succeeded.
    pub(crate) served: u64,
}

/// The counters that the calls of a phase share.
#[derive(Default)]
struct Counters {
    sent: AtomicU64,
    served: AtomicU64,
}

/// Runs the phases, while the bystanders measure their waits. Then kills the members.
pub(crate) async fn run(target: Target, attacker: Attacker, phases: &[Phase]) -> Outcome<Record> {
    let duration = Duration::from_secs(number("BENCH_SECONDS", 15)?);
    let phase_duration = duration / u32::try_from(phases.len())?;
    let caller = target.login(attacker).await;
    let bystanders = Bystanders::start(&target).await?;

    let mut guard = Guard { target: &target, memory_peak: 0 };
    let mut records = Vec::new();
    let mut abort = None;
    for phase in phases {
        let begun = Instant::now();
        let counters = Arc::new(Counters::default());
        let mut calls = start_calls(&target, &caller, phase, &counters)?;

        // The calls are abandoned. Work that outlives them delays the bystanders of later phases.
        abort = timeout(phase_duration, guard.until_violated()).await.ok();
        calls.shutdown().await;

        let sent = counters.sent.load(Ordering::Relaxed);
        let served = counters.served.load(Ordering::Relaxed);
        records.push(PhaseRecord { name: phase.name.clone(), begun, sent, served });
        if abort.is_some() {
            break;
        }
    }

    // A member's memory can still grow while the last puts wait.
    let mut waits = Box::pin(bystanders.finish());
    if abort.is_none() {
        tokio::select! {
            biased;
            finished = &mut waits => {
                let memory_peak = guard.memory_peak;
                return Ok(Record { phases: records, waits: finished?, memory_peak, abort });
            }
            reason = guard.until_violated() => abort = Some(reason),
        }
    }

    let memory_peak = guard.memory_peak;
    drop(target);
    Ok(Record { phases: records, waits: waits.await?, memory_peak, abort })
}

/// Starts the calls of a phase. Each one repeats its request until it is aborted.
fn start_calls(
    target: &Target,
    caller: &Caller,
    phase: &Phase,
    counters: &Arc<Counters>,
) -> Outcome<JoinSet<()>> {
    let connections = number("BENCH_CONNECTIONS", 16)?;
    let count = usize::try_from(number("BENCH_CALLS", 256)?)?;
    let senders: Vec<_> = (0..connections).map(|_| target.sender(caller)).collect();

    let mut calls = JoinSet::new();
    for (sender, request) in senders.iter().cycle().zip(phase.requests.iter().cycle()).take(count) {
        calls.spawn(repeat(sender.clone(), request.clone(), counters.clone()));
    }
    Ok(calls)
}

async fn repeat(sender: Sender, request: Request, counters: Arc<Counters>) {
    loop {
        counters.sent.fetch_add(1, Ordering::Relaxed);
        if sender.send(&request).await == costly::Outcome::Served {
            counters.served.fetch_add(1, Ordering::Relaxed);
        }

        // A call can fail without any wait, and the guard runs on the same thread.
        yield_now().await;
    }
}

/// The supervisor of the members' memory, which protects the host.
struct Guard<'a> {
    target: &'a Target,
    memory_peak: u64,
}

impl Guard<'_> {
    /// Waits until a member has exited or exceeded its memory, and returns that reason.
    async fn until_violated(&mut self) -> String {
        loop {
            let Ok(bytes) = self.target.cluster.memory_peak() else {
                return "a member exited".into();
            };

            self.memory_peak = bytes;
            if bytes > self.target.memory_bytes_max {
                return "killed for its memory".into();
            }
            sleep(GUARD_PAUSE).await;
        }
    }
}
