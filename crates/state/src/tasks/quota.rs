//! A member's quota, and the task that raises and clears alarms (`docs/operating/quota.md`).
//!
//! A member that exceeds its quota raises the alarm only if it can free nothing. Until then, it
//! compacts the history if the retention allows that, and asks all members to delay new data.
//!
//! A learner proposes nothing, so adding one is harmless. If it cannot hold the data, it stops.
//!
//! As in etcd, a disarmed alarm returns only with the next attempt to add data.
//!
//! Every proposal follows a linearizable read. A member that lags or replays its log would
//! otherwise act on an old usage or an old alarm.
//!
//! **Invariant:** the limit and the usage are local, so they never influence apply. They only
//! decide which operations this member proposes.

use std::time::Duration;

use quorate_proto::entry::{ClearAlarm, Empty, RaiseAlarm, TrimSessions};

use super::compaction::early_target;
use super::{AutoCompaction, Context, Event, Step, Task};
use crate::{Cause, Operation, ServerState};

/// The time between two checks of the usage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a member delays new data after it has applied [`Operation::PauseWrites`].
/// Each check repeats that operation, so a pause ends by itself if its proposer fails.
pub const PAUSE: Duration = Duration::from_millis(500);

/// The longest time for which writes wait while nothing is freed. The alarm then rejects them.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The time between two entries of a full member. Only an applied entry resumes a compaction that a
/// reader has delayed, and a full cluster may have no other entries.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The time between two requests for a checkpoint, while compacted tombstones need much memory.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The number of election timeouts after which the leader manages a silent member's alarm.
const SILENCE_MAX: u32 = 3;

/// The usage of an empty state. It is not 0, because tools divide by it.
const EMPTY_BYTES: u64 = 4096;

/// The divisor of the quota that yields the share of the sessions.
const SESSIONS_DIVISOR: u64 = 4;

/// The memory that sessions may use under any quota, so that retries stay safe.
const SESSION_BYTES_MIN: u64 = 16 << 20;

/// The bytes by which the writes in progress may exceed even a small quota.
const OVERSHOOT_BYTES_MIN: u64 = 16 << 20;

/// A member's quota, and the estimated memory of its state. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The quota.
    pub limit: u64,
    /// The memory of the store, the topics and the users.
    pub data: u64,
    /// The memory of the sessions.
    pub sessions: u64,
    /// The part of `data` that old versions of keys and the list of changes need.
    pub history: u64,
    /// The revision up to which `data` excludes the compacted versions.
    pub freed: i64,
    /// A number that grows while a write waits for memory at this member.
    pub write_waits: u64,
}

impl Usage {
    /// Measures a state.
    #[must_use]
    pub fn of(state: &ServerState, limit: u64) -> Self {
        let (store, status) = (state.store(), state.store().status());
        let (data, sessions) = (state.usage(), state.sessions().usage());
        let history = status.usage.values - status.usage_live;
        Self { limit, data, sessions, history, freed: store.freed(), write_waits: 0 }
    }

    /// Returns the bytes to which the quota applies. Clients cannot delete sessions, so sessions
    /// alone never sustain an alarm.
    #[must_use]
    pub fn used(self) -> u64 {
        EMPTY_BYTES + self.data + self.sessions.min(self.limit / SESSIONS_DIVISOR)
    }

    /// Returns the part of [`Self::used`] that no compaction frees.
    pub(super) fn live(self) -> u64 {
        self.used().saturating_sub(self.history)
    }

    /// Returns whether the state exceeds the quota.
    #[must_use]
    pub fn is_exceeded(self) -> bool {
        self.limit < self.used()
    }

    /// Returns whether the state exceeds the quota by more than the writes in progress explain.
    /// The member then applies a backlog, which no pause of the writes can delay.
    #[must_use]
    pub fn is_far_exceeded(self) -> bool {
        self.limit.saturating_add(OVERSHOOT_BYTES_MIN.max(self.limit / 8)) < self.used()
    }

    /// Returns whether a learner with this usage would harm the cluster as a voter. `voter_quotas`
    /// are the quotas that the voters have published.
    ///
    /// If a voter's quota is no larger, that voter frees memory or raises the alarm in time.
    #[must_use]
    pub fn outgrows_learner(self, voter_quotas: &[u64]) -> bool {
        match voter_quotas.iter().min() {
            Some(smallest) => self.limit < *smallest && self.is_exceeded(),
            None => self.is_far_exceeded(),
        }
    }

    /// Returns the request that trims the sessions, if they exceed their share.
    #[must_use]
    pub fn trim(self) -> Option<TrimSessions> {
        let share = SESSION_BYTES_MIN.max(self.limit / SESSIONS_DIVISOR);
        (share < self.sessions).then_some(TrimSessions { bytes_max: share - share / 16 })
    }

    /// Returns whether a tenth of `quota` is free. The margin prevents a flapping alarm.
    fn can_clear(self, quota: u64) -> bool {
        self.used() <= clear_below(quota)
    }
}

/// Returns the usage at which an alarm for `quota` ends.
fn clear_below(quota: u64) -> u64 {
    quota - quota / 10
}

/// A member, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member's id.
    pub id: u64,
    /// The time since its last message, or [`Duration::MAX`] if the leader does not know it.
    pub silence: Duration,
    /// False if its disk is full. It then cannot propose.
    pub has_disk_space: bool,
}

/// The task that manages the alarms and the size of the sessions. Each check changes at most one
/// alarm. Its runner should wake it as soon as an alarm or a trim is due.
#[derive(Debug)]
pub struct QuotaCheck {
    member: u64,
    silence_max: Duration,
    /// True if the history gives way to new data.
    compacts_early: bool,
    /// The size of the live data, plus that of deleted data which the history may still have.
    /// The deletions before the first step are unknown, so it begins at the whole usage.
    live_peak: u64,
    /// The freed revision and the time at which writes began to wait for a later one.
    waiting: Option<(i64, Duration)>,
    /// The usage at the last step with this member's alarm, until new data is wanted or fits.
    alarmed: Option<Usage>,
    /// The time of this member's next entry during its alarm.
    repeat_at: Duration,
    /// The earliest time for the next checkpoint that frees tombstones.
    checkpoint_at: Duration,
    /// True while this task waits for a trim of the sessions, or for a compaction.
    is_freeing: bool,
}

impl Task for QuotaCheck {
    fn step(&mut self, event: Event, context: &Context<'_>) -> Step {
        if context.is_learner {
            return self.finish_check(context);
        }

        let Context { usage, alarms, .. } = *context;
        self.live_peak = self.live_peak.clamp(usage.live(), usage.used());

        let was_freeing = std::mem::take(&mut self.is_freeing);
        self.waiting.take_if(|(freed, _)| *freed < usage.freed || !usage.is_exceeded());
        self.alarmed.take_if(|then| {
            !usage.is_exceeded() || then.data < usage.data || then.write_waits < usage.write_waits
        });
        if alarms.of(self.member).is_some() || self.alarmed.is_some() {
            self.alarmed = Some(usage);
        }
        let step = match event {
            Event::Woken => {
                let is_due = !alarms.is_empty() || usage.is_exceeded() || usage.trim().is_some();
                (is_due || self.early_target(context).is_some()).then_some(Step::Linearize)
            }
            Event::Linearized => match usage.trim() {
                Some(trim) => {
                    self.is_freeing = true;
                    Some(Step::Propose(Operation::TrimSessions(trim)))
                }
                None => self.check_usage(context),
            },
            // Sessions may exceed their share at every check, so a trim must not end the check.
            // A compaction may have freed too little.
            Event::Applied if was_freeing => self.check_usage(context),
            Event::Members(members) => self.clear_for_absent(context, &members),
            Event::Applied | Event::RenewalsAnswered | Event::Failed => None,
        };
        step.unwrap_or_else(|| self.finish_check(context))
    }
}

impl QuotaCheck {
    /// Returns the task of the member with this id.
    #[must_use]
    pub fn new(member: u64, election_timeout: Duration, mode: Option<AutoCompaction>) -> Self {
        Self {
            member,
            silence_max: SILENCE_MAX * election_timeout,
            compacts_early: matches!(mode, Some(AutoCompaction::UpTo(_))),
            live_peak: u64::MAX,
            waiting: None,
            alarmed: None,
            repeat_at: Duration::ZERO,
            checkpoint_at: Duration::ZERO,
            is_freeing: false,
        }
    }

    fn check_usage(&mut self, context: &Context<'_>) -> Option<Step> {
        let Context { usage, alarms, store, .. } = *context;
        if let Some(revision) = self.early_target(context) {
            self.is_freeing = true;
            self.live_peak = usage.live();
            return Some(Step::CompactEarly(revision));
        }
        if usage.is_exceeded()
            && usage.freed < store.compacted()
            && alarms.of(self.member).is_none()
        {
            let now = (context.clock)();
            let (_, since) = *self.waiting.get_or_insert((usage.freed, now));
            if now < since + WAIT_MAX {
                // This entry also resumes a compaction that a reader has delayed.
                return Some(Step::Propose(Operation::PauseWrites(Empty {})));
            }
        }
        self.check_alarms(context)
    }

    /// Returns the revision to compact at, if the history crowds any quota or sustains an alarm.
    ///
    /// A member that is down must be able to load the state when it returns. If even the live data
    /// exceeds its quota, a shorter history would not help it.
    fn early_target(&self, context: &Context<'_>) -> Option<i64> {
        let limits = context.alarms.iter().filter_map(|(_, cause)| match cause {
            Cause::Quota(quota) => Some(clear_below(quota)),
            Cause::Operator => None,
        });
        let live = context.usage.live();
        let limits = limits.chain(context.quotas.iter().copied().filter(|quota| live < *quota));
        let usage = Usage { limit: limits.fold(context.usage.limit, u64::min), ..context.usage };
        early_target(usage, self.live_peak, &context.store.status()).filter(|_| self.compacts_early)
    }

    fn check_alarms(&mut self, context: &Context<'_>) -> Option<Step> {
        let (Context { usage, alarms, .. }, member) = (*context, self.member);
        let now = (context.clock)();
        let must_raise = match alarms.of(member) {
            None => usage.is_exceeded() && self.alarmed.is_none(),
            Some(Cause::Operator) => false,
            Some(Cause::Quota(_)) if usage.can_clear(usage.limit) => return Some(clear(member)),
            Some(Cause::Quota(_)) if now < self.repeat_at => false,
            // A repeated alarm could overtake `alarm disarm`, and undo it.
            Some(Cause::Quota(quota)) if quota == usage.limit => {
                self.repeat_at = now + REPEAT_INTERVAL;
                return Some(Step::Propose(Operation::PauseWrites(Empty {})));
            }
            Some(Cause::Quota(_)) => true,
        };
        if must_raise {
            self.repeat_at = now + REPEAT_INTERVAL;
            let raise = RaiseAlarm { member, quota: usage.limit };
            return Some(Step::Propose(Operation::RaiseAlarm(raise)));
        }
        let has_others = self.alarms_of_others(context).next().is_some();
        (has_others && context.leader_term.is_some()).then_some(Step::ListMembers)
    }

    /// Clears the alarm of a removed member, or that of a silent member whose quota the state fits.
    /// A member with a full disk is treated as silent.
    fn clear_for_absent(&self, context: &Context<'_>, members: &[MemberHealth]) -> Option<Step> {
        let is_obsolete = |&(id, quota): &(u64, u64)| {
            members.iter().find(|member| member.id == id).is_none_or(|member| {
                let is_silent = self.silence_max <= member.silence || !member.has_disk_space;
                is_silent && context.usage.can_clear(quota)
            })
        };
        self.alarms_of_others(context).find(is_obsolete).map(|(id, _)| clear(id))
    }

    /// Returns the id and the quota of each other member that has raised an alarm.
    fn alarms_of_others(&self, context: &Context<'_>) -> impl Iterator<Item = (u64, u64)> {
        context.alarms.iter().filter_map(|(id, cause)| match cause {
            Cause::Quota(quota) => (id != self.member).then_some((id, quota)),
            Cause::Operator => None,
        })
    }

    fn finish_check(&mut self, context: &Context<'_>) -> Step {
        let (Context { store, usage, .. }, now) = (*context, (context.clock)());
        // The usage omits tombstones, and only checkpoints release the compacted ones.
        if self.checkpoint_at <= now
            && usage.limit / 4 < store.status().usage.tombstones
            && store.retains_tombstones()
        {
            self.checkpoint_at = now + CHECKPOINT_INTERVAL;
            return Step::TakeSnapshot;
        }
        Step::Sleep(Some(now + CHECK_INTERVAL))
    }
}

fn clear(member: u64) -> Step {
    Step::Propose(Operation::ClearAlarm(ClearAlarm { member }))
}

#[cfg(test)]
mod tests {
    use quorate_proto::entry::{ActivateAlarm, DeactivateAlarm};
    use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
    use quorate_replica::RawStateMachine;

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    const QUOTA: u64 = 100_000;
    const SECOND: Duration = Duration::from_secs(1);

    fn member_using(used: u64) -> (Member, QuotaCheck) {
        let usage = Usage { limit: QUOTA, data: used - EMPTY_BYTES, ..Usage::default() };
        (Member { usage, ..Member::leader() }, QuotaCheck::new(1, SECOND, None))
    }

    fn raise(member: u64) -> Operation {
        Operation::RaiseAlarm(RaiseAlarm { member, quota: QUOTA })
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
    fn a_full_learner_proposes_nothing_and_stops_only_if_the_voters_are_larger() {
        let (mut member, mut task) = member_using(QUOTA + 1);
        member.is_learner = true;
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));

        assert!(member.usage.outgrows_learner(&[2 * QUOTA, 3 * QUOTA]));
        assert!(!member.usage.outgrows_learner(&[QUOTA, 3 * QUOTA]));
        assert!(!member.usage.outgrows_learner(&[]));
        assert!(!member_using(QUOTA).0.usage.outgrows_learner(&[2 * QUOTA]));
    }

    /// A follower whose usage is measured, and whose task's proposals are applied.
    struct Follower(Member, QuotaCheck);

    impl Follower {
        fn new(mode: AutoCompaction) -> Self {
            let member = Member { leader_term: None, ..Member::leader() };
            Self(member, QuotaCheck::new(1, SECOND, Some(mode)))
        }

        fn apply(&mut self, operation: Operation) {
            self.0.apply(operation);
            while self.0.state.maintain() {}
            self.0.usage = Usage::of(&self.0.state, QUOTA);
        }

        fn put(&mut self, key: u32) {
            let (key, value) = (key.to_string().into(), vec![0; 800].into());
            self.apply(Operation::Put(PutRequest { key, value, ..PutRequest::default() }));
        }

        /// Runs one check, and returns its proposals.
        fn check(&mut self) -> Vec<Operation> {
            let (mut event, mut proposals) = (Event::Woken, Vec::new());
            for _ in 0..50 {
                let operation = match self.0.step(&mut self.1, event) {
                    Step::Linearize => {
                        event = Event::Linearized;
                        continue;
                    }
                    Step::CompactEarly(revision) => {
                        Operation::Compact(CompactionRequest { revision, physical: false })
                    }
                    Step::Propose(operation) => operation,
                    Step::Sleep(_) => return proposals,
                    step @ (Step::AnswerRenewals
                    | Step::FreeTimers(_)
                    | Step::ListMembers
                    | Step::TakeSnapshot) => panic!("{step:?}"),
                };
                proposals.push(operation.clone());
                self.apply(operation);
                event = Event::Applied;
            }
            panic!("the check never ends: {proposals:?}");
        }

        fn fill(&mut self, key: impl Fn(u32) -> u32) {
            for number in 0..1000 {
                if self.0.usage.is_exceeded() {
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
            let space = QUOTA - follower.0.usage.used() + follower.0.usage.history;
            let mut compactions = 0;
            for number in 0..500 {
                follower.put(number % keys);
                compactions += follower.check().len();
                let history = follower.0.usage.history;
                assert!(history <= space / 4 * 3, "{history} of {space}");
                assert!(compactions == 0 || space / 2 <= history, "{history} of {space}");
            }
            assert!(follower.0.state.alarms().is_empty() && 0 < compactions);
        }
    }

    #[test]
    fn deleted_data_stays_in_the_history_until_writes_need_the_space() {
        for restarts in [false, true] {
            let mut follower = Follower::new(AutoCompaction::default());
            for key in 0.. {
                follower.put(key);
                assert_eq!(follower.check(), []);
                if QUOTA / 5 * 4 < follower.0.usage.used() {
                    break;
                }
            }

            let all = DeleteRangeRequest { key: "0".into(), range_end: "a".into(), prev_kv: false };
            follower.apply(Operation::DeleteRange(all));
            assert!(QUOTA / 4 * 3 < follower.0.usage.history);
            if restarts {
                follower.1 = Follower::new(AutoCompaction::default()).1;
            }

            while follower.0.usage.used() < QUOTA / 10 * 9 {
                assert_eq!(follower.check(), []);
                follower.put(0);
            }
            for _ in 0..50 {
                follower.put(0);
                follower.check();
                assert!(!follower.0.usage.is_exceeded());
            }
            assert!(follower.0.usage.history <= QUOTA / 4 * 3, "the usual limit applies again");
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
    fn live_data_raises_the_alarm_once_no_history_remains_and_a_delete_clears_it() {
        let mut follower = Follower::new(AutoCompaction::default());
        follower.fill(|number| number);
        // A compaction frees a few bytes for each put, even if that created its key.
        (1000..1010).chain([0]).for_each(|key| follower.put(key));
        let proposals = follower.check();
        assert!(matches!(proposals[..], [Operation::Compact(_), Operation::RaiseAlarm(_)]));
        assert_eq!(follower.check(), []);
        let (key, range_end) = ("1".into(), "3".into());
        let delete = DeleteRangeRequest { key, range_end, ..Default::default() };
        follower.apply(Operation::DeleteRange(delete));
        follower.check();
        assert!(follower.0.state.alarms().is_empty());
    }

    #[test]
    fn history_does_not_sustain_the_alarm_of_another_member() {
        let mut follower = Follower::new(AutoCompaction::default());
        (0..40).for_each(|_| follower.put(0));
        assert_eq!(follower.check(), []);
        follower.apply(Operation::RaiseAlarm(RaiseAlarm { member: 2, quota: QUOTA / 4 }));
        follower.check();
        assert!(follower.0.usage.can_clear(QUOTA / 4));
    }

    #[test]
    fn the_history_fits_the_smallest_quota_that_holds_the_live_data() {
        let mut follower = Follower::new(AutoCompaction::default());
        (0..40).for_each(|number| follower.put(number % 10));
        follower.0.quotas = vec![QUOTA / 10, QUOTA];
        assert_eq!(follower.check(), []);
        follower.0.quotas.push(QUOTA / 4);
        follower.check();
        let usage = follower.0.usage;
        assert!(usage.used() < QUOTA / 4 && QUOTA / 20 < usage.history, "{usage:?}");
    }

    #[test]
    fn writes_wait_for_a_view_for_a_limited_time() {
        let pause = || Operation::PauseWrites(Empty {});
        for is_released in [true, false] {
            let mut follower = Follower::new(AutoCompaction::default());
            follower.fill(|_| 0);
            let view = follower.0.state.store().reader().view();
            assert!(matches!(
                follower.check()[..],
                [Operation::Compact(_), Operation::PauseWrites(_)]
            ));
            follower.0.now = WAIT_MAX - SECOND;
            assert_eq!(follower.check(), [pause()], "no more history is lost meanwhile");
            if is_released {
                drop(view);
                assert_eq!(follower.check(), [pause()]);
            }
            follower.0.now = WAIT_MAX;
            assert_eq!(follower.check(), Vec::from_iter((!is_released).then(|| raise(1))));
        }
    }

    #[test]
    fn a_disarmed_alarm_returns_only_for_new_data() {
        let demands: [fn(&mut Usage); 2] = [|it| it.data += 1, |it| it.write_waits += 1];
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
        let pause = Step::Propose(Operation::PauseWrites(Empty {}));
        let (mut member, mut task) = member_using(90_001);
        member.apply(Operation::RaiseAlarm(RaiseAlarm { member: 1, quota: QUOTA / 2 }));
        assert_eq!(check(&member, &mut task), Step::Propose(raise(1)), "the quota has changed");
        member.apply(raise(1));
        member.now = SECOND;
        assert_eq!(check(&member, &mut task), sleep_until(1100));
        member.now = REPEAT_INTERVAL;
        assert_eq!(check(&member, &mut task), pause);
        member.usage.data -= 1;
        assert_eq!(check(&member, &mut task), clear(1));
        assert!(Usage { limit: u64::MAX, data: 1 << 60, ..Usage::default() }.can_clear(u64::MAX));
    }

    #[test]
    fn the_alarms_of_an_operator_are_kept() {
        let (mut member, mut task) = member_using(EMPTY_BYTES);
        for id in [1, 2] {
            member.apply(Operation::ActivateAlarm(ActivateAlarm { member: id }));
        }
        assert_eq!(check(&member, &mut task), sleep_until(100));
    }

    #[test]
    fn the_leader_clears_the_alarm_of_a_member_that_cannot_do_so() {
        let healthy = MemberHealth { id: 2, silence: 2 * SECOND, has_disk_space: true };
        let silent = MemberHealth { silence: 3 * SECOND, ..healthy };
        for (used, other, is_cleared) in [
            (90_000, healthy, false),
            (90_000, silent, true),
            (90_000, MemberHealth { has_disk_space: false, ..healthy }, true),
            (90_001, silent, false),
            (90_001, MemberHealth { id: 3, ..healthy }, true),
        ] {
            let (mut member, mut task) = member_using(used);
            member.apply(raise(2));
            assert_eq!(check(&member, &mut task), Step::ListMembers);
            let step = member.step(&mut task, Event::Members(vec![other]));
            assert_eq!(step, if is_cleared { clear(2) } else { sleep_until(100) }, "{other:?}");
            member.leader_term = None;
            assert_eq!(check(&member, &mut task), sleep_until(100));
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
        member.apply(Operation::RaiseAlarm(RaiseAlarm { member: task.member, quota: 1 }));
        assert_eq!(member.step(&mut task, Event::Applied), clear(task.member));
        assert_eq!(member.step(&mut task, Event::Applied), sleep_until(100));
    }

    #[test]
    fn a_compaction_of_many_tombstones_starts_checkpoints_until_they_are_free() {
        let (mut member, mut task) = member_using(EMPTY_BYTES);
        let key = bytes::Bytes::from(vec![b'k'; 30_000]);
        member.apply(Operation::Put(PutRequest { key: key.clone(), ..Default::default() }));
        drop(member.state.checkpoint(0));
        member.apply(Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() }));
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(100));
        member.apply(Operation::Compact(CompactionRequest { revision: 3, physical: false }));
        for stored in [2, 3] {
            assert_eq!(member.step(&mut task, Event::Woken), Step::TakeSnapshot);
            assert!(matches!(member.step(&mut task, Event::Woken), Step::Sleep(_)));
            drop(member.state.checkpoint(stored));
            member.now += CHECKPOINT_INTERVAL;
        }
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(2100));
    }
}
