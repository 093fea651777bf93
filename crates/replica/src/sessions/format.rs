//! The snapshot format of sessions, which `docs/internals/snapshots.md` describes.
//!
//! Members with equal tables write identical bytes. Invalid input is rejected. Memory is allocated
//! only as data arrives, so a damaged length cannot exhaust it.

use std::io::{self, Read, Write};
use std::sync::Arc;

use quorate_raft::Index;

use super::digest::number;
use super::envelope::ClientId;
use super::keys::{FrozenKeys, Keys, Record};
use super::saved::Saved;
use super::table::{CachedReply, Limits, Session, Table};

/// The first bytes, in every format version.
const MAGIC: [u8; 8] = *b"quorses\n";

/// The format version.
const VERSION: u32 = 3;

/// The tags that distinguish a cached reply from an omitted one.
const REPLY: u8 = 1;
const REPLY_TOO_LARGE: u8 = 2;

/// The end marker, which separates the sessions from the data after them.
const END: [u8; 8] = *b"\nsesend\n";

/// A point-in-time copy of the table, which another thread can write.
#[derive(Debug)]
pub(super) struct Frozen {
    limits: Limits,
    sessions: Vec<(ClientId, Arc<Session>)>,
    evicted_through: Index,
    hash: u64,
}

impl Frozen {
    /// Shares the sessions with the table, which copies a session before changing it.
    pub(super) fn of(table: &Table) -> Self {
        let sessions = table.sessions.iter();
        Self {
            limits: table.limits,
            sessions: sessions.map(|(client, session)| (client, Arc::clone(session))).collect(),
            evicted_through: table.evicted_through,
            hash: table.hash,
        }
    }

    pub(super) fn write_to(&self, keys: &FrozenKeys, out: &mut dyn Write) -> io::Result<()> {
        let mut header = Vec::new();
        header.extend_from_slice(&MAGIC);
        header.extend_from_slice(&VERSION.to_le_bytes());
        for bound in bounds(&self.limits) {
            header.extend_from_slice(&bound.to_le_bytes());
        }
        for number in [self.evicted_through.value(), self.hash, number(self.sessions.len())] {
            header.extend_from_slice(&number.to_le_bytes());
        }
        out.write_all(&header)?;

        let mut bytes = Vec::new();
        for (client, session) in &self.sessions {
            bytes.clear();
            save(&mut bytes, *client, session);
            out.write_all(&bytes)?;
        }

        save_keys(keys, &self.limits, out)?;
        out.write_all(&END)
    }
}

fn save(bytes: &mut Vec<u8>, client: ClientId, session: &Session) {
    bytes.extend_from_slice(&client.value().to_le_bytes());
    let Session { last_used, acknowledged, floor, bytes: _, cached } = session;
    for number in [last_used.value(), *acknowledged, floor.value(), number(cached.len())] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }

    for CachedReply { sequence, fingerprint, reply } in cached {
        bytes.extend_from_slice(&sequence.to_le_bytes());
        bytes.extend_from_slice(&fingerprint.to_le_bytes());
        save_reply(bytes, reply.as_ref());
    }
}

fn save_reply(bytes: &mut Vec<u8>, reply: Option<&Saved>) {
    match reply {
        Some(reply) => {
            bytes.push(REPLY);
            let reply = reply.bytes();
            bytes.extend_from_slice(&number(reply.len()).to_le_bytes());
            bytes.extend_from_slice(reply);
        }
        None => bytes.push(REPLY_TOO_LARGE),
    }
}

fn save_keys(keys: &FrozenKeys, limits: &Limits, out: &mut dyn Write) -> io::Result<()> {
    let mut bytes = Vec::new();
    for number in [limits.keys_max, limits.key_bytes_max, keys.hash, number(keys.count)] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }

    for Record { key, fingerprint, reply } in keys.records() {
        bytes.extend_from_slice(&key.value().to_le_bytes());
        bytes.extend_from_slice(&fingerprint.to_le_bytes());
        save_reply(&mut bytes, reply.as_ref());
        if PAGE_BYTES <= bytes.len() {
            out.write_all(&bytes)?;
            bytes.clear();
        }
    }

    out.write_all(&bytes)
}

/// The size of the write buffer for keys.
const PAGE_BYTES: usize = 1 << 16;

fn bounds(limits: &Limits) -> [u64; 5] {
    let Limits {
        sessions_max,
        client_replies_max,
        client_bytes_max,
        bytes_max,
        reply_bytes_max,
        keys_max: _,
        key_bytes_max: _,
    } = *limits;
    [sessions_max, client_replies_max, client_bytes_max, bytes_max, reply_bytes_max]
}

/// Reads the sessions and the keys. Data after them is left unread.
///
/// Replies are not decoded here. If a reply later fails to decode, only a retry of that request
/// fails, and the snapshot stays valid.
pub(super) fn read(from: &mut dyn Read, limits: Limits) -> io::Result<(Table, Keys)> {
    let magic = array(from)?;
    if magic != MAGIC {
        return Err(damage("the data is not a session snapshot"));
    }

    let version = u32::from_le_bytes(array(from)?);
    if version != VERSION {
        return Err(damage(format!(
            "session format {version} is not format {VERSION}; use the version that wrote it"
        )));
    }

    // Reject a snapshot with other limits. This member would evict other sessions than its peers,
    // and so diverge.
    for expected in bounds(&limits) {
        let saved = read_u64(from)?;
        if saved != expected {
            return Err(damage("the sessions were saved with different limits"));
        }
    }

    let mut table = Table::new(limits);
    table.evicted_through = Index::new(read_u64(from)?);
    table.hash = read_u64(from)?;

    load_sessions(from, &mut table)?;
    let keys = load_keys(from, limits)?;

    let end = array(from)?;
    ensure(end == END, "the end marker of the sessions is missing")?;
    Ok((table, keys))
}

/// Reads all sessions into `table`, which has none yet.
fn load_sessions(from: &mut dyn Read, table: &mut Table) -> io::Result<()> {
    let limits = table.limits;
    let count = read_u64(from)?;
    ensure(count <= limits.sessions_max, "the snapshot has too many sessions")?;

    // Require strictly ascending client ids, which rules out two sessions for one client.
    let mut sessions: Vec<(ClientId, Session)> = Vec::new();
    for _ in 0..count {
        let (client, session) = load_session(from, table)?;
        let is_next = sessions.last().is_none_or(|(last, _)| *last < client);
        ensure(is_next, "the sessions are not in order")?;
        table.bytes += session.bytes;
        table.replies += number(session.cached.len());
        sessions.push((client, session));
    }

    // Sort the sessions by their last use, which is the order of eviction. Reject a tie, which
    // would leave that order undefined.
    sessions.sort_unstable_by_key(|(_, session)| session.last_used);
    let is_distinct = sessions.is_sorted_by(|(_, one), (_, next)| one.last_used < next.last_used);
    ensure(is_distinct, "two sessions were last used at the same index")?;

    // The size limit never evicts the newest session, so a single one may exceed it.
    let fits = table.bytes <= limits.bytes_max || count <= 1;
    ensure(fits, "the cached replies exceed the total size limit")?;

    for (client, session) in sessions {
        table.sessions.insert(client, session);
    }
    Ok(())
}

fn load_keys(from: &mut dyn Read, limits: Limits) -> io::Result<Keys> {
    let is_same = [read_u64(from)?, read_u64(from)?] == [limits.keys_max, limits.key_bytes_max];
    ensure(is_same, "the keys were saved with different limits")?;

    let hash = read_u64(from)?;
    let count = read_u64(from)?;
    let mut records = Vec::new();
    for _ in 0..count {
        let key = ClientId::new(u128::from_le_bytes(array(from)?));
        let fingerprint = read_u64(from)?;
        records.push(Record { key, fingerprint, reply: load_reply(from, &limits)? });
    }

    Keys::restore(limits, hash, records).ok_or_else(|| damage("the key table is invalid"))
}

/// Reads one session.
fn load_session(from: &mut dyn Read, table: &Table) -> io::Result<(ClientId, Session)> {
    let limits = &table.limits;
    let client = ClientId::new(u128::from_le_bytes(array(from)?));
    let last_used = Index::new(read_u64(from)?);
    let acknowledged = read_u64(from)?;
    let floor = Index::new(read_u64(from)?);

    // Sessions are evicted oldest first, so each remaining one was used after `evicted_through`.
    // Its floor is an earlier value of `evicted_through`, and so cannot be higher.
    let is_consistent = table.evicted_through < last_used && floor <= table.evicted_through;
    ensure(is_consistent, "a session is inconsistent with the eviction index")?;

    let count = read_u64(from)?;
    ensure(count <= limits.client_replies_max, "a session has too many replies")?;

    let mut session = Session::new(last_used, acknowledged, floor);
    let mut previous = acknowledged;
    let mut largest = 0;
    for _ in 0..count {
        let sequence = read_u64(from)?;
        let fingerprint = read_u64(from)?;
        ensure(previous < sequence, "the replies of a session are not in order")?;
        previous = sequence;

        let reply = load_reply(from, limits)?;
        let cached = CachedReply { sequence, fingerprint, reply };
        largest = cached.charged_bytes().max(largest);
        session.bytes += cached.charged_bytes();
        session.cached.push_back(cached);

        // The reply applied last may have pushed the session over its limit. Requests arrive in any
        // order, so that reply is unknown. Exclude the largest reply from the check instead.
        let fits = session.bytes - largest < limits.client_bytes_max;
        ensure(fits, "the replies of a session exceed the size limit")?;
    }

    Ok((client, session))
}

fn load_reply(from: &mut dyn Read, limits: &Limits) -> io::Result<Option<Saved>> {
    match array(from)? {
        [REPLY] => {
            let length = read_u64(from)?;
            ensure(length <= limits.reply_bytes_max, "a reply is too large")?;

            let mut bytes = Vec::new();
            Read::take(&mut *from, length).read_to_end(&mut bytes)?;
            ensure(number(bytes.len()) == length, "a reply is truncated")?;
            Ok(Some(Saved::new(&bytes)))
        }
        [REPLY_TOO_LARGE] => Ok(None),
        [_] => Err(damage("a reply has an unknown tag")),
    }
}

fn array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_u64(from: &mut dyn Read) -> io::Result<u64> {
    array(from).map(u64::from_le_bytes)
}

fn ensure(condition: bool, otherwise: &'static str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(damage(otherwise)) }
}

fn damage(what: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
