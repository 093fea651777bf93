//! Checks that a lock has one holder at a time, and that its waiters miss no release.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;
use quorate_state::locks::{Claim, Position};

use crate::checkers::ensure;

/// The history of the lock.
#[derive(Debug, Default)]
pub(super) struct Exclusion {
    /// The tokens and keys of the claims, oldest first, by revision.
    queues: Vec<Vec<(i64, Bytes)>>,
    /// The tokens of the claims that the Lock service has returned to their clients.
    granted: BTreeSet<i64>,
    /// The token of the last write to the guarded key.
    written: i64,
}

impl Exclusion {
    /// Records the claims at the next revision. The first revision is 0.
    pub(super) fn on_revision(&mut self, claims: Vec<KeyValue>) {
        let mut queue: Vec<_> = claims.into_iter().map(|it| (it.create_revision, it.key)).collect();
        queue.sort();
        self.queues.push(queue);
    }

    /// Checks a decision of the Lock service.
    pub(super) fn on_position(&mut self, claim: &Claim, position: &Position) {
        let own = (claim.token, claim.key.clone());
        match position {
            Position::Holding(revision) => {
                let queue = self.queue_at(*revision);
                ensure!(
                    queue.first() == Some(&own),
                    Lock,
                    "{claim:?} received the lock at revision {revision}, but the queue is {queue:?}"
                );
                self.granted.insert(claim.token);
            }
            Position::Waiting(watchers) => {
                let awaits_release = watchers.iter().any(|watcher| {
                    let queue = self.queue_at(watcher.start_revision - 1);
                    queue.iter().any(|(token, key)| *token < claim.token && *key == watcher.key)
                });
                ensure!(awaits_release, Lock, "{claim:?} awaits no older claim with {watchers:?}");
            }
            Position::Ended => {
                ensure!(!self.queue().contains(&own), Lock, "{claim:?} is reported as ended");
            }
        }
    }

    /// Checks that the withdrawal of an abandoned call did not take the lock from its holder.
    pub(super) fn on_withdrawn(&self, token: i64) {
        ensure!(
            !self.granted.contains(&token),
            Lock,
            "the claim with token {token} was withdrawn, although its client holds the lock"
        );
    }

    /// Checks that a write to the guarded key comes from the lock's only holder.
    pub(super) fn on_write(&mut self, token: i64) {
        let holder = self.queue().first().map(|(token, _)| *token);
        ensure!(
            holder == Some(token) && self.written <= token,
            Lock,
            "a write with token {token} followed one with token {}; the holder has {holder:?}",
            self.written
        );

        self.written = token;
    }

    fn queue(&self) -> &[(i64, Bytes)] {
        self.queues.last().map_or(&[], Vec::as_slice)
    }

    fn queue_at(&self, revision: i64) -> &[(i64, Bytes)] {
        let queue = usize::try_from(revision).ok().and_then(|revision| self.queues.get(revision));
        queue.map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use quorate_proto::etcdserverpb::WatchCreateRequest;

    use super::*;
    use crate::checkers::{Checker, Violation};

    fn pair(token: i64) -> KeyValue {
        let key = format!("lock/{}", 9 - token).into();
        KeyValue { key, create_revision: token, mod_revision: token, ..KeyValue::default() }
    }

    fn claim(token: i64) -> Claim {
        Claim::of_pair(b"lock", pair(token))
    }

    fn wait_for(token: i64, start_revision: i64) -> Position {
        let key = pair(token).key;
        Position::Waiting(vec![WatchCreateRequest { key, start_revision, ..Default::default() }])
    }

    /// Returns a lock with the claims 1, 2 and 3, of which the first ended at revision 4.
    fn lock() -> Exclusion {
        let mut lock = Exclusion::default();
        for tokens in [&[][..], &[1], &[1, 2], &[1, 2, 3], &[3, 2]] {
            lock.on_revision(tokens.iter().copied().map(pair).collect());
        }

        lock.on_position(&claim(2), &wait_for(1, 4));
        lock.on_position(&claim(2), &Position::Holding(4));
        lock.on_position(&claim(1), &Position::Ended);
        lock.on_write(2);
        lock.on_withdrawn(3);
        lock
    }

    #[test]
    fn each_violation_is_refused() {
        let violations: [fn(&mut Exclusion); 7] = [
            |lock| lock.on_position(&claim(2), &Position::Holding(3)),
            |lock| lock.on_position(&claim(2), &wait_for(1, 5)),
            |lock| lock.on_position(&claim(2), &wait_for(3, 4)),
            |lock| lock.on_position(&claim(3), &Position::Ended),
            |lock| lock.on_withdrawn(2),
            |lock| lock.on_write(1),
            |lock| lock.on_write(3),
        ];

        for violate in violations {
            let mut lock = lock();
            let payload = catch_unwind(move || violate(&mut lock)).unwrap_err();
            assert_eq!(payload.downcast_ref::<Violation>().unwrap().checker, Checker::Lock);
        }
    }
}
