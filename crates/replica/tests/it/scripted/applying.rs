//! Tests of the state machine's jobs, and of the reads that wait for them.

use std::io;

use quorate_log::{Block, EntryKind, Fault, MemDisk, OperationKind, Options};
use quorate_raft::{Index, Message, Term};
use quorate_replica::sessions::{ClientId, RequestHeader, Sessions, plain};
use quorate_replica::{
    ApplyJob, Body, BoundedRead, Command, Fatal, Limits, RawStateMachine, ReplyMode, Setup,
};

use super::{Journal, Member, PEER_INCARNATION, commands, internal, millis, three_voters};
use crate::Stateless;

impl Member {
    /// Delivers a committed block and polls once. Returns the job for the apply thread, if any.
    fn job_for(&mut self, block: &Block) -> Option<ApplyJob<MemDisk, Journal>> {
        self.deliver(2, Term::new(1), Body::Append(self.append_of(block)));
        self.replica.poll(self.now).expect("the log can be read").apply
    }
}

fn peer_commands(bodies: &[&str]) -> Block {
    commands(PEER_INCARNATION, 1, bodies)
}

#[test]
fn only_small_batches_of_short_commands_run_on_the_driver() {
    const SHORT_ENTRIES_MAX: usize = 256;
    const SHORT_BYTES_MAX: usize = 128 << 10;
    let block_of_size = |bytes: usize| {
        let overhead = peer_commands(&[&"x".repeat(bytes)]).bytes().len() - bytes;
        peer_commands(&[&"x".repeat(bytes - overhead)])
    };
    let check_request = internal(EntryKind::Check, &[1, 0]);
    let cases = [
        (peer_commands(&["a"]), true),
        (peer_commands(&["a"; SHORT_ENTRIES_MAX]), true),
        (peer_commands(&["a"; SHORT_ENTRIES_MAX + 1]), false),
        (block_of_size(SHORT_BYTES_MAX), true),
        (block_of_size(SHORT_BYTES_MAX + 1), false),
        (peer_commands(&["a", "long"]), false),
        (check_request, false),
    ];

    for (block, is_short) in cases {
        let mut member = Member::follower(three_voters());

        let job = member.job_for(&block);
        assert_eq!(
            job.is_none(),
            is_short,
            "{} entries, {} bytes",
            block.count(),
            block.bytes_len()
        );

        if let Some(job) = job {
            // The job owns the state machine, and has applied nothing yet.
            assert!(member.replica.machine().is_none());
            assert!(!job.is_restore());
            assert_eq!(member.replica.applied().index, Index::new(1));
            assert_eq!(job.machine().unwrap().revision, 0);

            member.replica.apply_done(member.now, job.run()).unwrap();
        }
        assert_eq!(member.replica.applied(), member.replica.raft().last());
    }
}

#[test]
fn deferred_work_runs_in_jobs_until_none_remains() {
    let mut member = Member::follower(three_voters());

    // The command leaves three steps of work. The first runs with the command, on the driver.
    let job = member.job_for(&peer_commands(&["defer"]));
    assert!(job.is_none());

    let mut jobs = 0;
    while let Some(job) = member.replica.poll(member.now).unwrap().apply {
        let effects = member.replica.poll(member.now).unwrap();
        assert!(!effects.more, "the state machine is busy");

        member.replica.apply_done(member.now, job.run()).unwrap();
        jobs += 1;
    }
    assert_eq!(jobs, 2);

    // A blocking poll runs one step, and asks for another poll while work remains.
    member.deliver(2, Term::new(1), Body::Append(member.append_of(&peer_commands(&["defer"]))));
    let more = [(); 3].map(|()| member.replica.poll_blocking(member.now).unwrap().more);
    assert_eq!(more, [true, true, false]);
}

#[test]
fn commands_wait_for_deferred_work_only_if_the_state_retains_too_much() {
    // Each case has the revisions after three polls. Revision 3 means that "b" is applied.
    for (command, expected) in [("a", [3, 3, 3]), ("retain", [2, 2, 3])] {
        let mut member = Member::follower(three_voters());
        let job = member.job_for(&peer_commands(&[command, "defer"]));
        assert!(job.is_none());

        member.deliver(2, Term::new(1), Body::Append(member.append_of(&peer_commands(&["b"]))));

        let revisions = [(); 3].map(|()| {
            member.replica.poll_blocking(member.now).unwrap();
            member.journal().revision
        });
        assert_eq!(revisions, expected, "{command}");
    }
}

#[test]
fn a_backlog_is_applied_in_bounded_steps() {
    let one_entry = Limits { apply_bytes_max: 1, ..Limits::default() };

    for (limits, applied, has_more) in [(one_entry, 1, true), (Limits::default(), 3, false)] {
        let mut member = Member::follower(Setup { limits, ..three_voters() });
        for _ in 0..3 {
            member.deliver(2, Term::new(1), Body::Append(member.append_of(&peer_commands(&["a"]))));
        }

        let effects = member.replica.poll(member.now).unwrap();

        assert_eq!(member.journal().revision, applied);
        assert_eq!(effects.more, has_more);
    }
}

#[test]
fn an_unreadable_entry_stops_the_replay() {
    let setup = three_voters();
    let mut member =
        Member::follower(Setup { log: Options { cache_bytes: 0, ..setup.log }, ..setup });
    member.commit("a");
    let mut member = member.restarted(Journal::default());
    member.follow(2, 1);

    // The next commit makes the member read its first command from the disk.
    member.disk.fail_always(OperationKind::Read, Fault::Io);
    member.commit("b");

    assert!(matches!(member.fatal, Some(Fatal::Read(_))), "{:?}", member.fatal);
}

#[test]
fn a_read_is_released_when_its_index_is_applied() {
    let mut member = Member::follower(three_voters());
    let BoundedRead::Ticket(ticket) = member.replica.read_within(member.now, millis(50)) else {
        panic!("the age of the state is unknown")
    };

    // The leader confirms the read at index 2, which this member has not applied yet.
    member.wait(10);
    member.receive(2, Body::Raft(Message::ReadIndexReply { ticket, index: Index::new(2) }));
    assert_eq!(member.reads, None);
    assert_eq!(member.replica.request_progress().confirmed, Some(ticket));
    assert_eq!(member.backlog(), [("confirmed reads", 1), ("read tickets", 1)]);

    member.commit("a");
    assert_eq!(member.reads, Some(ticket));
    assert_eq!(member.backlog(), []);

    // The state is known to be as fresh as the read, which began 10 ms ago.
    let read = member.replica.read_within(member.now, millis(10));
    assert_eq!(read, BoundedRead::Fresh);
    assert!(!member.replica.is_fresh(member.now, millis(9)));
}

#[test]
fn a_state_machine_has_cautious_defaults() {
    assert!(!Stateless.is_short(&"a".into()));
    assert!(!Stateless.maintain());
    assert_eq!(Stateless.digest(), 0);
    assert!(Stateless.checkpoint(&[]).chains.is_empty());

    // The default restore accepts a checkpoint without deltas, and rejects one with a delta.
    Stateless.restore_checkpoint(Vec::new(), Vec::new(), &mut io::empty()).unwrap();
    let delta: quorate_replica::DeltaReader = Box::new(io::empty());
    Stateless.restore_checkpoint(vec![vec![delta]], Vec::new(), &mut io::empty()).unwrap_err();
}

#[test]
fn sessions_ask_their_state_machine_whether_the_inner_command_is_short() {
    let sessions = Sessions::new(Journal::default());
    let header = RequestHeader::of_key(ClientId::new(7));

    // The journal judges the inner command, with or without a header.
    for (body, is_short) in [("a", true), ("long", false)] {
        assert_eq!(sessions.is_short(&plain(body.into())), is_short);
        assert_eq!(sessions.is_short(&header.encode(body.as_bytes())), is_short);
    }
}

/// Returns sessions that have applied a keyed command, which leaves three steps of deferred work.
fn sessions_with_deferred_work() -> Sessions<Journal> {
    let mut sessions = Sessions::new(Journal::default());
    let header = RequestHeader::of_key(ClientId::new(7));
    let index = Index::new(1);
    let term = Term::new(1);
    let body = header.encode(b"defer");
    sessions.apply(
        &[Command { index, term, incarnation: 1, body, reply_mode: ReplyMode::NoReply }],
        &mut Vec::new(),
    );
    sessions
}

#[test]
fn sessions_pass_deferred_work_to_their_state_machine() {
    let mut sessions = sessions_with_deferred_work();

    let has_more_work = [(); 3].map(|()| sessions.maintain());
    assert_eq!(has_more_work, [true, true, false]);
}

#[test]
fn an_incremental_checkpoint_of_sessions_restores_the_state_and_the_keys() {
    let mut sessions = sessions_with_deferred_work();
    while sessions.maintain() {}

    let mut checkpoint = sessions.checkpoint(&[]);
    let mut head = Vec::new();
    (checkpoint.head)(&mut head).unwrap();
    let delta = (checkpoint.chains.remove(0).unwrap().encode)(Vec::new(), 0).unwrap();

    let mut restored = Sessions::new(Journal::default());
    restored.restore_checkpoint(vec![vec![delta]], Vec::new(), &mut &head[..]).unwrap();
    assert_eq!(restored.machine(), sessions.machine());
    assert_eq!(restored.table().keys(), 1);
}
