//! The task that raises and clears alarms (`docs/reference/limits.md#quota`).
//!
//! [`Space`](crate::space::Space) has the quota of each [`Resource`], and each has its own task.
//! A member has at most one alarm. Any voter clears that alarm once the data fits, because
//! its owner may be slow, down or removed.
//!
//! A member that exceeds its quota raises the alarm only if it cannot free enough. Until then, it
//! compacts the history if the retention allows that, and delays its large writes.
//! If a reader retains that history, it asks all members to delay theirs. If the live data alone
//! exceeds the quota, the history stays.
//!
//! A learner proposes nothing, so adding one is harmless.
//!
//! As in etcd, a disarmed alarm returns only with the next attempt to add data.
//!
//! Every proposal follows a linearizable read. A member that lags or replays its log would
//! otherwise act on an old usage or an old alarm.

use std::time::Duration;

use quorate_proto::entry::{ClearAlarm, PauseWrites, RaiseAlarm};

use super::compaction::early_target;
use super::reclaim::{NO_CHANGE, Reclaim};
use super::{AutoCompaction, Context, Event, Step, Task, next_idle_check};
use crate::space::{Resource, Usage, WAIT_MAX, growth_max};
use crate::{Cause, Operation};

/// The time between two checks of the usage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two entries of a full member. Only an applied entry resumes a compaction that a
/// reader has delayed, and a full cluster may have no other entries.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The task that manages the alarms and the size of the sessions. Each check changes at most one
/// alarm. Its runner should wake it as soon as an alarm or a trim is due.
#[derive(Debug)]
pub struct QuotaCheck {
    member: u64,
    /// True if the history gives way to new data.
    compacts_early: bool,
    /// The size of the live data, plus that of deleted data which the history may still have.
    /// The deletions before the first step are unknown, so it begins at the whole usage.
    live_peak: u64,
    /// The wait of the writes for a compaction to free memory, while it lasts.
    waiting: Option<Wait>,
    /// The usage at the last step with this member's alarm, until new data is wanted or fits.
    alarmed: Option<Usage>,
    /// The time of this member's next entry during its alarm.
    repeat_at: Duration,
    /// True while this task waits for a trim of the sessions, or for a compaction.
    is_freeing: bool,
    /// The usage at the end of the last check.
    last_used: u64,
    reclaim: Reclaim,
}

/// A period in which the writes wait while nothing is freed.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// The freed revision. The wait ends when a later one is freed.
    freed: i64,
    since: Duration,
}

impl Task for QuotaCheck {
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        if context.is_learner {
            return self.finish_check(context);
        }

        self.track_usage(context);

        let was_freeing = std::mem::take(&mut self.is_freeing);
        let step = match event {
            Event::Woken => self.is_check_due(context).then_some(Step::Linearize),
            Event::Linearized => self.begin_check(context),
            // Sessions may exceed their share at every check, so a trim must not end the check.
            // A compaction may have freed too little.
            Event::Applied if was_freeing => self.check_usage(context),
            Event::Applied | Event::Failed => None,
        };

        step.unwrap_or_else(|| self.finish_check(context))
    }
}

impl QuotaCheck {
    /// Returns the task of the member with this id.
    #[must_use]
    pub fn new(member: u64, mode: Option<AutoCompaction>) -> Self {
        Self {
            member,
            compacts_early: matches!(mode, Some(AutoCompaction::UpTo(_))),
            live_peak: u64::MAX,
            waiting: None,
            alarmed: None,
            repeat_at: Duration::ZERO,
            is_freeing: false,
            last_used: 0,
            reclaim: Reclaim::default(),
        }
    }

    /// Updates the fields that depend on earlier usages.
    fn track_usage(&mut self, context: &Context<'_>) {
        let usage = context.usage;
        self.live_peak = self.live_peak.clamp(usage.live(), usage.used());

        // The writes stop waiting for a compaction once it frees memory, or once the data fits.
        if let Some(wait) = self.waiting {
            let has_freed_more = wait.freed < usage.freed;
            if has_freed_more || !usage.is_exceeded() {
                self.waiting = None;
            }
        }

        // A disarmed alarm may return only after an attempt to add data.
        if let Some(earlier) = self.alarmed {
            let wants_new_data =
                earlier.data < usage.data || earlier.write_waits < usage.write_waits;
            if wants_new_data || !usage.is_exceeded() {
                self.alarmed = None;
            }
        }

        // The usage may have shrunk, and the next step must notice any growth from here.
        let has_alarm = context.alarms.of(self.member).is_some();
        if has_alarm || self.alarmed.is_some() {
            self.alarmed = Some(usage);
        }
    }

    /// Returns whether a check might propose anything, and so justifies a linearizable read.
    fn is_check_due(&self, context: &Context<'_>) -> bool {
        let usage = context.usage;
        let may_change_alarm = quota_alarms(context).next().is_some() || usage.is_exceeded();
        may_change_alarm || usage.trim().is_some() || self.early_target(context).is_some()
    }

    /// Returns the first step after the read. A trim of the sessions precedes all others.
    fn begin_check(&mut self, context: &Context<'_>) -> Option<Step> {
        let Some(trim) = context.usage.trim() else { return self.check_usage(context) };

        self.is_freeing = true;
        Some(Step::Propose(Operation::TrimSessions(trim)))
    }

    /// Returns the next step that frees memory, or else the next one that manages an alarm.
    fn check_usage(&mut self, context: &Context<'_>) -> Option<Step> {
        if let Some(revision) = self.early_target(context) {
            self.is_freeing = true;
            self.live_peak = context.usage.live();
            return Some(Step::CompactEarly(revision));
        }

        if let Some(step) = self.await_freeing(context) {
            return Some(step);
        }
        if let Some(step) = self.check_own_alarm(context) {
            return Some(step);
        }
        self.obsolete_alarm(context).map(clear_alarm)
    }

    /// Returns the next step of the wait for a compaction, which may make the alarm unnecessary.
    /// Each is an entry, because only that resumes a compaction which a view has delayed.
    fn await_freeing(&mut self, context: &Context<'_>) -> Option<Step> {
        let Context { usage, alarms, store, .. } = *context;
        let compacted = store.compacted();
        let awaits_freeing = usage.is_exceeded() && usage.freed < compacted;
        if !awaits_freeing || alarms.of(self.member).is_some() {
            return None;
        }

        // With a pause or an alarm, this member's slow checkpoint would quota the whole cluster.
        if usage.may_fit_once_freed(compacted) && !store.is_retained_by_reader() {
            self.waiting = None;
            return Some(Step::Propose(NO_CHANGE));
        }

        let now = (context.clock)();
        let wait = self.waiting.get_or_insert(Wait { freed: usage.freed, since: now });
        if wait.since + WAIT_MAX <= now {
            return None;
        }

        let pause = PauseWrites { growth_max: growth_max(usage, compacted) };
        Some(Step::Propose(Operation::PauseWrites(pause)))
    }

    /// Returns the revision to compact at, if the history crowds the quota or sustains an alarm.
    fn early_target(&self, context: &Context<'_>) -> Option<i64> {
        if !self.compacts_early {
            return None;
        }

        let mut usage = context.usage;
        if quota_alarms(context).next().is_some() {
            usage.quota = usage.clear_at();
        }
        early_target(usage, self.live_peak, &context.store.status())
    }

    /// Returns the step that raises, clears or maintains this member's alarm, if one is due.
    fn check_own_alarm(&mut self, context: &Context<'_>) -> Option<Step> {
        let usage = context.usage;
        let now = (context.clock)();

        let alarm_quota = match context.alarms.of(self.member) {
            // The alarm of an operator or of the other resource already rejects new data.
            Some(cause) => cause.quota_of(usage.resource)?,
            None => {
                let is_disarmed = self.alarmed.is_some();
                if is_disarmed || !usage.is_exceeded() {
                    return None;
                }

                self.repeat_at = now + REPEAT_INTERVAL;
                return Some(raise_alarm(self.member, usage));
            }
        };

        if usage.can_clear() {
            return Some(clear_alarm(self.member));
        }

        if now < self.repeat_at {
            return None;
        }
        self.repeat_at = now + REPEAT_INTERVAL;

        // A repeated alarm could overtake `alarm disarm` and undo it, so only a very different
        // quota is worth that risk. Any other entry also resumes a compaction.
        if alarm_quota.abs_diff(usage.quota) <= alarm_quota / 16 {
            Some(Step::Propose(NO_CHANGE))
        } else {
            Some(raise_alarm(self.member, usage))
        }
    }

    /// Returns another member with an alarm, although the data fits again. That member may be
    /// down, or a slow checkpoint there may retain the deleted data for a long time.
    fn obsolete_alarm(&self, context: &Context<'_>) -> Option<u64> {
        let usage = context.usage;

        for member in quota_alarms(context).filter(|member| *member != self.member) {
            // An explicit quota binds the whole cluster. Any other one was the capacity of the
            // majority, of which this member has a newer figure.
            let quota = match context.alarms.of(member) {
                Some(Cause::Explicit(quota)) => quota.min(usage.quota),
                Some(Cause::Quota(_) | Cause::Disk(_) | Cause::Operator) | None => usage.quota,
            };

            let governing = Usage { quota, ..usage };
            if governing.can_clear() {
                return Some(member);
            }
        }
        None
    }

    /// Returns the last step of a check: a checkpoint if one is due, or else the sleep.
    fn finish_check(&mut self, context: &Context<'_>) -> Step {
        let now = (context.clock)();
        if let Some(step) = self.reclaim.step(context, now) {
            return step;
        }

        // The runner wakes an idle task as soon as the quota is exceeded.
        let used = context.usage.used();
        let has_changed = std::mem::replace(&mut self.last_used, used) != used;
        let is_active = has_changed || self.is_check_due(context);
        Step::Sleep(Some(if is_active { now + CHECK_INTERVAL } else { next_idle_check(now) }))
    }
}

/// Returns the members that have an alarm for the task's resource, in the order of their ids.
fn quota_alarms(context: &Context<'_>) -> impl Iterator<Item = u64> {
    let resource = context.usage.resource;
    context
        .alarms
        .iter()
        .filter_map(move |(member, cause)| cause.quota_of(resource).and(Some(member)))
}

fn raise_alarm(member: u64, usage: Usage) -> Step {
    Step::Propose(Operation::RaiseAlarm(RaiseAlarm {
        member,
        quota: usage.quota,
        is_disk: usage.resource == Resource::Disk,
        is_explicit: usage.is_quota_explicit,
    }))
}

fn clear_alarm(member: u64) -> Step {
    Step::Propose(Operation::ClearAlarm(ClearAlarm { member }))
}

#[cfg(test)]
mod tests {
    use quorate_proto::entry::{ActivateAlarm, DeactivateAlarm, TrimSessions};
    use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
    use quorate_replica::RawStateMachine;
    use quorate_store::{Store, ValueLimits};

    use super::super::fixture::{Member, sleep_until};
    use super::*;
    use crate::ServerState;
    use crate::space::{EMPTY_BYTES, SESSION_BYTES_MIN, Sizes};

    const QUOTA: u64 = 100_000;
    const SECOND: Duration = Duration::from_secs(1);

    fn member_using(used: u64) -> (Member, QuotaCheck) {
        let usage = Usage { quota: QUOTA, data: used - EMPTY_BYTES, ..Usage::default() };
        (Member { usage, ..Member::leader() }, QuotaCheck::new(1, None))
    }

    fn raise(member: u64) -> Operation {
        raise_at(member, QUOTA)
    }

    fn raise_at(member: u64, quota: u64) -> Operation {
        Operation::RaiseAlarm(RaiseAlarm { member, quota, ..RaiseAlarm::default() })
    }

    /// Returns the step that follows the read of a check.
    fn check(member: &Member, task: &mut QuotaCheck) -> Step {
        assert_eq!(member.step(task, Event::Woken), Step::Linearize);
        member.step(task, Event::Linearized)
    }

    #[test]
    fn an_alarm_is_raised_above_the_quota_after_a_read() {
        let (member, mut task) = member_using(QUOTA);
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));

        let (member, mut task) = member_using(QUOTA + 1);
        assert_eq!(check(&member, &mut task), Step::Propose(raise(1)));
        assert_eq!(member.step(&mut task, Event::Failed), sleep_until(100));
    }

    #[test]
    fn a_full_learner_proposes_nothing() {
        let (mut member, mut task) = member_using(QUOTA + 1);
        member.is_learner = true;
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));
    }

    /// A follower whose usage is measured, and whose task's proposals are applied.
    struct Follower {
        member: Member,
        task: QuotaCheck,
    }

    impl Follower {
        fn new(mode: AutoCompaction) -> Self {
            // The values of these tests must count as memory.
            let limits = ValueLimits { inline_bytes_max: 1000, ..ValueLimits::STANDARD };
            let store = Store::with_value_limits(limits);
            let state =
                ServerState::new(store, Default::default(), Default::default(), Default::default());

            let member = Member { leader_term: None, state, ..Member::leader() };
            Self { member, task: QuotaCheck::new(1, Some(mode)) }
        }

        fn apply(&mut self, operation: Operation) {
            self.member.apply(operation);
            while self.member.state.maintain() {}
            self.member.usage = Sizes::of(&self.member.state).usage(Resource::Memory, QUOTA);
        }

        fn put(&mut self, key: u32) {
            let key = key.to_string().into();
            let value = vec![0; 800].into();
            self.apply(Operation::Put(PutRequest { key, value, ..PutRequest::default() }));
        }

        /// Runs one check, and returns its proposals.
        fn check(&mut self) -> Vec<Operation> {
            let mut event = Event::Woken;
            let mut proposals = Vec::new();
            for _ in 0..50 {
                let operation = match self.member.step(&mut self.task, event) {
                    Step::Linearize => {
                        event = Event::Linearized;
                        continue;
                    }
                    Step::CompactEarly(revision) => {
                        Operation::Compact(CompactionRequest { revision, physical: false })
                    }
                    Step::Propose(operation) => operation,
                    Step::Sleep(_) => return proposals,
                    step @ (Step::FreeTimers(_) | Step::TakeCheckpoint) => {
                        panic!("{step:?}")
                    }
                };

                proposals.push(operation.clone());
                self.apply(operation);
                event = Event::Applied;
            }
            panic!("the check never ends: {proposals:?}");
        }

        fn fill(&mut self, key: impl Fn(u32) -> u32) {
            for number in 0..1000 {
                if self.member.usage.is_exceeded() {
                    return;
                }
                self.put(key(number));
            }
        }
    }

    #[test]
    fn the_history_keeps_most_of_the_space_that_the_live_data_leaves() {
        for keys in [1, 30, 60] {
            let mut follower = Follower::new(AutoCompaction::default());
            follower.check();
            (0..keys).for_each(|key| follower.put(key));
            let space = QUOTA - follower.member.usage.used() + follower.member.usage.history;

            let mut compactions = 0;
            for number in 0..500 {
                follower.put(number % keys);
                compactions += follower.check().len();
                let history = follower.member.usage.history;
                assert!(history <= space / 4 * 3, "{history} of {space}");
                assert!(compactions == 0 || space / 2 <= history, "{history} of {space}");
            }
            assert!(follower.member.state.alarms().is_empty() && 0 < compactions);
        }
    }

    #[test]
    fn deleted_data_stays_in_the_history_until_writes_need_the_space() {
        for restarts in [false, true] {
            let mut follower = Follower::new(AutoCompaction::default());
            for key in 0.. {
                follower.put(key);
                assert_eq!(follower.check(), []);
                if QUOTA / 5 * 4 < follower.member.usage.used() {
                    break;
                }
            }

            let all = DeleteRangeRequest { key: "0".into(), range_end: "a".into(), prev_kv: false };
            follower.apply(Operation::DeleteRange(all));
            assert!(QUOTA / 4 * 3 < follower.member.usage.history);
            if restarts {
                follower.task = Follower::new(AutoCompaction::default()).task;
            }

            while follower.member.usage.used() < QUOTA / 10 * 9 {
                assert_eq!(follower.check(), []);
                follower.put(0);
            }
            for _ in 0..50 {
                follower.put(0);
                follower.check();
                assert!(!follower.member.usage.is_exceeded());
            }
            assert!(
                follower.member.usage.history <= QUOTA / 4 * 3,
                "the usual quota applies again"
            );
        }
    }

    #[test]
    fn an_explicit_retention_never_gives_way() {
        for mode in [AutoCompaction::Periodic(3600 * SECOND), AutoCompaction::Revision(1000)] {
            let mut follower = Follower::new(mode);
            follower.fill(|_| 0);
            assert_eq!(follower.check(), [raise(1)]);
        }
    }

    #[test]
    fn live_data_raises_the_alarm_without_a_compaction_and_a_delete_clears_it() {
        let mut follower = Follower::new(AutoCompaction::default());
        follower.fill(|number| number);
        // A compaction frees a few bytes for each put, even if that created its key.
        (1000..1010).chain([0]).for_each(|key| follower.put(key));

        assert_eq!(follower.check(), [raise(1)]);
        assert_eq!(follower.check(), []);

        let delete =
            DeleteRangeRequest { key: "1".into(), range_end: "3".into(), ..Default::default() };
        follower.apply(Operation::DeleteRange(delete));

        follower.check();
        assert!(follower.member.state.alarms().is_empty());
    }

    #[test]
    fn a_quota_that_falls_below_the_live_data_for_a_while_erases_no_history() {
        let mut follower = Follower::new(AutoCompaction::default());
        (0..40).chain(0..10).for_each(|key| follower.put(key));
        assert_eq!(follower.check(), []);

        // The last quota holds the live data, but is too low to end the alarm.
        let live = follower.member.usage.live();
        follower.member.usage.quota = live - 1;
        assert_eq!(follower.check(), [raise_at(1, live - 1)]);
        for quota in [live / 2, live + live / 20] {
            follower.member.usage.quota = quota;
            assert_eq!(follower.check(), []);
        }

        follower.member.usage.quota = QUOTA;
        assert_eq!(follower.check(), [Operation::ClearAlarm(ClearAlarm { member: 1 })]);
    }

    #[test]
    fn the_old_quota_of_a_peer_neither_shortens_the_history_nor_sustains_its_alarm() {
        let mut follower = Follower::new(AutoCompaction::default());
        (0..40).for_each(|_| follower.put(0));
        assert_eq!(follower.check(), []);

        follower.apply(raise_at(2, QUOTA / 4));
        assert_eq!(follower.check(), [Operation::ClearAlarm(ClearAlarm { member: 2 })]);
    }

    #[test]
    fn writes_wait_for_a_view_for_a_limited_time() {
        let pause = || Operation::PauseWrites(PauseWrites { growth_max: 2048 });
        for is_released in [true, false] {
            let mut follower = Follower::new(AutoCompaction::default());
            follower.fill(|_| 0);
            let view = follower.member.state.store().reader().view();
            assert!(matches!(
                follower.check()[..],
                [Operation::Compact(_), Operation::PauseWrites(_)]
            ));

            follower.member.now = WAIT_MAX - SECOND;
            assert_eq!(follower.check(), [pause()], "no more history is lost meanwhile");
            if is_released {
                drop(view);
                assert_eq!(follower.check(), [NO_CHANGE]);
            }

            follower.member.now = WAIT_MAX;
            let expected = if is_released { Vec::new() } else { vec![raise(1)] };
            assert_eq!(follower.check(), expected);
        }
    }

    #[test]
    fn a_checkpoint_causes_neither_a_pause_nor_an_alarm() {
        let mut follower = Follower::new(AutoCompaction::default());
        follower.fill(|_| 0);
        let checkpoint = follower.member.state.checkpoint(&[]);
        assert_eq!(follower.check()[1..], [NO_CHANGE], "after the compaction");

        // A later backup is not the cause either, even if it also retains compacted versions.
        let backup = follower.member.state.store().reader().view();
        let revision = backup.revision();
        follower.apply(Operation::Compact(CompactionRequest { revision, physical: false }));
        follower.member.now = 2 * WAIT_MAX;
        assert_eq!(follower.check(), [NO_CHANGE]);

        drop((checkpoint, backup));
        follower.check();
        assert!(!follower.member.usage.is_exceeded());
    }

    #[test]
    fn a_disarmed_alarm_returns_only_for_new_data() {
        let demands: [fn(&mut Usage); 2] =
            [|usage| usage.data += 1, |usage| usage.write_waits += 1];
        for demand in demands {
            let (mut member, mut task) = member_using(QUOTA + 10);
            assert_eq!(check(&member, &mut task), Step::Propose(raise(1)));
            member.apply(raise(1));
            assert_eq!(member.step(&mut task, Event::Applied), sleep_until(100));

            member.apply(Operation::DeactivateAlarm(DeactivateAlarm { member: 1 }));
            for _ in 0..2 {
                assert_eq!(check(&member, &mut task), sleep_until(100));
                member.usage.data -= 1;
            }

            assert_eq!(check(&member, &mut task), sleep_until(100));
            demand(&mut member.usage);
            assert_eq!(check(&member, &mut task), Step::Propose(raise(1)));
        }
    }

    #[test]
    fn a_full_member_proposes_entries_until_a_tenth_is_free() {
        let (mut member, mut task) = member_using(90_001);
        member.apply(raise_at(1, QUOTA / 2));
        assert_eq!(check(&member, &mut task), Step::Propose(raise(1)), "the quota has changed");

        member.apply(raise(1));
        member.now = SECOND;
        assert_eq!(check(&member, &mut task), sleep_until(1100));

        member.now = REPEAT_INTERVAL;
        assert_eq!(check(&member, &mut task), Step::Propose(NO_CHANGE));

        member.usage.data -= 1;
        assert_eq!(check(&member, &mut task), clear_alarm(1));
        assert!(Usage { quota: u64::MAX, data: 1 << 60, ..Usage::default() }.can_clear());
    }

    #[test]
    fn the_alarms_of_an_operator_are_kept() {
        let (mut member, mut task) = member_using(EMPTY_BYTES);
        for id in [1, 2] {
            member.apply(Operation::ActivateAlarm(ActivateAlarm { member: id }));
        }
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));
    }

    #[test]
    fn any_voter_clears_an_alarm_once_the_data_fits_its_own_quota_and_an_explicit_one() {
        for (quota, is_explicit, used_max) in [
            (QUOTA / 2, false, 90_000),
            (QUOTA * 2, false, 90_000),
            (QUOTA / 2, true, 45_000),
            (QUOTA * 2, true, 90_000),
        ] {
            // The peer raises the alarm itself, so its entry must record the kind of its quota.
            let (mut peer, _) = member_using(quota + 1);
            peer.usage.resource = Resource::Disk;
            peer.usage.quota = quota;
            peer.usage.is_quota_explicit = is_explicit;
            let Step::Propose(alarm) = check(&peer, &mut QuotaCheck::new(2, None)) else {
                panic!("the peer raises no alarm");
            };

            for (used, expected) in [(used_max, clear_alarm(2)), (used_max + 1, sleep_until(100))] {
                let (mut member, mut task) = member_using(used);
                member.usage.resource = Resource::Disk;
                member.leader_term = None;
                member.apply(alarm.clone());

                assert_eq!(check(&member, &mut task), expected, "{alarm:?}");
            }
        }
    }

    #[test]
    fn sessions_are_trimmed_and_never_sustain_an_alarm() {
        let (mut member, mut task) = member_using(EMPTY_BYTES);
        member.usage.sessions = SESSION_BYTES_MIN;
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));

        member.usage.sessions += 1;
        let trim = Operation::TrimSessions(TrimSessions { bytes_max: 15 << 20 });
        assert_eq!(check(&member, &mut task), Step::Propose(trim));

        // The check continues after the trim.
        member.apply(raise_at(task.member, 1));
        assert_eq!(member.step(&mut task, Event::Applied), clear_alarm(task.member));
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(100));
    }
}
