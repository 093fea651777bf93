//! The audit log (`docs/operating/security.md#users`).
//!
//! Each call has one line, which is written once its response begins or the call is cancelled. A
//! stream has further lines for its watchers and its denials.
//!
//! **Invariant:** a [`Record`] has a bounded size, and holds no value, password or token. It omits
//! query strings and error texts, because they can quote a request.

mod changes;
pub(super) mod denials;
mod queue;
mod writer;

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;
use quorate_auth::{Access, Error, TOPIC_PREFIX};
use quorate_http::budget::Owner;
use quorate_net::RemoteAddress;
use serde::Serialize;

pub(crate) use self::changes::propose_change;
pub(crate) use self::writer::AuditLog;
use super::Caller;

/// The maximum number of keys in a line.
const KEYS_MAX: usize = 16;

/// The maximum number of logged bytes of a key or a name.
const TEXT_BYTES_MAX: usize = 256;

/// The content of a line.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Record {
    user: Option<Text>,
    address: Option<String>,
    call: &'static str,
    #[serde(flatten)]
    names: BTreeMap<&'static str, Text>,
    keys: Vec<Key>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more_keys: bool,
    result: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    denied: Option<String>,
    /// The owner that pays for the line while it is queued.
    #[serde(skip)]
    owner: Owner,
    /// True if the call has proposed a change to users, roles or access control.
    #[serde(skip)]
    is_change: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Key {
    key: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<Text>,
}

/// The first bytes of a client's input. One additional byte shows that the input is longer.
#[derive(Clone, Debug, PartialEq)]
struct Text(Box<[u8]>);

impl Text {
    fn of(input: impl AsRef<[u8]>) -> Self {
        Self(input.as_ref().iter().copied().take(TEXT_BYTES_MAX + 1).collect())
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(bytes) = self;
        let kept = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
        let ellipsis = if bytes.len() > TEXT_BYTES_MAX { "..." } else { "" };
        write!(f, "{}{ellipsis}", kept.escape_ascii())
    }
}

impl Serialize for Text {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Record {
    /// Adds the keys or the name that an access refers to.
    fn add_access(&mut self, access: Access<'_>) {
        match access {
            Access::Read(key, end) | Access::Write(key, end) => self.add_key(key, end),
            Access::ReadWrite(key) => self.add_key(key, &[]),
            Access::Put(put) => self.add_key(&put.key, &[]),
            Access::DeleteRange(range) => self.add_key(&range.key, &range.range_end),
            Access::Txn(txn) => {
                for operation in txn.success.iter().chain(&txn.failure) {
                    self.add_access(Access::of_operation(operation));
                }
                for compare in &txn.compare {
                    self.add_key(&compare.key, &compare.range_end);
                }
            }
            Access::WriteLease(id) | Access::ReadLeases(&[id]) => {
                self.add_name("lease", &format!("{id:x}"));
            }
            Access::ReadTopic(topic) | Access::WriteTopic(topic) | Access::TakeFromTopic(topic) => {
                self.add_name("topic", topic)
            }
            Access::Transact(request) => {
                // A line names only one topic, so these appear as the keys of their permissions.
                let acknowledged = request.acks.iter().map(|ack| ack.topic.as_str());
                let appended = request.appends.iter().map(|append| append.topic.as_str());
                for topic in acknowledged.chain(appended) {
                    self.add_key([TOPIC_PREFIX, topic].concat().as_bytes(), &[]);
                }
                if let Some(txn) = &request.txn {
                    self.add_access(Access::Txn(txn));
                }
            }
            Access::UserGet(user) => self.add_name("target_user", user),
            Access::RoleGet(role) => self.add_name("target_role", role),
            Access::Public | Access::AnyUser | Access::Admin | Access::ReadLeases(_) => {}
        }
    }

    fn add_name(&mut self, field: &'static str, name: &str) {
        self.names.insert(field, Text::of(name));
    }

    /// Adds a key or a range, unless the line has it. Past [`KEYS_MAX`], only sets `more_keys`.
    fn add_key(&mut self, key: &[u8], range_end: &[u8]) {
        if self.more_keys {
            return;
        }

        let range_end = if range_end.is_empty() { None } else { Some(Text::of(range_end)) };
        let key = Key { key: Text::of(key), range_end };
        if self.keys.contains(&key) {
            return;
        }

        if self.keys.len() < KEYS_MAX {
            self.keys.push(key);
        } else {
            self.more_keys = true;
        }
    }
}

/// The audit state of one call.
#[derive(Debug)]
pub(crate) struct Audit {
    log: AuditLog,
    /// The call's own line. It has been written once it has a result.
    record: Mutex<Record>,
}

impl Audit {
    pub(crate) fn new(
        log: AuditLog,
        call: &'static str,
        address: RemoteAddress,
        owner: Owner,
    ) -> Self {
        let address = Some(address.to_string());
        Self { log, record: Mutex::new(Record { call, address, owner, ..Record::default() }) }
    }

    pub(crate) fn on_owner(&self, owner: Owner) {
        self.record.lock().owner = owner;
    }

    pub(crate) fn on_user(&self, user: &str) {
        self.record.lock().user.get_or_insert_with(|| Text::of(user));
    }

    pub(crate) fn on_access(&self, access: Access<'_>) {
        self.record.lock().add_access(access);
    }

    /// Adds a denial to the call's line. If the response has begun, writes another line.
    pub(crate) fn on_denial(&self, error: Error) {
        let mut record = self.record.lock();
        let is_first_denial = record.denied.is_none();
        record.denied = Some(error.to_string());

        let is_written = !record.result.is_empty();
        if is_written && is_first_denial {
            self.log.write(Record { result: "Ended".to_owned(), ..record.clone() });
        }
    }

    /// Writes the line for a watcher of a stream.
    pub(crate) fn on_watcher(&self, range: (&[u8], &[u8]), result: &str, denied: Option<Error>) {
        let Record { user, address, call, owner, .. } = self.record.lock().clone();
        let mut record = Record {
            user,
            address,
            call,
            owner,
            result: result.to_owned(),
            denied: denied.map(|error| error.to_string()),
            ..Record::default()
        };

        let (key, range_end) = range;
        record.add_key(key, range_end);
        self.log.write(record);
    }

    /// Writes the call's line, unless it has been written.
    pub(crate) fn finish(&self, result: &str) {
        let mut record = self.record.lock();
        if record.result.is_empty() {
            result.clone_into(&mut record.result);
            self.log.write(record.clone());
        }
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.finish("Canceled");
    }
}

/// Records a key or a range of a call.
pub(crate) fn record_key(caller: &Caller, key: &[u8], range_end: &[u8]) {
    caller.audit(|audit| audit.record.lock().add_key(key, range_end));
}

/// Records the user, role or member that a call refers to.
pub(crate) fn record_target(caller: &Caller, field: &'static str, name: &str) {
    caller.audit(|audit| audit.record.lock().add_name(field, name));
}

/// Records the name in a login. It has its own field, because the password may be wrong.
pub(crate) fn record_user(caller: &Caller, name: &str) {
    record_target(caller, "login", name);
}
