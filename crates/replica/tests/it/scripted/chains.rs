//! Tests of checkpoints with two chains. A command that begins with `+` changes only chain 1.

use quorate_log::Disk;

use super::checkpoints::with_policy;
use super::transfer::small_parts;
use super::{Member, millis, three_voters};

/// The end of the file names of chain 1. The names of chain 0 have no such chain number.
const SECOND_SUFFIX: &str = "-0000000000000001.snap";

impl Member {
    /// Writes one checkpoint after each command.
    pub(super) fn after_checkpoints(mut self, bodies: &[&str]) -> Self {
        for body in bodies {
            self.checkpoint(body);
        }
        self.notices.clear();
        self
    }

    /// Returns the number of deltas in each chain of the newest checkpoint.
    fn chain_lengths(&self) -> Vec<usize> {
        self.replica.chains().iter().map(|deltas| deltas.readers().len()).collect()
    }

    /// Returns the names of a chain's files, oldest first.
    fn chain_files(&self, chain: usize) -> Vec<String> {
        let mut names = self.files("delta-");
        names.retain(|name| name.matches('-').count() == 3 + chain);
        names
    }
}

/// Returns a command for chain 1.
fn chain_1_command(bytes: usize) -> String {
    format!("+{}", "x".repeat(bytes))
}

#[test]
fn a_checkpoint_extends_only_the_chains_that_have_changed() {
    let mut member = Member::follower(three_voters());

    // Each step is a command, and the number of deltas in each chain after its checkpoint.
    for (body, lengths) in [("a", &[1][..]), ("+b", &[1, 1]), ("+c", &[1, 2]), ("d", &[2, 2])] {
        member.checkpoint(body);
        assert_eq!(member.chain_lengths(), lengths, "{body}");
        assert_eq!(member.files("delta-").len(), lengths.iter().sum::<usize>(), "{body}");
        member.assert_restorable();
    }

    assert!(member.chain_files(1).iter().all(|name| name.ends_with(SECOND_SUFFIX)));
}

#[test]
fn a_later_chain_needs_no_earlier_one() {
    let member = Member::follower(three_voters()).after_checkpoints(&["+a"]);

    assert_eq!(member.chain_lengths(), [0, 1]);
    member.assert_restorable();
}

#[test]
fn a_merge_from_memory_keeps_large_deltas_and_the_other_chain() {
    let setup = with_policy(|policy| policy.deltas_max = 3);
    let mut member =
        Member::follower(setup).after_checkpoints(&["a", "b", &chain_1_command(100), "+c", "+d"]);
    let first_chain = member.chain_files(0);
    let oldest = member.chain_files(1).remove(0);

    // Chain 1 would exceed the limit, so its three small deltas are merged. Its four commands have
    // 103 bytes, and each has a header of 16 bytes.
    member.checkpoint("+e");
    assert_eq!(member.chain_lengths(), [2, 2]);
    assert_eq!(member.replica.chains()[1].bytes(), 103 + 4 * 16, "each command is stored once");
    member.assert_restorable();

    member.checkpoint("+f");
    assert_eq!(member.chain_files(0), first_chain);
    assert_eq!(member.chain_files(1).len(), 3, "the merged deltas are pruned");
    assert_eq!(member.chain_files(1)[0], oldest);
}

#[test]
fn an_obsolete_or_absent_chain_is_pruned() {
    // `+clear` makes the delta of chain 1 obsolete, and `-` removes that chain.
    for (body, lengths) in [("+clear", &[1, 1][..]), ("-", &[2])] {
        let setup = with_policy(|policy| policy.log_bytes = 4000);
        let mut member = Member::follower(setup).after_checkpoints(&["a", &chain_1_command(2000)]);
        let obsolete = member.chain_files(1).remove(0);

        member.checkpoint(body);
        assert_eq!(member.chain_lengths(), lengths, "{body}");
        assert!(member.chain_files(1).contains(&obsolete), "the older checkpoint lists it");

        member.checkpoint("b");
        assert!(!member.chain_files(1).contains(&obsolete), "{body}");
        member.assert_restorable();
    }
}

#[test]
fn only_the_first_chain_lengthens_the_interval() {
    // With a large chain 1, every second command still fills the interval of 4,000 bytes. With a
    // large chain 0, the interval is longer than all four commands.
    for (prefix, expected) in [("+", &[2, 4][..]), ("", &[])] {
        let large = format!("{prefix}{}", "x".repeat(200_000));
        let setup = with_policy(|policy| policy.log_bytes = 4000);
        let mut member = Member::follower(setup).after_checkpoints(&[&large]);

        let commit = |member: &mut Member| member.commit(&chain_1_command(2500));
        let snapshots = member.snapshots_during(4, commit);
        assert_eq!(snapshots, expected, "{prefix}");
    }
}

#[test]
fn a_checkpoint_rewrites_only_the_chain_that_lacks_a_delta() {
    // The rewritten chain has one delta. Otherwise, the command "e" adds a third one to chain 0.
    for (chain, lengths) in [(0, [1, 2]), (1, [3, 1])] {
        let mut member =
            Member::follower(three_voters()).after_checkpoints(&["a", "b", "+c", "+d"]);
        member.disk.remove(&member.chain_files(chain)[0]).unwrap();

        member.checkpoint("e");
        assert!(member.has_replaced_delta());
        assert_eq!(member.chain_lengths(), lengths);
        member.assert_restorable();
    }
}

#[test]
fn the_timer_finds_and_repairs_damage_in_a_later_chain() {
    let setup = with_policy(|policy| policy.verify_interval = millis(1000));
    let mut member = Member::follower(setup).after_checkpoints(&["a", &chain_1_command(100), "+b"]);
    let offset_in_body = 160;
    member.flip_bit(&member.chain_files(1)[0], offset_in_body);
    member.replica.chains()[1].verify().unwrap_err();

    let reports = member.times_when(1500, |member| 0 < member.damage_notices());

    assert_eq!(reports.len(), 1);
    assert_eq!(member.chain_lengths(), [1, 1]);
    member.assert_restorable();
}

/// The sender's files 1 and 2 belong to chain 0, and its files 3 and 4 to chain 1.
#[test]
fn a_receiver_fetches_only_the_deltas_that_each_chain_lacks() {
    let bodies = ["a", "+b", "c", "+d"];
    // Each case is the number of checkpoints that the receiver has, and the files that it fetches.
    let cases = [(0, &[0, 1, 2, 3, 4][..]), (1, &[0, 2, 3, 4]), (2, &[0, 2, 4]), (3, &[0, 4])];

    for (checkpoints, expected) in cases {
        let mut receiver =
            Member::follower(small_parts()).after_checkpoints(&bodies[..checkpoints]);
        let mut sender = Member::follower(small_parts()).after_checkpoints(&bodies);

        let fetched = receiver.fetch(&mut sender);

        assert_eq!(fetched, expected);
        assert_eq!(receiver.chain_lengths(), [2, 2]);
        receiver.assert_installed(&sender);
    }
}

#[test]
fn a_receiver_drops_a_chain_that_the_received_checkpoint_lacks() {
    let mut receiver = Member::follower(small_parts()).after_checkpoints(&["a", "+b"]);
    let mut sender = Member::follower(small_parts()).after_checkpoints(&["a", "+b", "-"]);

    let fetched = receiver.fetch(&mut sender);

    assert_eq!(fetched, [0, 2], "the snapshot file and the second delta of chain 0");
    assert_eq!(receiver.chain_lengths(), [2]);
    receiver.assert_installed(&sender);
}
