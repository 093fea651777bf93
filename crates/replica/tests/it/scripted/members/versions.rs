//! Tests of the cluster version.

use std::time::Duration;

use quorate_log::{EntryKind, Log, MemDisk};
use quorate_raft::{Instant, Membership, Message, Term, VoteResult};
use quorate_replica::{
    Body, ChangeRejected, Fatal, Greeting, Members, Notice, OpenError, Release, Replica, Setup,
    UnsupportedVersion, Upgrade, UpgradePolicy, Version,
};

use super::super::journal::Journal;
use super::super::{Member, internal, millis, node, three};

const OLD: Version = Version::FIRST;
const NEW: Version = Version { release: Release::FIRST.next(), machine: 0 };
const UNSUPPORTED: UnsupportedVersion = UnsupportedVersion { needed: NEW, supported: OLD };

fn with(version: Version, delay: Option<Duration>) -> Setup {
    let upgrades = UpgradePolicy { delay, release: version.release };
    Setup { upgrades, ..three() }
}

impl Member {
    fn greet(&mut self, peer: u64, supported: Version, delay: Option<Duration>) {
        self.replica.greeted(self.now, node(peer), Greeting { cluster: OLD, supported, delay });
        self.settle();
    }

    fn upgrade(&self) -> Upgrade {
        self.replica.upgrade(self.now)
    }

    /// Delivers the committed entry that raises the version.
    fn raise(&mut self) {
        let members = Members { version: NEW, ..self.replica.members().clone() };
        self.append(&internal(EntryKind::Membership, &members.encode()));
    }

    fn open_as(&self, setup: Setup) -> Result<(), OpenError> {
        Replica::open(setup, self.disk.fork(), Journal::default(), Instant::default()).map(drop)
    }
}

#[test]
fn the_version_rises_only_if_every_member_supports_it_and_responds() {
    let mut member = Member::leader(with(NEW, None));
    let waiting = |members| Upgrade::Waiting { target: NEW, members };
    assert_eq!(member.upgrade(), waiting(vec![2, 3]));
    member.greet(2, NEW, None);
    member.greet(3, NEW, None);
    assert_eq!(member.upgrade(), Upgrade::Ready { target: NEW, delay: None });

    member.greet(3, OLD, None);
    let rejected = Err(ChangeRejected::NotUpgraded { member: 3, target: NEW });
    assert_eq!(member.replica.finalize_upgrade(member.now), rejected, "it was rolled back");
    member.greet(3, NEW, None);
    member.responsive = vec![2];
    member.wait(100);
    assert_eq!(member.replica.finalize_upgrade(member.now), rejected, "it may be rolled back");

    member.responsive = vec![2, 3];
    member.wait(1);
    member.replica.disconnected(member.now, node(3));
    assert_eq!(member.replica.finalize_upgrade(member.now), rejected, "it may have just exited");

    // The lost connection may be the peer's own, so no new greeting follows.
    member.wait(50);
    assert!(member.replica.finalize_upgrade(member.now).unwrap().is_some());
    assert_eq!(member.replica.cluster_version(), OLD, "the entry is not committed");
    member.acknowledge(&[2]);
    assert_eq!((member.replica.cluster_version(), member.upgrade()), (NEW, Upgrade::None));
    assert!(matches!(member.notices[..], [Notice::Upgraded { version: NEW }]));
    assert_eq!(member.replica.finalize_upgrade(member.now), Ok(None));
}

#[test]
fn the_leader_waits_for_the_longest_delay() {
    for (delay, is_raised) in [(Some(millis(450)), true), (None, false)] {
        let mut member = Member::leader(with(NEW, Some(millis(1))));
        member.greet(2, NEW, Some(Duration::ZERO));
        member.greet(3, NEW, delay);
        assert_eq!(member.upgrade(), Upgrade::Ready { target: NEW, delay });
        member.wait(449);
        assert_eq!(member.replica.members().version, OLD);
        member.wait(101);
        assert_eq!(member.replica.members().version == NEW, is_raised);
    }
}

#[test]
fn only_clean_restarts_of_the_same_program_keep_the_delay() {
    let remaining = |member: &Member| member.replica.greeting(member.now).delay;
    let run_and_stop = |member: &mut Member| {
        member.follow(2, 1);
        member.wait(300);
        member.replica.save_upgrade_delay(member.now).unwrap();
    };

    let mut first = Member::follower(with(NEW, Some(millis(1000))));
    first.commit("a");
    run_and_stop(&mut first);
    let mut second = first.restarted(Journal::default());
    assert_eq!(remaining(&second), Some(millis(700)));
    assert_eq!(remaining(&second.restarted(Journal::default())), Some(millis(1000)), "a crash");

    run_and_stop(&mut second);
    assert_eq!(remaining(&second.restarted(Journal::default())), Some(millis(400)));

    let start = |setup: Setup, disk| remaining(&Member::open(setup, disk, Journal::default()));
    let later = Version { release: NEW.release.next(), ..NEW };
    assert_eq!(start(with(later, Some(millis(1000))), second.disk.fork()), Some(millis(1000)));

    // An older program opens and closes the log, and leaves the unknown file alone.
    let rolled_back = second.disk.fork();
    let Setup { identity, log, .. } = second.setup;
    Log::open(rolled_back.clone(), identity, log).unwrap().0.close().unwrap();
    assert_eq!(start(second.setup.clone(), rolled_back), Some(millis(1000)));

    let damaged = second.disk.fork();
    assert!(damaged.rot("upgrade-delay", 5, 1));
    assert_eq!(start(second.setup.clone(), damaged), Some(millis(1000)));
}

#[test]
fn a_cluster_is_founded_with_the_version_of_its_oldest_founder() {
    for oldest in [OLD, NEW] {
        let founders = Membership::of_voters([1, 2, 3].map(node)).into();
        let setup = Setup { founders, bootstrap: Members::default(), ..with(NEW, None) };
        let mut member = Member::open(setup, MemDisk::new(), Journal::default());
        member.greet(2, NEW, None);
        member.greet(3, oldest, None);
        member.expire();
        let next_term = Term::new(1);
        let granted = VoteResult::Granted;
        for reply in [Message::PreVoteReply { next_term, granted }, Message::VoteReply { granted }]
        {
            [2, 3].into_iter().for_each(|peer| member.receive(peer, Body::Raft(reply.clone())));
        }
        assert!(member.replica.raft().is_leader());
        assert_eq!(member.replica.members().version, oldest);
    }
}

#[test]
fn a_member_stops_before_a_version_that_it_lacks() {
    let mut member = Member::follower(with(OLD, None));
    member.commit("a");
    let applied = member.replica.applied();
    member.raise();
    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
    assert_eq!(member.replica.applied(), applied);
    assert!(UNSUPPORTED.to_string().contains(&format!("supports quorate {NEW} or later")));
    member.open_as(with(NEW, None)).unwrap();

    let mut member = Member::follower(with(OLD, None));
    member.replica.greeted(member.now, node(2), Greeting { cluster: NEW, ..Greeting::default() });
    member.settle();
    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
}

#[test]
fn a_member_with_a_backlog_stops_when_such_a_version_is_committed() {
    let mut member = Member::follower(with(OLD, None));
    member.holds_apply_job = true;
    member.commit("long");
    member.raise();
    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
}

#[test]
fn an_older_program_refuses_a_newer_snapshot_fork_or_cluster() {
    let is_refused = |result| matches!(result, Err(OpenError::Version(UNSUPPORTED)));
    let mut member = Member::follower(with(NEW, None));
    let bootstrap = Members { version: NEW, ..three().bootstrap };
    assert!(is_refused(member.open_as(Setup { bootstrap, ..with(OLD, None) })));
    member.raise();
    assert!(is_refused(member.open_as(Setup { force_new_cluster: true, ..with(OLD, None) })));
    member.replica.take_snapshot();
    member.settle();
    assert!(is_refused(member.open_as(with(OLD, None))));
    assert_eq!(member.restarted(Journal::default()).replica.cluster_version(), NEW);
}

#[test]
fn a_follower_reports_unsynced_entries_only_with_a_slow_disk() {
    let mut member = Member::follower(three());
    let reports_of_next = |member: &mut Member| {
        member.commit("a");
        member.sent(|body| matches!(body, Body::Received { .. }).then_some(())).len()
    };

    member.is_stalled = true;
    assert_eq!(reports_of_next(&mut member), 0);
    member.wait(10);
    assert_eq!(reports_of_next(&mut member), 1);
}
