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

/// The maximum number of tracked batches of writes, and of reads. A batch beyond the limit records
/// no progress, so its requests report all their time as waiting for the leader.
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

/// A stage of a request. Its value is its position in the arrays of this module.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Leader,
    Log,
    Apply,
}

/// The number of variants of [`Stage`].
const STAGE_COUNT: usize = 3;

/// The placeholder for the end of a stage that the batch has not passed yet.
const UNFINISHED: u64 = u64::MAX;

/// The progress of one batch.
#[derive(Debug)]
pub(crate) struct Timeline {
    created: Instant,
    /// The end of each stage in nanoseconds after `created`, or [`UNFINISHED`].
    ends: [AtomicU64; STAGE_COUNT],
}

impl Timeline {
    pub(crate) fn new(created: Instant) -> Arc<Self> {
        Arc::new(Self { created, ends: [UNFINISHED; STAGE_COUNT].map(AtomicU64::new) })
    }

    /// Records that the batch passed `stage` at `now`.
    fn end_stage(&self, stage: Stage, now: Instant) {
        let elapsed = now - self.created;
        let nanos = u64::try_from(elapsed.as_nanos()).unwrap_or(UNFINISHED);
        self.ends[stage as usize].store(nanos, Ordering::Relaxed);
    }

    /// Returns the stages of a request of this batch that began at `begun`. Calls `now` only if a
    /// stage is unfinished.
    fn stages(&self, begun: Instant, now: impl Fn() -> Instant) -> Stages {
        let mut durations = [Duration::ZERO; STAGE_COUNT];
        let mut ended = begun;

        for (duration, end) in durations.iter_mut().zip(&self.ends) {
            let stage_begun = ended;
            let nanos = end.load(Ordering::Relaxed);
            if nanos == UNFINISHED {
                // The request ends in this stage, so the later stages take no time.
                ended = now();
                *duration = ended - stage_begun;
                break;
            }

            let recorded_end = self.created + Duration::from_nanos(nanos);
            ended = recorded_end.max(stage_begun);
            *duration = ended - stage_begun;
        }

        let [leader, log, apply] = durations;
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
        let stages = self.timeline.stages(self.begun, Instant::now);
        (self.report)(stages);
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
        if self.term != term {
            self.term = term;
            // Return the uncommitted writes to the first stage. In a new term they must be sent
            // again, and the time until then counts as waiting for a leader.
            self.writes.passed[Stage::Leader as usize] = self.writes.passed[Stage::Log as usize];
        }

        self.writes.pass(Stage::Leader, sent, || now);
        self.writes.pass(Stage::Log, progress.committed.max(progress.finished), || now);
        // Read the clock again for the last stage. Short commands are applied during the round, and
        // thus after `now`.
        self.writes.pass(Stage::Apply, progress.finished, Instant::now);

        // A read writes nothing to the log, so it passes the first two stages together.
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
    pending: VecDeque<Batch>,
    /// The number of the last batch that has passed each stage.
    passed: [u64; STAGE_COUNT],
}

impl Batches {
    /// Tracks a new batch if it has a timeline. First drops the oldest batches, as long as they are
    /// applied or have no callers left.
    pub(super) fn add(&mut self, number: u64, timeline: Option<Arc<Timeline>>) {
        let applied = self.passed[Stage::Apply as usize];
        while self.pending.front().is_some_and(|oldest| oldest.is_over(applied)) {
            self.pending.pop_front();
        }

        if let Some(timeline) = timeline
            && self.pending.len() < BATCHES_MAX
        {
            self.pending.push_back(Batch { number, timeline });
        }
    }

    /// Ends `stage` for the batches up to the number `through`. Calls `now` only if `through` has
    /// advanced.
    fn pass(&mut self, stage: Stage, through: u64, now: impl FnOnce() -> Instant) {
        let passed = self.passed[stage as usize];
        if through <= passed {
            return;
        }
        self.passed[stage as usize] = through;

        let now = now();
        let first = self.pending.partition_point(|batch| batch.number <= passed);
        for batch in self.pending.range(first..).take_while(|batch| batch.number <= through) {
            batch.timeline.end_stage(stage, now);
        }
    }
}

/// The writes or the reads of one round.
#[derive(Debug)]
struct Batch {
    /// The last sequence number of the writes, or the ticket of the reads.
    number: u64,
    timeline: Arc<Timeline>,
}

impl Batch {
    /// Returns whether the batch is applied, or all its callers have dropped their stopwatches.
    fn is_over(&self, applied: u64) -> bool {
        self.number <= applied || Arc::strong_count(&self.timeline) == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last sequence numbers of the two batches of writes, and the ticket of the reads.
    const FIRST: u64 = 3;
    const SECOND: u64 = 5;
    const READ: u64 = 9;

    /// The second at which the callers look at their stages.
    const END: u64 = 100;

    /// Two batches of writes and one of reads, which all began at second 0.
    struct Requests {
        start: Instant,
        timelines: Timelines,
        first: Arc<Timeline>,
        second: Arc<Timeline>,
        read: Arc<Timeline>,
    }

    impl Requests {
        /// Returns the requests after the first batch was sent at second 1, in term 1.
        fn with_first_sent() -> Self {
            let start = Instant::now();
            let [first, second, read] = [start; 3].map(Timeline::new);

            let mut timelines = Timelines::default();
            timelines.writes.add(FIRST, Some(first.clone()));
            timelines.writes.add(SECOND, Some(second.clone()));
            timelines.reads.add(READ, Some(read.clone()));

            let mut requests = Self { start, timelines, first, second, read };
            requests.advance(1, sent(Term::new(1), FIRST));
            requests
        }

        /// Continues to second 10, when the first batch was committed and the second one was sent.
        fn with_first_committed() -> Self {
            let mut requests = Self::with_first_sent();
            requests
                .advance(10, RequestProgress { committed: FIRST, ..sent(Term::new(1), SECOND) });
            requests
        }

        /// Continues to second 30, when a new leader received the second batch and confirmed the
        /// read.
        fn with_new_leader() -> Self {
            let mut requests = Self::with_first_committed();
            let progress = RequestProgress {
                committed: FIRST,
                confirmed: Some(ReadTicket(READ)),
                ..sent(Term::new(2), SECOND)
            };
            requests.advance(30, progress);
            requests
        }

        fn at(&self, second: u64) -> Instant {
            self.start + Duration::from_secs(second)
        }

        fn advance(&mut self, second: u64, progress: RequestProgress) {
            self.timelines.advance(self.at(second), progress, None);
        }

        fn apply_first(&mut self, second: u64) {
            let now = self.at(second);
            self.timelines.writes.pass(Stage::Apply, FIRST, || now);
        }

        /// Returns the stages of a batch as of the second [`END`].
        fn seconds(&self, timeline: &Timeline) -> Seconds {
            let Stages { leader, log, apply, .. } = timeline.stages(self.start, || self.at(END));
            Seconds { leader: leader.as_secs(), log: log.as_secs(), apply: apply.as_secs() }
        }
    }

    #[derive(Debug, PartialEq, Eq)]
    struct Seconds {
        leader: u64,
        log: u64,
        apply: u64,
    }

    /// Returns the progress of a member that has only sent its writes up to `sequence`.
    fn sent(term: Term, sequence: u64) -> RequestProgress {
        RequestProgress { sent: (term, sequence), committed: 0, finished: 0, confirmed: None }
    }

    #[test]
    fn a_write_waits_for_the_leader_until_it_is_sent() {
        let requests = Requests::with_first_sent();

        assert_eq!(requests.seconds(&requests.first), Seconds { leader: 1, log: 99, apply: 0 });
        assert_eq!(requests.seconds(&requests.second), Seconds { leader: END, log: 0, apply: 0 });
    }

    #[test]
    fn a_write_waits_for_the_log_until_it_is_committed() {
        let requests = Requests::with_first_committed();

        assert_eq!(requests.seconds(&requests.first), Seconds { leader: 1, log: 9, apply: 90 });
        assert_eq!(requests.seconds(&requests.second), Seconds { leader: 10, log: 90, apply: 0 });
    }

    #[test]
    fn only_an_uncommitted_write_waits_again_for_a_new_leader() {
        let requests = Requests::with_new_leader();

        assert_eq!(requests.seconds(&requests.first), Seconds { leader: 1, log: 9, apply: 90 });
        assert_eq!(requests.seconds(&requests.second), Seconds { leader: 30, log: 70, apply: 0 });
    }

    #[test]
    fn a_read_spends_no_time_in_the_log() {
        let requests = Requests::with_new_leader();

        assert_eq!(requests.seconds(&requests.read), Seconds { leader: 30, log: 0, apply: 70 });
    }

    #[test]
    fn the_last_stage_ends_when_the_write_is_applied() {
        let mut requests = Requests::with_new_leader();

        requests.apply_first(50);

        assert_eq!(requests.seconds(&requests.first), Seconds { leader: 1, log: 9, apply: 40 });
    }

    #[test]
    fn applied_and_abandoned_batches_are_forgotten() {
        let mut requests = Requests::with_new_leader();
        requests.apply_first(50);
        drop(requests.second);

        // Add a batch, because finished batches are dropped only then.
        requests.timelines.writes.add(SECOND + 1, None);

        assert!(requests.timelines.writes.pending.is_empty());
    }
}
