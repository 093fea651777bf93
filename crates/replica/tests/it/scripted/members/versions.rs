//! Tests of the cluster version.

use std::time::Duration;

use quorate_log::{EntryKind, Log, MemDisk};
use quorate_raft::{Instant, Membership, Term};
use quorate_replica::{
    Body, ChangeRejected, Fatal, Greeting, Members, Notice, OpenError, Release, Replica, Setup,
    UnsupportedVersion, Upgrade, UpgradePolicy, Version,
};

use super::super::journal::Journal;
use super::super::{Member, internal, millis, node, three_voters};

const OLD: Version = Version::FIRST;
const NEW: Version = Version { release: Release::FIRST.next(), machine: 0 };
const UNSUPPORTED: UnsupportedVersion = UnsupportedVersion { needed: NEW, supported: OLD };

/// Returns the settings of a program that supports `version`. Without a `delay`, it never raises
/// the cluster version by itself.
fn supporting(version: Version, delay: Option<Duration>) -> Setup {
    let upgrades = UpgradePolicy { delay, release: version.release };
    Setup { upgrades, ..three_voters() }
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
    fn raise_version(&mut self) {
        let members = Members { version: NEW, ..self.replica.members().clone() };
        self.append(&internal(EntryKind::Membership, &members.encode()));
    }

    fn open_as(&self, setup: Setup) -> Result<(), OpenError> {
        Replica::open(setup, self.disk.fork(), Journal::default(), Instant::default()).map(drop)
    }
}

#[test]
fn the_version_rises_only_if_every_member_supports_it_and_responds() {
    let mut member = Member::leader(supporting(NEW, None));
    let waiting = |members| Upgrade::Waiting { target: NEW, members };
    assert_eq!(member.upgrade(), waiting(vec![2, 3]));

    member.greet(2, NEW, None);
    member.greet(3, NEW, None);
    assert_eq!(member.upgrade(), Upgrade::Ready { target: NEW, delay: None });

    // Member 3 returns with the old program.
    member.greet(3, OLD, None);
    let rejected = Err(ChangeRejected::NotUpgraded { member: 3, target: NEW });
    let result = member.replica.finalize_upgrade(member.now);
    assert_eq!(result, rejected, "member 3 was rolled back");

    // Member 3 has the new program again, but is silent for an election timeout.
    member.greet(3, NEW, None);
    member.responsive = vec![2];
    member.wait(100);
    let result = member.replica.finalize_upgrade(member.now);
    assert_eq!(result, rejected, "member 3 may be rolled back");

    // Member 3 responds again, but its connection has just closed.
    member.responsive = vec![2, 3];
    member.wait(1);
    member.replica.disconnected(member.now, node(3));
    let result = member.replica.finalize_upgrade(member.now);
    assert_eq!(result, rejected, "member 3 may have just exited");

    // Member 3 keeps responding to heartbeats, so the leader counts it again. The leader must not
    // wait for a new greeting: if only one connection was lost, member 3 never sends one.
    member.wait(50);
    let entry = member.replica.finalize_upgrade(member.now).unwrap();
    assert!(entry.is_some());
    assert_eq!(member.replica.cluster_version(), OLD, "the entry is not committed");

    member.acknowledge(&[2]);
    assert_eq!(member.replica.cluster_version(), NEW);
    assert_eq!(member.upgrade(), Upgrade::None);
    assert!(matches!(member.notices[..], [Notice::Upgraded { version: NEW }]));

    let result = member.replica.finalize_upgrade(member.now);
    assert_eq!(result, Ok(None));
}

#[test]
fn the_leader_waits_for_the_longest_delay() {
    // Member 3 has the longest delay. `None` means that only an operator may raise the version.
    for (delay, is_raised) in [(Some(millis(450)), true), (None, false)] {
        let mut member = Member::leader(supporting(NEW, Some(millis(1))));
        member.greet(2, NEW, Some(Duration::ZERO));
        member.greet(3, NEW, delay);
        assert_eq!(member.upgrade(), Upgrade::Ready { target: NEW, delay });

        member.wait(449);
        assert_eq!(member.replica.members().version, OLD);

        // The leader checks once in each election timeout.
        member.wait(101);
        assert_eq!(member.replica.members().version == NEW, is_raised);
    }
}

/// The upgrade delay of the program in the following tests.
const DELAY: Option<Duration> = Some(Duration::from_secs(1));

impl Member {
    /// Returns the part of the upgrade delay that has not passed yet.
    fn remaining_delay(&self) -> Option<Duration> {
        self.replica.greeting(self.now).delay
    }

    /// Runs for 300 ms, and then saves the remaining delay, as a clean stop does.
    fn run_and_stop(&mut self) {
        self.follow(2, 1);
        self.wait(300);
        self.replica.save_upgrade_delay(self.now).expect("the disk works");
    }
}

/// Returns a member that has stopped cleanly after one run of 300 ms.
fn stopped_once() -> Member {
    let mut member = Member::follower(supporting(NEW, DELAY));
    member.commit("a");
    member.run_and_stop();
    member
}

/// Returns a member that has stopped cleanly after two runs of 300 ms.
fn stopped_twice() -> Member {
    let mut member = stopped_once().restarted(Journal::default());
    member.run_and_stop();
    member
}

#[test]
fn clean_restarts_continue_the_delay() {
    let second_run = stopped_once().restarted(Journal::default());
    assert_eq!(second_run.remaining_delay(), Some(millis(700)));

    let third_run = stopped_twice().restarted(Journal::default());
    assert_eq!(third_run.remaining_delay(), Some(millis(400)));
}

#[test]
fn the_delay_starts_over_after_a_crash() {
    let running = stopped_once().restarted(Journal::default());

    let after_crash = running.restarted(Journal::default());

    assert_eq!(after_crash.remaining_delay(), DELAY);
}

#[test]
fn the_delay_starts_over_with_a_later_program() {
    let disk = stopped_twice().disk.fork();
    let later = Version { release: NEW.release.next(), ..NEW };

    let member = Member::open(supporting(later, DELAY), disk, Journal::default());

    assert_eq!(member.remaining_delay(), DELAY);
}

#[test]
fn the_delay_starts_over_after_a_rollback() {
    let stopped = stopped_twice();
    let disk = stopped.disk.fork();

    // An older program opens and closes the log, but does not touch the saved delay.
    let (log, _) = Log::open(disk.clone(), stopped.setup.identity, stopped.setup.log).unwrap();
    log.close().unwrap();
    let member = Member::open(stopped.setup, disk, Journal::default());

    assert_eq!(member.remaining_delay(), DELAY);
}

#[test]
fn the_delay_starts_over_if_its_file_is_damaged() {
    let stopped = stopped_twice();
    stopped.flip_bit("upgrade-delay", 5);

    let member = Member::open(stopped.setup, stopped.disk.fork(), Journal::default());

    assert_eq!(member.remaining_delay(), DELAY);
}

#[test]
fn a_cluster_is_founded_with_the_version_of_its_oldest_founder() {
    for oldest in [OLD, NEW] {
        let founders = Membership::of_voters([1, 2, 3].map(node)).into();
        let setup = Setup { founders, bootstrap: Members::default(), ..supporting(NEW, None) };
        let mut member = Member::open(setup, MemDisk::new(), Journal::default());

        member.greet(2, NEW, None);
        member.greet(3, oldest, None);
        member.expire();
        member.grant_votes(&[2, 3], Term::new(1));

        assert_eq!(member.replica.members().version, oldest);
    }
}

#[test]
fn a_member_stops_before_a_version_that_it_lacks() {
    let mut member = Member::follower(supporting(OLD, None));
    member.commit("a");
    let applied = member.replica.applied();

    member.raise_version();
    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
    assert_eq!(member.replica.applied(), applied);
    assert!(UNSUPPORTED.to_string().contains(&format!("supports quorate {NEW} or later")));
    member.open_as(supporting(NEW, None)).expect("the new program starts");
}

#[test]
fn a_member_stops_if_a_peer_reports_a_cluster_version_that_it_lacks() {
    let mut member = Member::follower(supporting(OLD, None));

    member.replica.greeted(member.now, node(2), Greeting { cluster: NEW, ..Greeting::default() });
    member.settle();

    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
}

#[test]
fn a_member_with_a_backlog_stops_as_soon_as_an_unsupported_version_is_committed() {
    let mut member = Member::follower(supporting(OLD, None));
    member.holds_apply_job = true;
    member.commit("long");

    member.raise_version();

    assert!(matches!(member.fatal, Some(Fatal::Version(UNSUPPORTED))), "{:?}", member.fatal);
}

#[test]
fn an_older_program_refuses_a_newer_snapshot_fork_or_cluster() {
    let is_refused = |result| matches!(result, Err(OpenError::Version(UNSUPPORTED)));
    let mut member = Member::follower(supporting(NEW, None));

    // The cluster that the member would join has the new version.
    let bootstrap = Members { version: NEW, ..three_voters().bootstrap };
    let opened = member.open_as(Setup { bootstrap, ..supporting(OLD, None) });
    assert!(is_refused(opened));

    // The log from which a cluster would be forced has the new version.
    member.raise_version();
    let opened = member.open_as(Setup { force_new_cluster: true, ..supporting(OLD, None) });
    assert!(is_refused(opened));

    // The snapshot has the new version.
    member.replica.take_snapshot();
    member.settle();
    let opened = member.open_as(supporting(OLD, None));
    assert!(is_refused(opened));
    assert_eq!(member.restarted(Journal::default()).replica.cluster_version(), NEW);
}

#[test]
fn a_follower_reports_unsynced_entries_only_with_a_slow_disk() {
    let mut member = Member::follower(three_voters());
    // Appends one entry, and returns the number of `Received` messages that the member sends.
    let reports_of_next = |member: &mut Member| {
        member.commit("a");
        member.sent(|body| matches!(body, Body::Received { .. }).then_some(())).len()
    };

    member.is_stalled = true;
    let reports = reports_of_next(&mut member);
    assert_eq!(reports, 0);

    // A write is slow after a tenth of an election timeout.
    member.wait(10);
    let reports = reports_of_next(&mut member);
    assert_eq!(reports, 1);
}
