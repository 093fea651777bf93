//! The checks with which tests notice that members would diverge.
//!
//! A member applies each command twice: to its state, and to a *copy* that it has restored from a
//! recent snapshot. The copy stands for a member that has restarted. It differs if `apply` is not
//! deterministic, or if the snapshot omits something that `apply` uses.
//!
//! **Invariant.** Equal hash sets and hash maps never differ here. The order of a reply counts only
//! if its round trips keep that order, as they do for a `Vec`.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{Format, UnknownFields, decode, encode};
use super::fingerprint::{Fingerprint, Order};
use super::{Position, StateMachine};

/// The number of snapshot bytes for each command that a copy applies before it is replaced. A
/// larger state is thus copied less often, which bounds the cost per command.
const BYTES_PER_COMMAND: usize = 1024;

/// The number of round trips that must leave a fingerprint unchanged, before a difference counts.
const ROUND_TRIPS: usize = 40;

/// The observer of an [audited](super::Typed::audited) state machine.
pub trait Witness: Send + 'static {
    /// Records a hash of the reply at `index`. Returns false if another member had another hash for
    /// the same treatment of the order.
    fn agrees(&mut self, _index: u64, _order: Order, _reply: u64) -> bool {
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
        position: Position,
        command: impl Fn() -> M::Command,
    ) -> M::Reply {
        let index = position.index;

        // A new copy must be made before the command changes the state.
        let copy = self.copy.take().or_else(|| restored_copy(machine));
        let reply = machine.apply_at(position, command());

        for order in [Order::Ignored, Order::Kept] {
            // A reply whose order changes in one round trip sets no standard for the other members.
            let hash = hash_of(&reply, order).filter(|_| is_stable(&reply, order, 1));
            let members_agree = hash.is_none_or(|hash| self.witness.agrees(index, order, hash));
            if !members_agree && is_stable(&reply, order, ROUND_TRIPS) {
                self.fail(index, "two members have different replies");
            }
        }

        let Some((mut copy, commands_left)) = copy else { return reply };
        if replies_differ(&reply, &copy.apply_at(position, command())) {
            self.fail(index, "a copy that was restored from a snapshot has a different reply");
        }

        // Compare the whole states only after the copy's last command, because that is expensive.
        if 0 < commands_left {
            self.copy = Some((copy, commands_left - 1));
        } else if machine.audit_hash() != copy.audit_hash() {
            self.fail(index, "a copy that was restored from a snapshot has a different state");
        }
        reply
    }

    fn fail(&mut self, index: u64, finding: &str) -> ! {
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
    let mut snapshot = Vec::new();
    machine.snapshot()(&mut snapshot).ok()?;

    let copy = decode(&mut &snapshot[..]).ok()?;
    Some((copy, snapshot.len() / BYTES_PER_COMMAND))
}

fn replies_differ<R: Serialize + DeserializeOwned>(one: &R, other: &R) -> bool {
    [Order::Ignored, Order::Kept].into_iter().any(|order| {
        hash_of(one, order) != hash_of(other, order)
            && is_stable(one, order, ROUND_TRIPS)
            && is_stable(other, order, ROUND_TRIPS)
    })
}

fn hash_of(reply: &impl Serialize, order: Order) -> Option<u64> {
    Fingerprint::with_order(reply, order).ok().map(|fingerprint| fingerprint.hash)
}

/// Returns whether this number of round trips all keep the hash of a reply.
fn is_stable<R: Serialize + DeserializeOwned>(reply: &R, order: Order, trips: usize) -> bool {
    let mut bytes = Vec::new();
    if encode(reply, Format::V0_6, &mut bytes).is_err() {
        return false;
    }

    let original = hash_of(reply, order);
    let is_kept = |copy: R| hash_of(&copy, order) == original;
    (0..trips).all(|_| decode(&bytes, UnknownFields::Rejected).is_ok_and(is_kept))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    /// A state whose snapshot omits `step`.
    #[derive(Clone, Serialize, Deserialize)]
    struct Forgetful {
        sum: u8,
        #[serde(skip)]
        step: u8,
    }

    impl StateMachine for Forgetful {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {
            self.sum += self.step;
        }
    }

    #[test]
    fn an_audit_notices_a_field_that_the_snapshot_omits() {
        let outcome = std::panic::catch_unwind(|| {
            let mut machine = Forgetful { sum: 0, step: 1 };
            Audit::new(()).apply(&mut machine, Position::new(1, 1), || ());
        });

        let message = outcome.unwrap_err().downcast::<String>().unwrap();
        assert!(message.contains("restored from a snapshot has a different state"), "{message}");
    }
}
