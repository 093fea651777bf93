//! The sessions with which the calls of a member are applied exactly once (thesis 6.3).
//!
//! A single command needs only a turn, because the replica puts it into a shared session. A call
//! that retries by itself borrows a session, so such a session has at most one call in flight. That
//! call acknowledges all earlier commands of its session, even if their callers have left.

use parking_lot::Mutex;
use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::ids::random_bytes;

/// The maximum number of commands in flight. Further calls wait for their turn. The cluster keeps
/// 10,000 sessions, so more calls would evict each other's.
const COMMANDS_MAX: usize = 8 * 1024;

/// The sessions that the clients of one member share.
pub(crate) struct SessionPool {
    idle: Mutex<Vec<IdleSession>>,
    commands: Semaphore,
}

struct IdleSession {
    client: ClientId,
    last_sequence: u64,
}

/// A session in use. Dropping it returns it to the pool.
pub(super) struct Session<'a> {
    pool: &'a SessionPool,
    client: ClientId,
    /// The last sequence number of the earlier calls.
    acknowledged: u64,
    commands: SemaphorePermit<'a>,
}

impl Default for SessionPool {
    fn default() -> Self {
        Self { idle: Mutex::default(), commands: Semaphore::new(COMMANDS_MAX) }
    }
}

impl SessionPool {
    /// Waits until this number of further commands may be in flight.
    pub(super) async fn wait_for_turn(&self, commands: u32) -> SemaphorePermit<'_> {
        self.commands.acquire_many(commands).await.expect("it is never closed")
    }

    /// Takes a session for a call with this number of commands. Creates one if none is idle.
    pub(super) async fn take(&self, commands: u32) -> Session<'_> {
        let commands = self.wait_for_turn(commands).await;

        let idle = self.idle.lock().pop();
        let idle = idle.unwrap_or_else(|| IdleSession {
            client: ClientId::new(u128::from_le_bytes(random_bytes())),
            last_sequence: 0,
        });
        Session { pool: self, client: idle.client, acknowledged: idle.last_sequence, commands }
    }
}

impl Session<'_> {
    /// Returns the header of the call's first command. The others have the next sequence numbers.
    ///
    /// `since` is an applied index. If the cluster does not know the session, that index shows
    /// whether the session is new or may have been evicted.
    pub(super) fn first_header(&self, since: Index) -> RequestHeader {
        let Self { client, acknowledged, .. } = *self;
        RequestHeader { client, sequence: acknowledged + 1, acknowledged, since: Some(since) }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let last_sequence = self.acknowledged + self.commands.num_permits() as u64;
        self.pool.idle.lock().push(IdleSession { client: self.client, last_sequence });
    }
}
