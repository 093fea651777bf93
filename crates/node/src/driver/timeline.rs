//! The times at which requests pass their stages.
//!
//! The writes of one round share a [`Timeline`], and so do its reads. The driver's work is thus per
//! batch. A caller can read the timeline at any moment, even if it never receives a reply.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_raft::{ReadTicket, Term};
use quorate_replica::RequestProgress;
use tokio::time::Instant;

/// The maximum number of tracked batches of one kind. Later batches appear to wait for the leader.
const BATCHES_MAX: usize = 64 * 1024;

/// The time that a request spent in each stage. If the request failed or was dropped, its last
/// stage ends at that moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stages {
    /// The time until a write was last sent to a leader, or until the leader confirmed a read.
    pub leader: Duration,
    /// The further time until this member knew that a majority had synced the write.
    pub log: Duration,
    /// The further time until this member had applied the write, or the read index.
    pub apply: Duration,
    /// The end of the last stage.
    pub ended: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Leader,
    Log,
    Apply,
}

/// The progress of one batch.
#[derive(Debug)]
pub(crate) struct Timeline {
    created: Instant,
    /// The end of each stage in nanoseconds after `created`, or [`UNFINISHED`].
    ends: [AtomicU64; 3],
}

const UNFINISHED: u64 = u64::MAX;

impl Timeline {
    pub(crate) fn new(created: Instant) -> Arc<Self> {
        Arc::new(Self { created, ends: [UNFINISHED; 3].map(AtomicU64::new) })
    }

    fn stages(&self, begun: Instant, now: impl Fn() -> Instant) -> Stages {
        let mut ended = begun;
        let mut is_unfinished = false;
        let [leader, log, apply] = self.ends.each_ref().map(|end| {
            let previous = ended;
            match end.load(Ordering::Relaxed) {
                _ if is_unfinished => {}
                UNFINISHED => (ended, is_unfinished) = (now(), true),
                nanos => ended = previous.max(self.created + Duration::from_nanos(nanos)),
            }
            ended - previous
        });
        Stages { leader, log, apply, ended }
    }
}

/// A guard that reports the stages of a request when it is dropped.
pub(crate) struct Stopwatch<F: FnMut(Stages)> {
    pub(crate) begun: Instant,
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) report: F,
}

impl<F: FnMut(Stages)> Drop for Stopwatch<F> {
    fn drop(&mut self) {
        (self.report)(self.timeline.stages(self.begun, Instant::now));
    }
}

/// The timelines of the requests that arrive for one round.
#[derive(Debug, Default)]
pub(crate) struct RoundTimelines {
    pub(crate) writes: Option<Arc<Timeline>>,
    pub(crate) reads: Option<Arc<Timeline>>,
}

/// The timelines of all pending requests.
#[derive(Debug, Default)]
pub(super) struct Timelines {
    pub(super) writes: Batches,
    pub(super) reads: Batches,
    /// The term in which writes were last sent.
    term: Term,
}

impl Timelines {
    /// Records the progress of the round that began at `now`. `released` is the last finished read.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        progress: RequestProgress,
        released: Option<ReadTicket>,
    ) {
        let (term, sent) = progress.sent;
        if std::mem::replace(&mut self.term, term) != term {
            // The old leader did not commit the remaining writes, so they waited for the new one.
            self.writes.passed[Stage::Leader as usize] = self.writes.passed[Stage::Log as usize];
        }
        self.writes.pass(Stage::Leader, sent, || now);
        self.writes.pass(Stage::Log, progress.committed.max(progress.finished), || now);
        // Short commands are applied during the round, so `now` is too early.
        self.writes.pass(Stage::Apply, progress.finished, Instant::now);
        if let Some(ReadTicket(confirmed)) = progress.confirmed.max(released) {
            self.reads.pass(Stage::Leader, confirmed, || now);
            self.reads.pass(Stage::Log, confirmed, || now);
        }
        if let Some(ReadTicket(released)) = released {
            self.reads.pass(Stage::Apply, released, Instant::now);
        }
    }
}

/// Batches that pass the stages in order.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// Each batch with its last sequence number or its ticket.
    pending: VecDeque<(u64, Arc<Timeline>)>,
    /// The last number that has passed each stage.
    passed: [u64; 3],
}

impl Batches {
    pub(super) fn add(&mut self, number: u64, timeline: Option<Arc<Timeline>>) {
        let applied = self.passed[Stage::Apply as usize];
        let is_over = |(last, timeline): &mut (u64, Arc<Timeline>)| {
            *last <= applied || Arc::strong_count(timeline) == 1
        };
        while self.pending.pop_front_if(is_over).is_some() {}
        if self.pending.len() < BATCHES_MAX {
            self.pending.extend(timeline.map(|timeline| (number, timeline)));
        }
    }

    fn pass(&mut self, stage: Stage, through: u64, now: impl FnOnce() -> Instant) {
        let passed = self.passed[stage as usize];
        if through <= passed {
            return;
        }
        self.passed[stage as usize] = through;
        let (now, first) = (now(), self.pending.partition_point(|(last, _)| *last <= passed));
        for (_, timeline) in self.pending.range(first..).take_while(|(last, _)| *last <= through) {
            let nanos = u64::try_from((now - timeline.created).as_nanos()).unwrap_or(UNFINISHED);
            timeline.ends[stage as usize].store(nanos, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_belongs_to_the_stage_in_which_it_passed() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let [first, second, read] = [start; 3].map(Timeline::new);
        let seconds = |timeline: &Timeline| {
            let stages = timeline.stages(start, || at(100));
            [stages.leader, stages.log, stages.apply].map(|time| time.as_secs())
        };
        let mut timelines = Timelines::default();
        timelines.writes.add(3, Some(first.clone()));
        timelines.writes.add(5, Some(second.clone()));
        timelines.reads.add(9, Some(read.clone()));
        let mut advance = |now, term, sent, committed, confirmed| {
            let sent = (Term::new(term), sent);
            let progress = RequestProgress { sent, committed, finished: 0, confirmed };
            timelines.advance(at(now), progress, None);
        };
        advance(1, 1, 3, 0, None);
        assert_eq!([seconds(&first), seconds(&second)], [[1, 99, 0], [100, 0, 0]]);
        advance(10, 1, 5, 3, None);
        assert_eq!([seconds(&first), seconds(&second)], [[1, 9, 90], [10, 90, 0]]);
        advance(30, 2, 5, 3, Some(ReadTicket(9)));
        assert_eq!([seconds(&first), seconds(&second)], [[1, 9, 90], [30, 70, 0]]);
        assert_eq!(seconds(&read), [30, 0, 70]);
        timelines.writes.pass(Stage::Apply, 3, || at(50));
        assert_eq!(seconds(&first), [1, 9, 40]);

        drop(second);
        timelines.writes.add(6, None);
        assert!(timelines.writes.pending.is_empty(), "both batches are finished or abandoned");
    }
}
