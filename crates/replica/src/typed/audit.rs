//! The checks with which tests notice that members would diverge.
//!
//! A member applies each command twice: to its state, and to a *copy* that it has restored from a
//! recent snapshot. The copy stands for a member that has restarted. It differs if `apply` is not
//! deterministic, or if the snapshot omits something that `apply` uses.
//!
//! **Invariant.** Equal values never differ here, whatever their encodings. A [`Fingerprint`]
//! ignores the order of elements. If a value's fingerprint still changes between round trips, its
//! encoding is unstable, and a difference proves nothing.

use quorate_raft::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::StateMachine;
use super::encoding::decode;
use super::fingerprint::Fingerprint;

/// The number of snapshot bytes for each command that a copy applies before it is replaced. A
/// larger state is thus copied less often, which bounds the cost per command.
const BYTES_PER_COMMAND: usize = 1024;

/// The number of round trips that must leave a fingerprint unchanged, before a difference counts.
const ROUND_TRIPS: usize = 40;

/// The observer of an [audited](super::Typed::audited) state machine.
pub trait Witness: Send + 'static {
    /// Records the hash of the reply at `index`. Returns false if another member had another hash.
    fn agrees(&mut self, _index: Index, _reply: u64) -> bool {
        true
    }

    /// Receives the description of a divergence, just before the state machine panics with it.
    fn on_divergence(&mut self, _description: &str) {}
}

/// The witness for a single state machine.
impl Witness for () {}

pub(super) struct Audit<M> {
    witness: Box<dyn Witness>,
    /// The restored copy, with the number of commands until the states are compared.
    copy: Option<(M, usize)>,
}

impl<M: StateMachine> Audit<M> {
    pub(super) fn new(witness: impl Witness) -> Self {
        Self { witness: Box::new(witness), copy: None }
    }

    /// Discards the copy, because a snapshot has replaced the state.
    pub(super) fn discard_copy(&mut self) {
        self.copy = None;
    }

    /// Applies a command to `machine` and to the copy, and panics if they differ.
    pub(super) fn apply(
        &mut self,
        machine: &mut M,
        index: Index,
        command: impl Fn() -> M::Command,
    ) -> M::Reply {
        // A new copy must be made before the command changes the state.
        let copy = self.copy.take().or_else(|| restored_copy(machine));
        let reply = machine.apply(command());

        // Compare the reply with those of the other members. Ignore a difference if the reply's
        // fingerprint is unstable, because equal replies may then differ too.
        let fingerprint = fingerprint_of_reply(&reply);
        let members_agree =
            fingerprint.is_none_or(|Fingerprint(hash)| self.witness.agrees(index, hash));
        if !members_agree && is_stable(&reply) {
            self.fail(index, "two members have different replies");
        }

        let Some((mut copy, commands_left)) = copy else { return reply };
        let reply_of_copy = copy.apply(command());
        if fingerprint_of_reply(&reply_of_copy) != fingerprint && is_stable(&reply) {
            self.fail(index, "a copy that was restored from a snapshot has a different reply");
        }

        // Compare the whole states only after the copy's last command, because that is expensive.
        if 0 < commands_left {
            self.copy = Some((copy, commands_left - 1));
        } else if states_differ(machine, &copy) {
            self.fail(index, "a copy that was restored from a snapshot has a different state");
        }
        reply
    }

    fn fail(&mut self, index: Index, finding: &str) -> ! {
        let description = format!(
            "the members would diverge: after the command at index {index}, {finding}. Either \
             `apply` is not deterministic, or it uses something that the snapshot omits. Look for \
             a clock, randomness, a loop over a hash map, a skipped field, or a free list"
        );
        self.witness.on_divergence(&description);
        panic!("{description}");
    }
}

/// Returns a restored copy, with the number of commands to apply before the next one is made.
fn restored_copy<M: StateMachine>(machine: &M) -> Option<(M, usize)> {
    let decode = M::decoder()?;
    let snapshot = snapshot_of(machine)?;
    let copy = decode(&snapshot).ok()?;
    Some((copy, snapshot.len() / BYTES_PER_COMMAND))
}

fn snapshot_of(machine: &impl StateMachine) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).ok()?;
    Some(bytes)
}

fn states_differ<M: StateMachine>(machine: &M, copy: &M) -> bool {
    let fingerprint = |state: &M| Fingerprint::of(&snapshot_of(state)?);
    if fingerprint(machine) == fingerprint(copy) {
        return false;
    }

    // Compare both states again after a restore, because a snapshot may contain values that a
    // restore ignores, such as statistics. Report a difference only if the encoding is stable.
    let restored = |state: &M| fingerprint(&M::decoder()?(&snapshot_of(state)?).ok()?);
    let original = restored(machine);
    original != restored(copy) && (0..ROUND_TRIPS).all(|_| restored(machine) == original)
}

fn fingerprint_of_reply(reply: &impl Serialize) -> Option<Fingerprint> {
    Fingerprint::of(&rmp_serde::to_vec_named(reply).ok()?)
}

/// Returns whether all round trips of a reply keep its fingerprint.
fn is_stable<R: Serialize + DeserializeOwned>(reply: &R) -> bool {
    let Ok(bytes) = rmp_serde::to_vec_named(reply) else { return false };
    let is_kept = |copy: R| fingerprint_of_reply(&copy) == Fingerprint::of(&bytes);
    (0..ROUND_TRIPS).all(|_| decode(&bytes).is_ok_and(is_kept))
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};

    use super::*;
    use crate::state_machine::WriteSnapshot;
    use crate::typed::{Decoder, Snapshot};

    /// A state whose snapshot omits `step`. It avoids serde, whose code is slow to compile.
    struct Forgetful {
        sum: u8,
        step: u8,
    }

    impl StateMachine for Forgetful {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {
            self.sum += self.step;
        }
    }

    impl Snapshot for Forgetful {
        fn snapshot(&self) -> WriteSnapshot {
            // A small number is its own encoding in MessagePack.
            let bytes = [self.sum];
            Box::new(move |out| out.write_all(&bytes))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            unreachable!("an audit uses the decoder")
        }

        fn decoder() -> Option<Decoder<Self>> {
            Some(|bytes| {
                let sum = *bytes.first().ok_or("the snapshot is empty")?;
                Ok(Self { sum, step: 0 })
            })
        }
    }

    #[test]
    fn an_audit_notices_a_field_that_the_snapshot_omits() {
        let outcome = std::panic::catch_unwind(|| {
            let mut machine = Forgetful { sum: 0, step: 1 };
            Audit::new(()).apply(&mut machine, Index::new(1), || ());
        });

        let message = outcome.unwrap_err().downcast::<String>().unwrap();
        assert!(message.contains("restored from a snapshot has a different state"), "{message}");
    }

    /// A state whose snapshot has a statistic, which a restore ignores.
    struct Counting {
        commands: u8,
    }

    impl StateMachine for Counting {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {
            self.commands += 1;
        }
    }

    impl Snapshot for Counting {
        fn snapshot(&self) -> WriteSnapshot {
            let bytes = [self.commands];
            Box::new(move |out| out.write_all(&bytes))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            unreachable!("an audit uses the decoder")
        }

        fn decoder() -> Option<Decoder<Self>> {
            Some(|_| Ok(Self { commands: 0 }))
        }
    }

    #[test]
    fn states_do_not_differ_in_a_value_that_a_restore_ignores() {
        assert!(!states_differ(&Counting { commands: 6 }, &Counting { commands: 1 }));
    }
}
