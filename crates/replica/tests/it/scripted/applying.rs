//! Tests of the state machine's jobs, and of the reads that wait for them.

use std::io;

use quorate_log::{Block, EntryKind, Fault, MemDisk, OperationKind, Options};
use quorate_raft::{Index, Message, Term};
use quorate_replica::sessions::{ClientId, RequestHeader, Sessions, plain};
use quorate_replica::{
    ApplyJob, Body, BoundedRead, Command, Fatal, Limits, RawStateMachine, ReplyMode, Setup,
};

use super::{Journal, Member, PEER_INCARNATION, commands, internal, millis, three};
use crate::Stateless;

impl Member {
    /// Delivers a committed block and polls once. Returns the job for the apply thread, if any.
    fn job_for(&mut self, block: &Block) -> Option<ApplyJob<MemDisk, Journal>> {
        self.deliver(2, Term::new(1), Body::Append(self.append_of(block)));
        self.replica.poll(self.now).expect("the log can be read").apply
    }
}

fn of_peer(bodies: &[&str]) -> Block {
    commands(PEER_INCARNATION, 1, bodies)
}

#[test]
fn only_small_batches_of_short_commands_run_on_the_driver() {
    let sized = |bytes: usize| {
        let overhead = of_peer(&[&"x".repeat(bytes)]).bytes().len() - bytes;
        of_peer(&[&"x".repeat(bytes - overhead)])
    };
    for (block, is_short) in [
        (of_peer(&["a"]), true),
        (of_peer(&["a"; 256]), true),
        (of_peer(&["a"; 257]), false),
        (sized(128 << 10), true),
        (sized((128 << 10) + 1), false),
        (of_peer(&["a", "long"]), false),
        (internal(EntryKind::Check, &[1, 0]), false),
    ] {
        let mut member = Member::follower(three());
        let job = member.job_for(&block);
        assert_eq!(
            job.is_none(),
            is_short,
            "{} entries, {} bytes",
            block.count(),
            block.bytes_len()
        );
        if let Some(job) = job {
            assert!(member.replica.machine().is_none() && !job.is_restore());
            assert_eq!(
                (member.replica.applied().index.value(), job.machine().unwrap().revision),
                (1, 0)
            );
            member.replica.apply_done(member.now, job.run()).unwrap();
        }
        assert_eq!(member.replica.applied(), member.replica.raft().last());
    }
}

#[test]
fn deferred_work_runs_in_jobs_until_none_remains() {
    let mut member = Member::follower(three());
    assert!(member.job_for(&of_peer(&["defer"])).is_none());
    let mut jobs = 0;
    while let Some(job) = member.replica.poll(member.now).unwrap().apply {
        assert!(!member.replica.poll(member.now).unwrap().more, "the state machine is busy");
        member.replica.apply_done(member.now, job.run()).unwrap();
        jobs += 1;
    }
    assert_eq!(jobs, 2);

    member.deliver(2, Term::new(1), Body::Append(member.append_of(&of_peer(&["defer"]))));
    let more = [(); 3].map(|()| member.replica.poll_blocking(member.now).unwrap().more);
    assert_eq!(more, [true, true, false]);
}

#[test]
fn commands_wait_for_deferred_work_only_if_the_state_retains_too_much() {
    for (command, expected) in [("a", [3, 3, 3]), ("retain", [2, 2, 3])] {
        let mut member = Member::follower(three());
        assert!(member.job_for(&of_peer(&[command, "defer"])).is_none());
        member.deliver(2, Term::new(1), Body::Append(member.append_of(&of_peer(&["b"]))));

        let revisions = [(); 3].map(|()| {
            member.replica.poll_blocking(member.now).unwrap();
            member.journal().revision
        });
        assert_eq!(revisions, expected, "{command}");
    }
}

#[test]
fn a_backlog_is_applied_in_bounded_steps() {
    let small = Limits { apply_bytes_max: 1, ..Limits::default() };
    for (limits, expected) in [(small, (1, true)), (Limits::default(), (3, false))] {
        let mut member = Member::follower(Setup { limits, ..three() });
        for _ in 0..3 {
            member.deliver(2, Term::new(1), Body::Append(member.append_of(&of_peer(&["a"]))));
        }
        let more = member.replica.poll(member.now).unwrap().more;
        assert_eq!((member.journal().revision, more), expected);
    }
}

#[test]
fn an_unreadable_entry_stops_the_replay() {
    let setup = three();
    let mut member =
        Member::follower(Setup { log: Options { cache_bytes: 0, ..setup.log }, ..setup });
    member.commit("a");
    let mut member = member.restarted(Journal::default());
    member.follow(2, 1);
    member.disk.fail_always(OperationKind::Read, Fault::Io);
    member.commit("b");
    assert!(matches!(member.fatal, Some(Fatal::Read(_))), "{:?}", member.fatal);
}

#[test]
fn a_read_is_released_when_its_index_is_applied() {
    let mut member = Member::follower(three());
    let BoundedRead::Ticket(ticket) = member.replica.read_within(member.now, millis(50)) else {
        panic!("the age of the state is unknown")
    };
    member.wait(10);
    member.receive(2, Body::Raft(Message::ReadIndexReply { ticket, index: Index::new(2) }));
    assert_eq!((member.reads, member.replica.request_progress().confirmed), (None, Some(ticket)));
    assert_eq!(member.backlog(), [("confirmed reads", 1), ("read tickets", 1)]);
    member.commit("a");
    assert_eq!((member.reads, member.backlog()), (Some(ticket), vec![]));
    assert_eq!(member.replica.read_within(member.now, millis(10)), BoundedRead::Fresh);
    assert!(!member.replica.is_fresh(member.now, millis(9)));
}

#[test]
fn a_state_machine_has_cautious_defaults() {
    assert!(!Stateless.is_short(&"a".into()) && !Stateless.maintain());
    assert!(Stateless.digest() == 0 && Stateless.checkpoint(&[]).chains.is_empty());
    Stateless.restore_checkpoint(Vec::new(), Vec::new(), &mut io::empty()).unwrap();
    let delta: quorate_replica::DeltaReader = Box::new(io::empty());
    Stateless.restore_checkpoint(vec![vec![delta]], Vec::new(), &mut io::empty()).unwrap_err();
}

#[test]
fn sessions_pass_the_optional_methods_to_their_state_machine() {
    let mut sessions = Sessions::new(Journal::default());
    let header = RequestHeader::of_key(ClientId::new(7));
    for (body, is_short) in [("a", true), ("long", false)] {
        assert_eq!(sessions.is_short(&plain(body.into())), is_short);
        assert_eq!(sessions.is_short(&header.encode(body.as_bytes())), is_short);
    }
    let index = Index::new(1);
    let term = Term::new(1);
    let body = header.encode(b"defer");
    sessions.apply(
        &[Command { index, term, incarnation: 1, body, reply_mode: ReplyMode::NoReply }],
        &mut Vec::new(),
    );
    assert_eq!([(); 3].map(|()| sessions.maintain()), [true, true, false]);

    let mut checkpoint = sessions.checkpoint(&[]);
    let mut head = Vec::new();
    (checkpoint.head)(&mut head).unwrap();
    let delta = (checkpoint.chains.remove(0).unwrap().encode)(Vec::new(), 0).unwrap();
    let mut restored = Sessions::new(Journal::default());
    restored.restore_checkpoint(vec![vec![delta]], Vec::new(), &mut &head[..]).unwrap();
    assert_eq!((restored.machine(), restored.table().keys()), (sessions.machine(), 1));
}
