//! The task that fills the member's record of events, and its figures
//! (docs/operating/monitoring.md).
//!
//! It compares the member's state once in each second, together with the other periodic work. An
//! idle member therefore wakes up no more often. Only an election is recorded at once.

mod outages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::internal::{Impairment, NodeId};
use quorate_node::{Halted, MemberInfo, Version};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use self::outages::{Duty, Outages, PeerSample};
use super::collect;
use super::gather::cluster::STATUS_CALL;
use super::model::{Role, Status};
use super::probes::public_reason;
use super::topics::Survey;
use super::verdict::{Check, Finding, Severity, findings_of};
use crate::common::duration::millis;
use crate::common::hex_id;
use crate::events::{Circumstance, EventKind, Observation};
use crate::figures::{Buckets, Point, Sample, Space};
use crate::member::LocalMember;

/// The longest time between two looks at the member.
const INTERVAL: Duration = Duration::from_secs(1);

/// A look that is this late shows that the process was paused.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// The time after a start in which it is ordinary to catch up, in election timeouts.
const START_TIMEOUTS: u32 = 5;

/// The time for which a look waits for a silent peer.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// The time for which a stop waits for the file of events.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of looks for each survey of the topics, which reads all of them.
const LOOKS_PER_SURVEY: u64 = 4;

/// The subject of a requested stop.
const STOPPED: &str = "has stopped";

/// The circumstances of a member's start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    /// True if the data directory had no data.
    pub(crate) is_empty: bool,
    /// True at the first start after a restore.
    pub(crate) is_restored: bool,
    pub(crate) forces_new_cluster: bool,
}

/// Records the member's start, and then its events and figures until the node stops.
pub(crate) async fn run(member: Arc<LocalMember>, start: Start) {
    record_start(&member, start);

    // The loops are separate, because a hung disk or driver must not stop the observations.
    tokio::join!(
        follow_elections(&member),
        follow_members(&member),
        observe(&member),
        save_changes(&member),
    );
}

/// Records that the member has stopped, and saves its events. Later calls only wait for the first.
pub(crate) async fn record_stop(member: &Arc<LocalMember>, halted: &Halted) {
    let record = || async {
        let name = Some(member.identity.name.as_str());
        let event = if *halted == Halted::Requested {
            Observation::new(EventKind::Stopped, name, STOPPED)
        } else {
            let subject = format!("has stopped: {}", public_reason(halted));
            Observation::new(EventKind::Stopped, name, subject).with(Circumstance::Unplanned)
        };

        member.record(event);
        timeout(SAVE_TIMEOUT, save(member)).await.ok();
    };

    member.telemetry.has_recorded_stop.get_or_init(record).await;
}

/// Records that the member `name` stops on request, which the caller knows.
pub(crate) fn record_stop_of(member: &LocalMember, name: &str) {
    member.record(Observation::new(EventKind::Stopped, Some(name), STOPPED));
}

fn record_start(member: &LocalMember, start: Start) {
    let name = Some(member.identity.name.as_str());
    let is_lifecycle = |event: &&Observation| {
        matches!(event.kind, EventKind::Started | EventKind::Stopped)
            && event.member.as_deref() == name
    };
    let events = member.telemetry.events.all();

    let started = |detail: &str| {
        let subject = format!("has started with release {}{detail}", env!("CARGO_PKG_VERSION"));
        Observation::new(EventKind::Started, name, subject)
    };

    let event = match events.iter().rfind(is_lifecycle).map(|event| event.kind) {
        _ if start.is_restored => started(" on data that was restored from a backup"),
        _ if start.is_empty => {
            started(" on an empty data directory").with(Circumstance::EmptyDirectory)
        }
        None => started(", and has no earlier events"),
        Some(EventKind::Started) => {
            started(", after a crash, a kill or a loss of power").with(Circumstance::Unplanned)
        }
        Some(_) => started(""),
    };

    // The time of a file says nothing about a member that has other data now.
    let has_same_data = !start.is_empty && !start.is_restored;
    let downtime = member.telemetry.events.downtime.filter(|_| has_same_data);
    member.record(Observation { duration_ms: downtime.map(millis), ..event });

    if start.forces_new_cluster {
        let subject = "has removed all other members, because of --force-new-cluster";
        member.record(Observation::new(EventKind::Member, name, subject));
    }
}

/// Records each leader that this member finds, with the time that it has spent without one. A
/// return to the same leader counts too, because it ends an absence.
async fn follow_elections(member: &LocalMember) {
    let mut leadership = member.node.leadership();

    loop {
        let current = *leadership.borrow_and_update();
        if let Some(leader) = current.leader {
            let found_at = Instant::now();
            let duration_ms = member.node.outage_before(current.term).map(millis);

            let members = member.node.members().await.unwrap_or_default();
            let voters = members.iter().filter(|info| info.is_voter).count();
            let voters = (voters > 0).then_some(voters);

            let name = member.data.names.of(NodeId::new(leader));
            let subject = format!("term {}", current.term);
            let event = Observation::new(EventKind::Leader, Some(&name), subject);
            member.record_earlier(Observation { duration_ms, voters, ..event }, found_at.elapsed());
        }

        let Ok(()) = leadership.changed().await else { return };
    }
}

/// Records the changes of the members and of the cluster version.
async fn follow_members(member: &LocalMember) {
    let mut known: Option<Composition> = None;
    let mut applied_index = 0;

    loop {
        member.lease_timers.until_idle_check().await;

        // A member that is behind would record the changes late. The others have their true times.
        let impairment = member.availability().impairment();
        if matches!(impairment, Some(Impairment::CatchingUp | Impairment::NoLeader)) {
            known = None;
            continue;
        }

        // Only an entry changes them, so an idle member need not wake its driver.
        let node = member.node.status();
        if known.is_some() && node.applied_index == applied_index {
            continue;
        }

        let Ok(members) = member.node.members().await else { return };
        let voters = members.iter().filter(|info| info.is_voter).map(|info| info.id);
        *member.telemetry.voters.lock() = voters.collect();

        let current = Composition::new(member, members, node.cluster_version);
        for event in known.iter().flat_map(|known| current.changes_since(known)) {
            member.record(event);
        }
        known = Some(current);
        applied_index = node.applied_index;
    }
}

/// The members with their names, and the cluster version.
struct Composition {
    members: BTreeMap<u64, (String, MemberInfo)>,
    version: Version,
}

impl Composition {
    fn new(member: &LocalMember, members: Vec<MemberInfo>, version: Version) -> Self {
        let named =
            |info: MemberInfo| (info.id, (member.data.names.of(NodeId::new(info.id)), info));
        Self { members: members.into_iter().map(named).collect(), version }
    }

    fn changes_since(&self, earlier: &Self) -> Vec<Observation> {
        let change = |name: &str, subject| Observation::new(EventKind::Member, Some(name), subject);
        let mut events = Vec::new();

        for (id, (name, info)) in &self.members {
            let urls = info.urls.join(",");
            let before = earlier.members.get(id).map(|(_, before)| before);

            match before {
                None => {
                    let will_vote = info.is_voter || info.awaits_promotion;
                    let kind = if will_vote { "member" } else { "learner" };
                    events.push(change(name, format!("was added as a {kind} at {urls}")));
                }
                Some(before) if before.urls != info.urls => {
                    events.push(change(name, format!("has moved to {urls}")));
                }
                Some(_) => {}
            }
            if info.is_voter && !before.is_some_and(|before| before.is_voter) {
                events.push(change(name, "has become a voter".to_owned()));
            }
        }

        let removed = earlier.members.iter().filter(|(id, _)| !self.members.contains_key(id));
        for (_, (name, _)) in removed {
            events.push(change(name, "was removed".to_owned()).with(Circumstance::Removal));
        }

        if self.version != earlier.version {
            let subject = format!("The cluster version has risen to {}.", self.version);
            events.push(Observation::new(EventKind::Version, None, subject));
        }
        events
    }
}

/// The number of full topics at the last survey, and the facts from which it follows.
#[derive(Debug, Default)]
struct FullTopics {
    count: usize,
    applied_index: u64,
    usage_max: u64,
}

impl FullTopics {
    /// Repeats the survey if its result may differ. An idle member thus visits no topic.
    fn update(&mut self, member: &LocalMember) {
        let applied_index = member.node.status().applied_index;
        let usage_max = member.data.space.topics_usage_max();
        if applied_index == self.applied_index && usage_max == self.usage_max {
            return;
        }

        *self = Self { count: Survey::of(member).full_topics(), applied_index, usage_max };
    }
}

/// Looks at the member in each second.
async fn observe(member: &LocalMember) {
    let mut outages = Outages::new(member.settings.election_timeout);
    let mut problems = Problems::default();
    let mut full_topics = FullTopics::default();

    for look in 0..=u64::MAX {
        let slept_at = Instant::now();
        member.lease_timers.until_idle_check().await;

        let delay = slept_at.elapsed().saturating_sub(INTERVAL);
        if delay >= PAUSE_MIN {
            let name = member.identity.name.as_str();
            let pause = Observation::new(EventKind::Paused, Some(name), "").after(delay);
            member.record_earlier(pause, delay);

            // The silence of the peers has no meaning, because this member could not listen.
            outages.on_paused();
        }

        if let Some(offset_ms) = member.clock.offset_ms() {
            member.telemetry.events.correct_times(offset_ms);
        }
        member.telemetry.recent_syncs.add(&member.node.metrics().syncs);

        if look.is_multiple_of(LOOKS_PER_SURVEY) && member.lifecycle.has_caught_up() {
            full_topics.update(member);
        }
        let status = Status { has_full_topic: full_topics.count > 0, ..collect::health(member) };
        problems.update(member, &status);

        let peers = peer_samples(member, &outages).await;
        for (event, age) in outages.update(Instant::now(), &peers) {
            member.record_earlier(event, age);
        }
        member.telemetry.figures.add(sample(member, &status, &outages));
    }
}

async fn peer_samples(member: &LocalMember, outages: &Outages) -> Vec<PeerSample> {
    let leader = member.node.status().leader;

    let mut samples = Vec::new();
    for peer in member.node.peer_metrics() {
        let id = peer.id.value();
        let duty = match leader {
            Some(leader) if leader == member.identity.id => Duty::AnswersHeartbeats,
            Some(leader) if leader == id => Duty::Leads,
            None if member.telemetry.voters.lock().contains(&id) => Duty::AnswersVotes,
            Some(_) | None => Duty::Nothing,
        };

        // Followers exchange nothing, so only a call shows that a silent one is back.
        let needs_call = duty == Duty::Nothing && peer.is_connected && outages.has(id);

        samples.push(PeerSample {
            id,
            name: member.data.names.of(peer.id),
            is_connected: peer.is_connected,
            received_bytes: peer.received.bytes.value(),
            sent: peer.sent.bytes.value() + peer.sent.dropped.value(),
            shares_leader: needs_call && shares_leader(member, id).await,
            duty,
        });
    }
    samples
}

/// Asks a peer whether it follows this member's leader. An answer alone would not show that the
/// peer takes part in Raft, because an isolated member answers calls too.
async fn shares_leader(member: &LocalMember, id: u64) -> bool {
    let own = *member.node.leadership().borrow();
    let Some(leader) = own.leader else { return false };

    let Ok(Ok(answer)) = timeout(CALL_TIMEOUT, member.ask_peer(id, STATUS_CALL)).await else {
        return false;
    };
    let Ok(status) = serde_json::from_slice::<Status>(&answer) else { return false };
    status.term == own.term && status.leader == Some(hex_id(leader))
}

/// Returns the current figures.
fn sample(member: &LocalMember, status: &Status, outages: &Outages) -> Sample {
    let quota = status.quotas.map(|quotas| quotas.fullest());
    let space = quota.and_then(|quota| Some(Space { used: quota.used, limit: quota.limit? }));

    // Followers exchange nothing, so only the leader knows which voters respond.
    let is_leader = status.role == Role::Leader && member.lifecycle.has_caught_up();

    let gauges = Point {
        at_ms: millis(member.clock.best_time()),
        space,
        tolerated_failures: tolerated_failures(member, outages).filter(|_| is_leader),
        backup_age_ms: status.backup.as_ref().and_then(|backup| backup.age_ms),
        ..Point::default()
    };

    let (bounds, total) = member.telemetry.slow_log.durations.buckets();
    Sample { gauges, durations: Buckets { bounds, total } }
}

/// Returns the number of further voters that may fail, once the voters are known.
fn tolerated_failures(member: &LocalMember, outages: &Outages) -> Option<i8> {
    let full = member.node.members_without_space();
    let can_store = |id: u64| !outages.has(id) && !full.contains(&NodeId::new(id));

    let voters = member.telemetry.voters.lock();
    let available = i8::try_from(voters.iter().filter(|id| can_store(**id)).count()).ok()?;
    let majority = i8::try_from(voters.len() / 2 + 1).ok()?;
    (!voters.is_empty()).then_some((available - majority).max(-1))
}

/// The findings about this member and the topics that have begun and not ended.
#[derive(Default)]
struct Problems {
    active: Vec<(Finding, Instant)>,
    lacks_leader: bool,
    /// The first of the latest looks that have all found no leader.
    leader_lost_at: Option<Instant>,
}

impl Problems {
    /// Records the findings that have begun or ended.
    fn update(&mut self, member: &LocalMember, status: &Status) {
        let lost_at = self.leader_lost_at.unwrap_or_else(Instant::now);
        self.leader_lost_at = member.node.status().leader.is_none().then_some(lost_at);

        let lacks_leader = status.impairment() == Some(Impairment::NoLeader);
        if lacks_leader && !self.lacks_leader {
            let duration_ms = self.leader_lost_at.map(|lost_at| millis(lost_at.elapsed()));
            let event = Observation::new(EventKind::NoLeader, None, "");
            member.record(Observation { duration_ms, ..event });
        }
        self.lacks_leader = lacks_leader;

        let mut current = findings_of(status);
        current.retain(|finding| is_worth_recording(member, status, finding));

        // A cause may contain a number that changes, so the other fields identify a finding.
        let is_same = |one: &Finding, other: &Finding| {
            one.check == other.check && one.severity == other.severity && one.remedy == other.remedy
        };
        let event = |kind, finding: &Finding| {
            Observation::new(kind, finding.member.as_deref(), finding.cause.clone())
        };

        let mut begun = current.clone();
        begun.retain(|finding| !self.active.iter().any(|(active, _)| is_same(finding, active)));

        let has_ended = |(active, _): &mut (Finding, Instant)| {
            !current.iter().any(|finding| is_same(finding, active))
        };
        for (finding, begun_at) in self.active.extract_if(.., has_ended) {
            if begun.iter().any(|successor| continues(successor, &finding)) {
                continue;
            }
            member.record(event(EventKind::Recovered, &finding).after(begun_at.elapsed()));
        }

        for finding in begun {
            if !self.active.iter().any(|(active, _)| is_same(&finding, active)) {
                member.record(event(EventKind::Problem, &finding));
                self.active.push((finding, Instant::now()));
            }
        }
    }
}

/// Returns whether a new finding takes the place of one that has ended, so that nothing is
/// resolved. A warning can become a failure, and an impairment can change its cause.
fn continues(new: &Finding, ended: &Finding) -> bool {
    new.check == ended.check && (new.check == Check::Members || new.severity > ended.severity)
}

fn is_worth_recording(member: &LocalMember, status: &Status, finding: &Finding) -> bool {
    if finding.check == Check::Topics {
        return true;
    }

    // Each member records only its own alarm.
    if finding.member.as_ref() != Some(&status.name) {
        return false;
    }
    if finding.check != Check::Members {
        return finding.severity > Severity::Advice || finding.check == Check::Disk;
    }

    let start_time = member.settings.election_timeout * START_TIMEOUTS;
    match status.impairment() {
        // These have their own events.
        Some(Impairment::NoLeader | Impairment::Stopping) => false,
        Some(Impairment::CatchingUp | Impairment::AwaitingVote) => {
            member.telemetry.started_at.elapsed() > start_time
        }
        Some(_) | None => true,
    }
}

/// Saves the events at most once in each second, or else notes that the member still runs.
async fn save_changes(member: &Arc<LocalMember>) {
    loop {
        if member.telemetry.events.is_saved() {
            let events = member.telemetry.events.clone();
            // After a failure, the next start only overestimates the time since this run.
            spawn_blocking(move || events.touch()).await.ok();
        } else {
            save(member).await;
        }
        member.lease_timers.until_idle_check().await;
    }
}

async fn save(member: &LocalMember) {
    let events = member.telemetry.events.clone();

    // A full or failing disk has its own reports, and the next second brings another attempt.
    if let Ok(Err(error)) = spawn_blocking(move || events.save()).await {
        tracing::debug!(%error, "cannot save the events");
    }
}
