//! Tests of an only voter whose data a caller contradicts.

use quorate_log::{Choices, Disk, MemDisk};
use quorate_raft::{Membership, Message, Term};
use quorate_replica::{
    Body, CONTESTED, Fatal, HistoryId, Members, Notice, OpenError, PeerMessage, Replica, Setup,
};

use crate::scripted::{Journal, Member, node};

/// The time for which a contested member waits, in milliseconds.
const WAIT: u64 = 4500;

/// The ways in which a caller can contradict an only voter.
#[derive(Clone, Copy, Debug)]
enum Call {
    OtherHistory,
    MessageOfOtherHistory,
    Etcd,
    OtherVoters,
}

const CALLS: [Call; 4] =
    [Call::OtherHistory, Call::MessageOfOtherHistory, Call::Etcd, Call::OtherVoters];

impl Member {
    /// Returns a member that has founded its cluster alone, and has one command.
    fn sole_founder(authenticates_peers: bool) -> Self {
        let founders = Membership::of_voters([node(1)]).into();
        let bootstrap = Members::default();
        let setup = Setup { founders, bootstrap, authenticates_peers, ..crate::setup([1]) };

        let mut member = Self::open(setup, MemDisk::new(), Journal::default());
        member.expire();
        member.write("a", &[]);
        member
    }

    fn call(&mut self, call: Call) {
        let history = HistoryId::from_numbers([0xbad, 0, 0]);
        match call {
            Call::OtherHistory => _ = self.replica.contacted(self.now, node(2), history),
            Call::MessageOfOtherHistory => {
                let body = Body::Raft(Message::TimeoutNow);
                let term = Term::new(9);
                let message = PeerMessage { from: node(2), to: node(1), term, history, body };
                self.replica.receive(self.now, message);
            }
            Call::Etcd => self.replica.contacted_by_etcd("http://etcd:2380".to_owned()),
            Call::OtherVoters => {
                let since = self.replica.raft().membership_index();
                let current = Membership::of_voters([1, 2, 3].map(node)).into();
                self.fatal = self.replica.check_only_voter(since, &current).err();
            }
        }
        self.settle();
    }

    /// Returns the next incarnation, after a power failure.
    fn after_crash(mut self) -> Self {
        self.disk = self.disk.crash(&mut Choices::first());
        self.restarted(Journal::default())
    }

    fn leads_after(&mut self, milliseconds: u64) -> bool {
        self.wait(milliseconds);
        self.replica.raft().is_leader()
    }
}

#[test]
fn after_one_unauthenticated_call_a_member_serves_its_data_again() {
    for call in CALLS {
        let mut member = Member::sole_founder(false);
        let last = member.replica.raft().last();
        member.call(call);
        assert!(matches!(member.fatal, Some(Fatal::Contested { .. })), "{call:?}");

        let mut member = member.after_crash();
        let is_contested = |notice: &Notice| matches!(notice, Notice::Contested { .. });
        assert!(member.notices.iter().any(is_contested), "{call:?}");
        assert_eq!(member.replica.raft().last(), last, "{call:?}");
        assert!(!member.leads_after(WAIT - 1), "{call:?}");
        assert!(member.leads_after(1), "{call:?}");

        assert!(member.disk.open(CONTESTED).is_err(), "{call:?}");
        assert!(member.after_crash().leads_after(125), "{call:?}: only one start waits");
    }
}

#[test]
fn a_member_never_leads_while_its_cluster_calls() {
    for call in CALLS {
        let mut member = Member::sole_founder(false);
        member.call(call);

        // Each start meets a cluster that needs long to find the member.
        for _ in 0..2 {
            member = member.after_crash();
            for _ in 0..3 {
                assert!(!member.leads_after(WAIT - 1), "{call:?}");
                member.call(call);
                assert!(member.fatal.is_none(), "{call:?}: {:?}", member.fatal);
            }
        }

        assert!(member.leads_after(WAIT), "{call:?}");
        member.call(call);
        assert!(matches!(member.fatal, Some(Fatal::Contested { .. })), "{call:?}");
    }
}

#[test]
fn an_old_copy_waits_while_its_cluster_calls_without_a_quorum() {
    let mut member = Member::sole_founder(false);
    member.replica.contradicted(member.now);
    assert!(member.leads_after(1), "an unconfirmed call begins no wait");

    member.call(Call::OtherVoters);
    let mut member = member.after_crash();
    for _ in 0..3 {
        assert!(!member.leads_after(WAIT - 1));
        member.replica.contradicted(member.now);
    }
    assert!(member.leads_after(WAIT));
}

#[test]
fn an_authenticated_call_prevents_the_next_start() {
    for call in CALLS {
        let mut member = Member::sole_founder(true);
        member.call(call);

        let disk = member.disk.crash(&mut Choices::first());
        let opened = Replica::open(member.setup, disk, Journal::default(), member.now);
        let error = opened.err();
        assert!(
            matches!(error, Some(OpenError::Superseded { .. } | OpenError::EntriesLost { .. })),
            "{call:?}: {error:?}"
        );
    }
}
