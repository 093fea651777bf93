//! Tests of `--force-new-cluster`.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{BlockBuilder, Choices, Disk, EntryKind, Log, MemDisk};
use quorate_raft::{EntryId, HardState, Index, Instant, Membership, NodeId, Term};
use quorate_replica::{
    Command, Members, Notice, OpenError, RawStateMachine, Replica, Setup, WriteSnapshot, bootstrap,
};

use crate::{IDENTITY, options, setup};

const FORK_COMMAND: &[u8] = b"fork";

/// A state machine that counts the applied commands.
#[derive(Debug, Default, PartialEq, Eq)]
struct Count {
    ordinary: usize,
    forks: usize,
}

impl RawStateMachine for Count {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], _: &mut Vec<()>) {
        let forks = commands.iter().filter(|command| command.body == FORK_COMMAND).count();
        self.forks += forks;
        self.ordinary += commands.len() - forks;
    }

    fn fork_command(&self) -> Option<Bytes> {
        Some(FORK_COMMAND.into())
    }

    fn snapshot(&self) -> WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

type Opened = Result<(Replica<MemDisk, Count>, Vec<Notice>), OpenError>;

fn id(number: u64) -> NodeId {
    NodeId::new(number)
}

fn three() -> Membership {
    Membership::of_voters([1, 2, 3].map(id))
}

fn open(disk: &MemDisk, force_new_cluster: bool) -> Opened {
    let setup = Setup { force_new_cluster, incarnation: 1000, ..setup([1, 2, 3]) };
    Replica::open(setup, disk.clone(), Count::default(), Instant::default())
}

fn open_forced(disk: &MemDisk) -> Opened {
    open(disk, true)
}

fn open_normally(disk: &MemDisk) -> Opened {
    open(disk, false)
}

/// Appends `entries` entries to the log. If `members` is set, the last one is a membership entry.
fn append(disk: &MemDisk, term: u64, entries: u64, members: Option<&Members>) {
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, options()).expect("a log");
    for number in 1..=entries {
        let mut builder = BlockBuilder::new();
        match members.filter(|_| number == entries) {
            Some(members) => builder.push(EntryKind::Membership, 0, 0, &members.encode()),
            None => builder.push(EntryKind::Command, 1, number, &Bytes::from_static(b"command")),
        }
        let block = builder.finish(log.last().index.next(), Term::new(term));
        let hard_state = HardState { term: Term::new(term), voted_for: Some(id(2)) };
        log.append((number == 1).then_some(hard_state), [&block]);
    }

    let job = log.begin_sync().expect("entries wait");
    log.finish_sync(job.run().expect("the disk works"));
    log.close().expect("the disk works");
}

/// Returns the disk of one of three members. Its log has 20 commands of term 3, which may be
/// uncommitted. A forced start adds two entries: the new membership and the fork command.
fn one_of_three() -> MemDisk {
    let disk = MemDisk::new();
    append(&disk, 3, 20, None);
    disk
}

/// Runs a single-member cluster until it has applied its whole log.
fn apply_all(replica: &mut Replica<MemDisk, Count>) {
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    for _ in 0..20 {
        let effects = replica.poll_blocking(now).expect("the log can be read");
        assert!(effects.messages.is_empty(), "unexpected messages: {:?}", effects.messages);

        if let Some(job) = effects.job {
            replica.synced(now, job.run().expect("the disk works"));
        }
    }

    assert!(replica.raft().is_leader(), "{:?}", replica.status());
    assert_eq!(replica.applied(), replica.status().last);
}

fn sole_voter() -> Membership {
    Membership::of_voters([id(1)])
}

/// All entries are applied, even those not known to be committed. The other members are recorded as
/// removed. The entries and the removals survive a normal restart.
#[test]
fn a_forced_cluster_keeps_all_entries() {
    let disk = one_of_three();

    let (mut replica, notices) = open_forced(&disk).expect("there is data");

    let is_reported = |notice: &Notice| {
        matches!(notice, Notice::NewClusterForced { removed, last, .. }
        if *removed == [2, 3].map(id) && *last == EntryId::new(Term::new(4), Index::new(22)))
    };
    assert!(notices.iter().any(is_reported), "{notices:?}");

    // The member votes for itself in the new term 4, because the old leader may have written a
    // different entry 21 in term 3.
    assert_eq!(replica.status().voted_for, Some(id(1)));

    let cluster = replica.cluster();
    assert_ne!(cluster, IDENTITY.cluster, "the old cluster may still be running");
    apply_all(&mut replica);
    drop(replica);

    for _ in 0..2 {
        let (mut replica, _) = open_normally(&disk).expect("the log is intact");
        assert_eq!(replica.raft().membership(), &sole_voter());
        assert_eq!(replica.members().removed, [2, 3].map(id));
        assert_eq!(replica.cluster(), cluster);
        assert_eq!(replica.members().cluster(IDENTITY.cluster), cluster, "new members get this id");

        apply_all(&mut replica);
        assert_eq!(replica.machine(), Some(&Count { ordinary: 20, forks: 1 }));
    }
}

/// A member whose log is damaged after a forced start must ask to rejoin under the new cluster id.
/// Under the old id, the old cluster would accept the member and overwrite its data.
#[test]
fn a_damaged_log_does_not_lead_back_to_the_old_cluster() {
    const NEXT_DIRECTORY: u64 = 7;
    let disk = one_of_three();
    let cluster = open_forced(&disk).expect("there is data").0.cluster();

    let log = disk.list().expect("a list").into_iter().find(|name| name.ends_with(".seg"));
    let offset_in_log = 300;
    let is_damaged = disk.rot(&log.expect("there is a segment"), offset_in_log, 1);
    assert!(is_damaged);

    let mut queried = Vec::new();
    let mut may_rejoin = |cluster: u64, _: &str| {
        queried.push(cluster);
        Some(NEXT_DIRECTORY)
    };
    let machine = Count::default();
    let now = Instant::default();
    let opened = Replica::open_or_replace(setup([1, 2, 3]), disk, machine, now, &mut may_rejoin);
    let (replica, _) = opened.expect("the member begins a new log");

    assert_eq!(replica.cluster(), cluster);
    assert_eq!(queried, [cluster]);
}

/// A member that joins a forced cluster replays membership entries from before the cluster id
/// changed. It must keep the new id, which it received when joining.
#[test]
fn a_joining_member_uses_the_new_cluster_id_immediately() {
    let (mut replica, _) = open_forced(&one_of_three()).expect("there is data");
    apply_all(&mut replica);
    let bootstrap = replica.members_applied().clone();

    // The member starts first with an empty log, and then with a membership from before the fork.
    let disk = MemDisk::new();
    for _ in 0..2 {
        let setup = Setup { bootstrap: bootstrap.clone(), ..setup([1]) };
        let machine = Count::default();
        let now = Instant::default();
        let (new, _) = Replica::open(setup, disk.clone(), machine, now).expect("a new log");
        assert_eq!(new.cluster(), replica.cluster());

        drop(new);
        append(&disk, 1, 2, Some(&three().into()));
    }
}

/// Leaving the flag set does not remove members that were added later. After one normal start, the
/// flag takes effect again.
#[test]
fn the_flag_takes_effect_only_once() {
    let disk = one_of_three();
    drop(open_forced(&disk).expect("there is data"));

    // A second start with the flag appends nothing.
    let (replica, _) = open_forced(&disk).expect("there is data");
    assert_eq!(replica.status().last.index, Index::new(22));
    drop(replica);

    // A member that joins later stays, although the flag is still set.
    let with_four = Membership::of_voters([1, 4].map(id));
    append(&disk, 5, 1, Some(&with_four.clone().into()));
    let (replica, notices) = open_forced(&disk).expect("there is data");
    assert!(
        notices.iter().any(|notice| matches!(notice, Notice::NewClusterAlreadyForced)),
        "{notices:?}"
    );
    assert_eq!(replica.raft().membership(), &with_four);
    drop(replica);

    // After a start without the flag, another forced start removes that member.
    drop(open_normally(&disk).expect("the log is intact"));
    let (replica, _) = open_forced(&disk).expect("there is data");
    assert_eq!(replica.raft().membership(), &sole_voter());
    assert_eq!(replica.members().removed, [id(4)]);
}

/// Both halves of the joint membership and the learners are removed.
#[test]
fn a_forced_cluster_ends_a_joint_membership() {
    let disk = MemDisk::new();
    let joint = Membership {
        incoming: [1, 4, 5].map(id).into(),
        outgoing: [1, 2, 3].map(id).into(),
        learners: [6].map(id).into(),
        ..Membership::default()
    };
    append(&disk, 1, 3, Some(&joint.into()));

    let (mut replica, _) = open_forced(&disk).expect("there is data");
    assert_eq!(replica.raft().membership(), &sole_voter());

    apply_all(&mut replica);
    let mut removed = replica.members_applied().removed.clone();
    removed.sort_unstable();
    assert_eq!(removed, [2, 3, 4, 5, 6].map(id));
}

#[test]
fn a_snapshot_without_log_entries_is_enough() {
    let disk = MemDisk::new();
    let last_included = EntryId::new(Term::new(2), Index::new(9));
    let body: WriteSnapshot = Box::new(|_| Ok(()));
    bootstrap(&disk, IDENTITY, options(), three().into(), last_included, body).expect("it works");

    // The forced start begins a new term, and appends two entries.
    let (mut replica, _) = open_forced(&disk).expect("there is data");
    assert_eq!(replica.status().last, EntryId::new(Term::new(3), Index::new(11)));

    apply_all(&mut replica);
    assert_eq!(replica.members_applied().removed, [2, 3].map(id));
}

/// Checks that a cluster forced from [`one_of_three`] applies each command exactly once.
fn assert_applies_all_once(mut replica: Replica<MemDisk, Count>, case: &str) {
    apply_all(&mut replica);
    assert_eq!(replica.machine(), Some(&Count { ordinary: 20, forks: 1 }), "{case}");
}

/// After a power failure at any point, the membership is either the old or the new one, and a
/// second attempt succeeds. In each case, the forced cluster applies its fork command exactly once.
#[test]
fn a_crash_during_a_forced_start_leaves_either_the_old_or_the_new_cluster() {
    let mut has_seen_old = false;
    let mut has_seen_forced = false;

    for cut in 0.. {
        let disk = one_of_three().fork();
        disk.cut_power_after(cut);
        let is_done = open_forced(&disk).is_ok();

        for seed in 0..6 {
            let case = format!("cut {cut}, seed {seed}");
            let crashed = disk.crash(&mut Choices::seeded(seed));
            let copy = crashed.fork();

            // A normal start finds either the forced cluster or the old one, and never a mixture.
            let (replica, _) = open_normally(&crashed).expect("the log is intact");
            if *replica.raft().membership() == sole_voter() {
                has_seen_forced = true;
                assert_ne!(replica.cluster(), IDENTITY.cluster, "{case}");
                assert_applies_all_once(replica, &case);
            } else {
                has_seen_old = true;
                assert_eq!(*replica.raft().membership(), three(), "{case}");
                assert_eq!(replica.cluster(), IDENTITY.cluster, "{case}");
                assert!(!is_done, "{case}: a completed change is durable");
            }

            let (repeated, _) = open_forced(&copy).expect("the log is intact");
            assert_eq!(repeated.raft().membership(), &sole_voter());
            assert_applies_all_once(repeated, &case);
        }

        if is_done {
            break;
        }
    }

    assert!(has_seen_old, "no crash came before the change");
    assert!(has_seen_forced, "no crash came after the change");
}

#[test]
fn an_empty_member_is_rejected() {
    let error = open_forced(&MemDisk::new()).expect_err("there is no data");

    assert!(matches!(error, OpenError::EmptyLog), "{error}");
}

#[test]
fn a_removed_member_is_rejected() {
    let disk = MemDisk::new();
    let others = Members::from(Membership::of_voters([2, 3].map(id)));
    append(&disk, 1, 3, Some(&Members { removed: vec![id(1)], ..others }));

    let error = open_forced(&disk).expect_err("the member was removed");

    assert!(matches!(error, OpenError::WasRemoved), "{error}");
    open_normally(&disk).expect("nothing was changed");
}
