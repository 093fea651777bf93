//! Shrinks a failing schedule to a small one that fails in the same way.
//!
//! A generated schedule may have a hundred faults, of which two or three matter. The search removes
//! faults in ever smaller groups (delta debugging). It then removes members, clients, message
//! faults and idle time, with the most promising steps first.
//!
//! Each candidate schedule is run, and is kept only if the same checker fails. Every candidate is
//! valid and strictly simpler than the schedule that it replaces, so the search terminates.
//! Shrinking is deterministic.

use std::collections::BTreeSet;

use crate::checkers::Checker;
use crate::clients::{BYTES_ENOUGH, SESSIONS_ENOUGH};
use crate::runner::{Failure, record_workload, run_workload};
use crate::schedule::{Action, Fault, Limits, Rates, Schedule, Settings, mix};
use crate::workload::Workload;
use crate::world::Time;

/// The progress of shrinking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of runs.
    pub runs: u32,
    /// The maximum number of runs.
    pub budget: u32,
    /// The number of faults in the smallest known schedule.
    pub faults: usize,
    /// The number of events until that schedule fails.
    pub events: u64,
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest schedule that was found, with a recording of its run.
    pub schedule: Schedule,
    /// The failure, or `None` if even the original schedule did not fail again.
    pub failure: Option<Failure>,
    /// The number of runs used, excluding those for the recording.
    pub runs: u32,
    /// True if the search ran out of candidates before it ran out of budget.
    pub is_smallest: bool,
}

/// The default number of runs for shrinking.
pub const SHRINK_BUDGET: u32 = 400;

/// The number of alternative seeds that `try_other_seeds` tries for each candidate.
const SEED_TRIALS: u64 = 8;

/// The number of faults, from the start of the schedule, that `try_other_seeds` tries to move
/// earlier.
const MOVED_MAX: usize = 3;

/// Finds a smaller schedule that fails in the same way with `workload`, in at most `budget` runs.
pub(crate) fn shrink_workload<W: Workload>(
    workload: &W,
    schedule: &Schedule,
    failure: &Failure,
    budget: u32,
    progress: &mut dyn FnMut(&Progress),
) -> Shrunk {
    let mut best = Schedule { recording: None, ..schedule.clone() };
    best.faults.sort_by_key(|fault| fault.at);

    let mut search = Search {
        workload,
        best,
        failure: failure.clone(),
        first_seed: schedule.seed,
        tried: BTreeSet::new(),
        runs: 0,
        budget,
        progress,
    };

    while search.round() || search.try_other_seeds() {}
    let is_smallest = !search.is_spent();

    let (schedule, outcome) = record_workload(workload, &search.best);
    Shrunk { schedule, failure: outcome.failure, runs: search.runs, is_smallest }
}

struct Search<'a, W> {
    workload: &'a W,
    /// The smallest known schedule.
    best: Schedule,
    /// The failure of `best`.
    failure: Failure,
    /// The original seed, from which other seeds are derived.
    first_seed: u64,
    /// Every candidate that was run.
    tried: BTreeSet<String>,
    runs: u32,
    budget: u32,
    progress: &'a mut dyn FnMut(&Progress),
}

impl<W: Workload> Search<'_, W> {
    /// Tries every simplification once, and returns whether any succeeded.
    fn round(&mut self) -> bool {
        let before = self.best.clone();

        // Without some faults, the failure may occur later. A shortened run would then miss it.
        self.drop_faults();
        self.shorten();
        self.try_all(without_spares);
        self.try_all(without_members);
        self.try_each(CLIENTS);
        self.try_each(RATES);
        self.try_each(SETTINGS);
        self.try_faults(sooner);
        self.try_faults(weaker);

        self.best != before
    }

    /// Retries the large simplifications, such as removing members, with other seeds. They alter
    /// the timing of the run, so a timing-dependent failure may recur only with a different seed.
    fn try_other_seeds(&mut self) -> bool {
        let each = [CLIENTS, RATES, SETTINGS].concat();
        let mut candidates = without_members(&self.best);
        candidates.extend(each.iter().map(|change| {
            let mut candidate = self.best.clone();
            change(&mut candidate);
            candidate
        }));
        candidates.extend(without_some_faults(&self.best));
        let first = 0..self.best.faults.len().min(MOVED_MAX);
        candidates.extend(first.flat_map(|number| sooner(&self.best, number)));
        candidates.retain(|candidate| *candidate != self.best);

        candidates.into_iter().any(|candidate| {
            (1..=SEED_TRIALS).any(|trial| {
                let seed = mix(self.first_seed ^ trial);
                self.attempt(Schedule { seed, ..candidate.clone() })
            })
        })
    }

    /// Ends the fault phase at the time of the failure.
    fn shorten(&mut self) {
        let duration = self.best.settings.duration;
        if self.failure.at < duration {
            self.attempt(until(&self.best, self.failure.at + 1));
        }

        // Also try to end the fault phase earlier. The run may still fail, for example during the
        // healing.
        self.try_all(shorter);
    }

    /// Removes faults in groups of decreasing size: all, halves, quarters, down to single faults.
    fn drop_faults(&mut self) {
        let mut size = self.best.faults.len();
        while size > 0 && !self.is_spent() {
            let mut at = 0;
            while at < self.best.faults.len() {
                let end = self.best.faults.len().min(at + size);
                let mut candidate = self.best.clone();
                candidate.faults.drain(at..end);
                if !self.attempt(candidate) {
                    at = end;
                }
            }

            size /= 2;
        }
    }

    /// Applies each change repeatedly, as long as the schedule still fails.
    fn try_each(&mut self, changes: &[fn(&mut Schedule)]) {
        for change in changes {
            loop {
                let mut candidate = self.best.clone();
                change(&mut candidate);
                if !self.attempt(candidate) {
                    break;
                }
            }
        }
    }

    /// Tries candidates in order. After a success, starts again from the new schedule.
    fn try_all(&mut self, candidates: fn(&Schedule) -> Vec<Schedule>) {
        while candidates(&self.best).into_iter().any(|candidate| self.attempt(candidate)) {}
    }

    /// Tries the candidates for each fault, like `try_all`.
    fn try_faults(&mut self, candidates: fn(&Schedule, usize) -> Vec<Schedule>) {
        for number in 0..self.best.faults.len() {
            while candidates(&self.best, number).into_iter().any(|one| self.attempt(one)) {}
        }
    }

    /// Runs a candidate and keeps it if it reproduces the failure.
    fn attempt(&mut self, candidate: Schedule) -> bool {
        let text = format!("{candidate:?}");
        if self.is_spent() || candidate == self.best || !self.tried.insert(text) {
            return false;
        }

        self.runs += 1;
        let outcome = run_workload(self.workload, &candidate, None, 0);
        let failure = outcome.failure.filter(|failure| is_same(failure, &self.failure));

        let is_better = failure.is_some();
        if let Some(failure) = failure {
            self.failure = failure;
            self.best = candidate;
        }

        (self.progress)(&Progress {
            runs: self.runs,
            budget: self.budget,
            faults: self.best.faults.len(),
            events: self.failure.event,
        });

        is_better
    }

    fn is_spent(&self) -> bool {
        self.runs >= self.budget
    }
}

/// Returns whether two failures probably have the same cause. The checkers must be equal, and
/// assertions must also have the same location.
fn is_same(one: &Failure, other: &Failure) -> bool {
    one.checker == other.checker
        && (one.checker != Checker::Assertion || location(&one.message) == location(&other.message))
}

/// Returns the source location at the end of an assertion's message.
fn location(message: &str) -> Option<&str> {
    let (_, location) = message.strip_suffix(')')?.rsplit_once('(')?;
    location.contains(".rs:").then_some(location)
}

/// Changes that reduce the client load.
const CLIENTS: &[fn(&mut Schedule)] = &[
    |schedule| schedule.settings.clients = 0,
    |schedule| schedule.settings.clients = schedule.settings.clients.min(1),
    |schedule| schedule.settings.clients = schedule.settings.clients.div_ceil(2),
    |schedule| schedule.settings.operations = 1,
    |schedule| schedule.settings.operations = schedule.settings.operations.div_ceil(2),
    |schedule| schedule.settings.outstanding = 1,
    |schedule| schedule.settings.sessions = 0,
];

/// Changes that reduce message faults.
const RATES: &[fn(&mut Schedule)] = &[
    |schedule| schedule.rates = Rates::default(),
    |schedule| schedule.rates.loss = 0,
    |schedule| schedule.rates.duplicate = 0,
    |schedule| schedule.rates.replay = 0,
    |schedule| schedule.rates.damage = 0,
    |schedule| schedule.rates.delay = 0,
    |schedule| schedule.rates.loss /= 2,
    |schedule| schedule.rates.duplicate /= 2,
    |schedule| schedule.rates.replay /= 2,
    |schedule| schedule.rates.damage /= 2,
    |schedule| schedule.rates.delay /= 2,
];

/// Changes that make a run easier to follow. Limits are raised so that they become irrelevant.
const SETTINGS: &[fn(&mut Schedule)] = &[
    |schedule| schedule.settings = plain(&schedule.settings),
    |schedule| schedule.settings.in_order = true,
    |schedule| schedule.settings.even = true,
    |schedule| schedule.settings.jitter = 0,
    |schedule| schedule.settings.death_is_noticed = true,
    |schedule| schedule.settings.append_entries = plain(&schedule.settings).append_entries,
    |schedule| schedule.settings.append_bytes = plain(&schedule.settings).append_bytes,
    |schedule| schedule.settings.inflight = plain(&schedule.settings).inflight,
    |schedule| schedule.settings.segment_bytes = plain(&schedule.settings).segment_bytes,
    |schedule| schedule.settings.snapshot_bytes = 0,
    |schedule| schedule.settings.trailing_bytes = 0,
    |schedule| schedule.settings.part_bytes = plain(&schedule.settings).part_bytes,
    |schedule| schedule.settings.cache_bytes = plain(&schedule.settings).cache_bytes,
    |schedule| schedule.settings.proposals = plain(&schedule.settings).proposals,
    |schedule| schedule.settings.sessions_max = plain(&schedule.settings).sessions_max,
    |schedule| schedule.settings.session_replies = plain(&schedule.settings).session_replies,
    |schedule| schedule.settings.session_bytes = plain(&schedule.settings).session_bytes,
    |schedule| schedule.settings.reply_bytes = plain(&schedule.settings).reply_bytes,
    |schedule| schedule.settings.limits = Limits::STANDARD,
    |schedule| schedule.settings.users = false,
    |schedule| schedule.settings.all_requests = false,
    |schedule| schedule.settings.key_bytes = 0,
    |schedule| schedule.settings.one_read = false,
    |schedule| schedule.settings.shared_sessions = false,
    |schedule| schedule.settings.slow_jobs = 0,
    |schedule| schedule.settings.checkpoint_errors = 0,
    |schedule| schedule.settings.slow_writes = 0,
    |schedule| schedule.settings.priorities.clear(),
    |schedule| schedule.settings.lease = 0,
    |schedule| schedule.settings.cut_is_noticed = false,
    |schedule| schedule.settings.quiet = 0,
    |schedule| schedule.settings.keys = plain(&schedule.settings).keys,
    |schedule| schedule.settings.value_bytes = plain(&schedule.settings).value_bytes,
];

/// Returns the settings with all unusual values replaced.
fn plain(settings: &Settings) -> Settings {
    Settings {
        even: true,
        in_order: true,
        jitter: 0,
        death_is_noticed: true,
        append_entries: settings.append_entries.max(4096),
        append_bytes: settings.append_bytes.max(1 << 20),
        inflight: settings.inflight.max(16),
        segment_bytes: settings.segment_bytes.max(8 << 20),
        cache_bytes: settings.cache_bytes.max(4 << 20),
        proposals: settings.proposals.max(16 << 10),
        sessions_max: settings.sessions_max.max(SESSIONS_ENOUGH),
        session_replies: settings.session_replies.max(1024),
        session_bytes: settings.session_bytes.max(BYTES_ENOUGH),
        reply_bytes: settings.reply_bytes.max(1 << 20),
        keys: settings.keys.min(3),
        value_bytes: settings.value_bytes.min(8),
        ..settings.clone()
    }
}

/// Ends the fault phase at `end`, which must not be 0, and drops later faults.
fn until(schedule: &Schedule, end: Time) -> Schedule {
    let mut schedule = schedule.clone();
    schedule.settings.duration = end;
    schedule.faults.retain(|fault| fault.at < end);
    schedule
}

/// Returns candidates whose fault phase is shorter by a half, a quarter or an eighth.
fn shorter(schedule: &Schedule) -> Vec<Schedule> {
    let duration = schedule.settings.duration;
    let ends = [duration / 2, duration / 4 * 3, duration / 8 * 7];
    ends.into_iter().map(|end| until(schedule, end.max(1))).collect()
}

/// Returns candidates without a half or a quarter of the faults.
fn without_some_faults(schedule: &Schedule) -> Vec<Schedule> {
    let length = schedule.faults.len();
    let parts = [(0, 2), (1, 2), (0, 4), (1, 4), (2, 4), (3, 4)];
    let without = |(part, parts): (usize, usize)| {
        let mut fewer = schedule.clone();
        fewer.faults.drain(length * part / parts..length * (part + 1) / parts);
        fewer
    };
    parts.into_iter().map(without).collect()
}

/// Returns candidates with three or five members, dropping the members that the fewest faults name.
/// Clusters of an even size or a single member are avoided, because they may fail for different
/// reasons.
fn without_members(schedule: &Schedule) -> Vec<Schedule> {
    let members = schedule.settings.members;
    let mut order: Vec<usize> = (1..=members).collect();
    order.sort_by_key(|member| {
        let faults = schedule.faults.iter().filter(|fault| fault.action.names().contains(member));
        (faults.count(), usize::MAX - member)
    });

    let sizes = [3, 5].into_iter().filter(|size| *size < members);
    let smaller = sizes.map(|size| {
        let mut gone = order[..members - size].to_vec();
        gone.sort_unstable();
        let mut smaller = schedule.clone();
        // Remove the highest number first, so that the lower numbers stay valid.
        gone.into_iter().rev().for_each(|member| remove(&mut smaller, member));
        smaller
    });
    smaller.collect()
}

/// Returns candidates with fewer spare members.
fn without_spares(schedule: &Schedule) -> Vec<Schedule> {
    let spares = schedule.settings.spares;
    let fewer = [0, spares / 2, spares.saturating_sub(1)].into_iter().filter(|left| *left < spares);
    let fewer = fewer.map(|left| {
        let mut fewer = schedule.clone();
        while left < fewer.settings.spares {
            let last = fewer.settings.all();
            forget(&mut fewer, last);
            fewer.settings.spares -= 1;
        }
        fewer
    });
    fewer.collect()
}

/// Removes a member and its faults.
fn remove(schedule: &mut Schedule, gone: usize) {
    schedule.settings.members -= 1;
    forget(schedule, gone);
}

/// Removes the faults that name a member, and renumbers the members after it.
fn forget(schedule: &mut Schedule, gone: usize) {
    for fault in &mut schedule.faults {
        if let Action::Cut { links, .. } = &mut fault.action {
            links.retain(|(from, to)| *from != gone && *to != gone);
        }
    }

    schedule.faults.retain(|fault| {
        if let Action::Cut { links, .. } = &fault.action {
            return !links.is_empty();
        }
        !fault.action.names().contains(&gone)
    });

    let move_up = |member: &mut usize| *member -= usize::from(*member > gone);
    for fault in &mut schedule.faults {
        fault.action.for_each_name(move_up);
    }
}

/// Returns candidates in which a fault and all later faults occur earlier.
fn sooner(schedule: &Schedule, number: usize) -> Vec<Schedule> {
    let before = number.checked_sub(1).map_or(0, |before| schedule.faults[before].at);
    let gap = schedule.faults[number].at - before;
    if gap < schedule.settings.election_timeout / 2 {
        return Vec::new();
    }

    let by = |cut: Time| {
        let mut sooner = schedule.clone();
        for fault in &mut sooner.faults[number..] {
            fault.at -= cut;
        }
        sooner.settings.duration = sooner.settings.duration.saturating_sub(cut).max(1);
        sooner
    };
    vec![by(gap), by(gap / 8 * 7), by(gap / 2)]
}

/// Returns candidates in which a fault has half of its links, half of its duration, or no crash.
fn weaker(schedule: &Schedule, number: usize) -> Vec<Schedule> {
    let fault = &schedule.faults[number];
    let mut weaker: Vec<Action> = Vec::new();

    if let Action::Cut { links, lasting } = &fault.action
        && links.len() > 1
    {
        let (some, others) = links.split_at(links.len() / 2);
        for links in [some, others] {
            weaker.push(Action::Cut { links: links.to_vec(), lasting: *lasting });
        }
    }

    if let Action::Change { change, of_any, lasting, down, salt } = fault.action
        && (of_any || 0 < down)
    {
        weaker.push(Action::Change { change, of_any: false, lasting, down: 0, salt });
    }

    let mut shorter = fault.action.clone();
    if let Some(time) = shorter.time_mut()
        && *time > schedule.settings.election_timeout / 2
    {
        *time /= 2;
        weaker.push(shorter);
    }

    let with = |action| {
        let mut candidate = schedule.clone();
        candidate.faults[number] = Fault { at: fault.at, action };
        candidate
    };
    weaker.into_iter().map(with).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::profile::Profile;

    fn with(faults: impl IntoIterator<Item = Action>) -> Schedule {
        let mut schedule = Schedule::generate(&Profile::Calm, 1, None);
        let at = |(number, action): (Time, _)| Fault { at: 1_000_000 * (1 + number), action };
        schedule.faults = (0..).zip(faults).map(at).collect();
        schedule
    }

    #[test]
    fn removing_a_member_renumbers_the_faults() {
        let links = vec![(1, 2), (2, 3), (3, 5), (5, 1)];
        let mut schedule = with([
            Action::Wipe { member: 2, down: 1 },
            Action::Wipe { member: 5, down: 1 },
            Action::Cut { links, lasting: 7 },
            Action::Cut { links: vec![(2, 4)], lasting: 7 },
            Action::Reset { from: 3, to: 2 },
            Action::Reset { from: 3, to: 1 },
            Action::CrashAll { down: 1, salt: 1 },
        ]);

        remove(&mut schedule, 2);
        assert_eq!(schedule.settings.members, 4);
        let left: Vec<_> = schedule.faults.into_iter().map(|fault| fault.action).collect();
        assert_eq!(
            left,
            [
                Action::Wipe { member: 4, down: 1 },
                Action::Cut { links: vec![(2, 4), (4, 1)], lasting: 7 },
                Action::Reset { from: 2, to: 1 },
                Action::CrashAll { down: 1, salt: 1 },
            ]
        );
    }

    #[test]
    fn removing_spares_drops_only_their_faults() {
        let mut schedule = with([
            Action::Pause { member: 5, lasting: 1 },
            Action::Pause { member: 6, lasting: 1 },
            Action::Cut { links: vec![(1, 2), (8, 1)], lasting: 7 },
            Action::Pause { member: 8, lasting: 1 },
        ]);
        schedule.settings.spares = 3;

        let fewer = without_spares(&schedule);
        let left = |schedule: &Schedule| (schedule.settings.spares, schedule.faults.len());
        assert_eq!(fewer.iter().map(left).collect::<Vec<_>>(), [(0, 2), (1, 3), (2, 3)]);
        let cut = Action::Cut { links: vec![(1, 2)], lasting: 7 };
        assert_eq!(fewer[0].faults[1].action, cut);
        assert_eq!(without_spares(&fewer[0]), []);
    }

    #[test]
    fn the_members_that_the_fewest_faults_name_go_first() {
        let schedule = with([1, 3, 5, 5, 1].map(|member| Action::Pause { member, lasting: 1 }));
        let smaller = without_members(&schedule);
        assert_eq!(smaller.len(), 1);
        let members: Vec<_> =
            smaller[0].faults.iter().flat_map(|fault| fault.action.names()).collect();
        assert_eq!((smaller[0].settings.members, members), (3, vec![1, 2, 3, 3, 1]));
        assert_eq!(without_members(&smaller[0]), []);
    }

    #[test]
    fn moved_faults_keep_their_order() {
        let schedule = with([1, 2, 3].map(|member| Action::Wipe { member, down: 1 }));
        for number in 0..3 {
            for sooner in sooner(&schedule, number) {
                assert!(sooner.faults.is_sorted_by_key(|fault| fault.at));
                assert!(sooner.settings.duration < schedule.settings.duration);
                assert_eq!(sooner.faults[..number], schedule.faults[..number]);
            }
        }
    }

    #[test]
    fn every_step_is_valid_and_terminates() {
        for seed in 1..5 {
            let first = Schedule::generate(&Profile::Storm, seed, Some(10_000_000));

            for change in [CLIENTS, RATES, SETTINGS].concat() {
                let mut schedule = first.clone();
                let mut times = 0;
                loop {
                    let before = schedule.clone();
                    change(&mut schedule);
                    assert_eq!(schedule.check(), Ok(()));
                    if schedule == before {
                        break;
                    }
                    times += 1;
                    assert!(times < 40, "it does not end");
                }
            }

            let all = [without_spares(&first), without_members(&first), shorter(&first)].concat();
            let each = (0..first.faults.len())
                .flat_map(|number| [sooner(&first, number), weaker(&first, number)].concat());
            for schedule in all.into_iter().chain(each) {
                assert_ne!(schedule, first);
                assert_eq!(schedule.check(), Ok(()));
            }
        }
    }
}
