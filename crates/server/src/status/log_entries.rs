//! Short, human-readable descriptions of log entries.

use bytes::Bytes;
use quorate_node::internal::{EntryDetail, EntryKind};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest};
use quorate_proto::lessor::Expiry;
use quorate_proto::v1::{AppendRequest, TransactRequest};
use quorate_state::Operation;

use super::model::Entry;

/// The maximum number of characters shown for a key.
const KEY_CHARS_MAX: usize = 40;

/// The number of bytes that certainly contain one character more than are shown. A character has
/// at most 4 bytes in UTF-8.
const KEY_BYTES_MAX: usize = 4 * (KEY_CHARS_MAX + 1);

/// Converts an entry of the log to its form in the status.
pub(crate) fn shown(detail: &EntryDetail) -> Entry {
    Entry {
        index: detail.index,
        term: detail.term,
        committed: detail.is_committed,
        entry: describe(detail.kind, &detail.body),
    }
}

fn describe(kind: EntryKind, body: &Bytes) -> String {
    match kind {
        EntryKind::NoOp => "new term (no-op)".to_owned(),
        EntryKind::Membership => "membership change".to_owned(),
        EntryKind::Check => "consistency check".to_owned(),
        EntryKind::Command => {
            describe_command(body).unwrap_or_else(|| "unknown command".to_owned())
        }
    }
}

/// Describes the operation of a command. Returns `None` if the command cannot be decoded.
fn describe_command(body: &Bytes) -> Option<String> {
    let entry = quorate_state::Entry::decode(body).ok()?;

    let description = match &entry.operation {
        Operation::Put(put) => format!("put {}", quote(&put.key)),
        Operation::DeleteRange(delete) => describe_delete(delete),
        Operation::Txn(txn) => describe_txn(txn),
        Operation::Increment(increment) => format!("increment {}", quote(&increment.request.key)),
        Operation::Compact(compact) => format!("compact to revision {}", compact.revision),

        Operation::LeaseGrant(grant) => format!("grant a lease for {} s", grant.ttl),
        Operation::NewLease(new) => format!("grant a lease for {} s", new.ttl),
        Operation::LeasedTxn(new) => format!("{}, for {} s", describe_txn(&new.txn), new.ttl),
        Operation::LeaseRevoke(revoke) => format!("revoke lease {:x}", revoke.id),
        Operation::Expire(expiry) => describe_expiry(expiry),

        Operation::CreateTopic(create) => format!("create topic {}", quote(&create.topic)),
        Operation::UpdateTopic(update) => format!("update topic {}", quote(&update.topic)),
        Operation::DeleteTopic(delete) => format!("delete topic {}", quote(&delete.topic)),
        Operation::Append(append) => describe_append(append),
        Operation::Take(take) | Operation::TakeWait(take) => {
            format!("take from {}", quote(&take.topic))
        }
        Operation::Ack(ack) => format!("ack {} in {}", ack.deliveries.len(), quote(&ack.topic)),
        Operation::AckAndTake(both) => {
            format!("ack {} and take from {}", both.deliveries.len(), quote(&both.take.topic))
        }
        Operation::Extend(extend) => {
            format!("extend {} in {}", extend.deliveries.len(), quote(&extend.topic))
        }
        Operation::Nack(nack) => {
            format!("nack {} in {}", nack.deliveries.len(), quote(&nack.topic))
        }
        Operation::Redrive(redrive) => format!("redrive {}", quote(&redrive.topic)),
        Operation::Purge(purge) => format!("purge {}", quote(&purge.topic)),
        Operation::Transact(transact) => describe_transact(transact),
        Operation::Redeliver(due) => format!("redeliver {}", due.deliveries.len()),
        Operation::Tick(_) => "update the delayed and old messages".into(),

        Operation::Auth(encoded) => {
            let command: quorate_auth::Command = encoded.try_into().ok()?;
            describe_auth(&command)
        }

        Operation::Publish(_) => "member info".into(),
        Operation::RaiseAlarm(_) | Operation::ActivateAlarm(_) => "raise the alarm NOSPACE".into(),
        Operation::ClearAlarm(_) | Operation::DeactivateAlarm(_) => {
            "clear the alarm NOSPACE".into()
        }
        Operation::TrimSessions(_) => "evict old sessions".into(),
        Operation::PauseWrites(_) => "delay large writes while a member frees memory".into(),
        Operation::BackupSettings(_) => "record a member's backup settings".into(),
        Operation::BackupProgress(_) => "record the progress of the backup".into(),
        Operation::BumpRevision(_) => "raise the revision after a recovery".into(),
    };

    Some(description)
}

/// Describes a change of the users or roles. It shows names, but never a password's hash.
fn describe_auth(command: &quorate_auth::Command) -> String {
    use quorate_auth::Command;

    match command {
        Command::Enable | Command::Bootstrap { .. } => "enable authentication".to_owned(),
        Command::Disable => "disable authentication".to_owned(),
        Command::ResetRoot { .. } => "reset the password of root".to_owned(),

        Command::Authenticate { user, .. } => format!("log in as {}", quote(user)),
        Command::Logout { .. } => "log out".to_owned(),

        Command::UserAdd { user, .. } => format!("add user {}", quote(user)),
        Command::UserDelete { user } => format!("delete user {}", quote(user)),
        Command::UserChangePassword { user, .. } => {
            format!("change the password of {}", quote(user))
        }
        Command::UserGrantRole { user, .. } => {
            format!("grant a role to {}", quote(user))
        }
        Command::UserRevokeRole { user, .. } => {
            format!("revoke a role from {}", quote(user))
        }

        Command::RoleAdd { role } => format!("add role {}", quote(role)),
        Command::RoleDelete { role } => format!("delete role {}", quote(role)),
        Command::RoleGrantPermission { role, .. } => {
            format!("grant a permission to {}", quote(role))
        }
        Command::RoleRevokePermission { role, .. } => {
            format!("revoke a permission from {}", quote(role))
        }
    }
}

fn describe_delete(delete: &DeleteRangeRequest) -> String {
    if delete.range_end.is_empty() {
        format!("delete {}", quote(&delete.key))
    } else {
        format!("delete range from {}", quote(&delete.key))
    }
}

fn describe_expiry(expiry: &Expiry) -> String {
    match &expiry.leases[..] {
        [] => format!("record the remaining time of {} leases", expiry.checkpoints.len()),
        [lease] => format!("expire lease {:x}", lease.id),
        leases => format!("expire {} leases", leases.len()),
    }
}

fn describe_append(append: &AppendRequest) -> String {
    match append.messages.len() {
        1 => format!("send to {}", quote(&append.topic)),
        count => format!("send {count} to {}", quote(&append.topic)),
    }
}

/// Describes a transaction over keys and topics, with its numbers of messages.
fn describe_transact(transact: &TransactRequest) -> String {
    let keys = transact.txn.as_ref().map_or_else(|| "transaction".to_owned(), describe_txn);
    let acks: usize = transact.acks.iter().map(|ack| ack.deliveries.len()).sum();
    let appends: usize = transact.appends.iter().map(|append| append.messages.len()).sum();

    format!("{keys}; ack {acks}, send {appends}")
}

/// Describes a transaction. If it has no conditions and begins by setting a key, the description
/// shows that key. Otherwise it shows the size of the transaction.
fn describe_txn(txn: &TxnRequest) -> String {
    let is_plain = txn.compare.is_empty() && txn.failure.is_empty();
    if is_plain
        && let Some(RequestOp { request: Some(first) }) = txn.success.first()
        && let Some(key) = first.set_key()
    {
        let verb = if let Request::RequestIncrement(_) = first { "increment" } else { "put" };
        let key = quote(key);
        return match txn.success.len() - 1 {
            0 => format!("{verb} {key}"),
            others => format!("{verb} {key} and {others} more"),
        };
    }

    format!(
        "transaction: {} conditions, {} or {} operations",
        txn.compare.len(),
        txn.success.len(),
        txn.failure.len(),
    )
}

/// Quotes a key or a name, and truncates it if it is long.
fn quote(key: impl AsRef<[u8]>) -> String {
    // A key can be very long, so only its start is decoded.
    let key = key.as_ref();
    let text = String::from_utf8_lossy(&key[..key.len().min(KEY_BYTES_MAX)]);

    match text.char_indices().nth(KEY_CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::{
        CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    };
    use quorate_proto::lessor::ExpiredLease;
    use quorate_proto::v1::{
        AckRequest, CreateTopicRequest, ExtendRequest, NackRequest, PurgeRequest, RedriveRequest,
        TakeRequest, Tick, UpdateTopicRequest,
    };
    use quorate_replica::sessions::{ClientId, RequestHeader};
    use quorate_state::{Entry, Principal};

    use super::*;

    fn render(operation: Operation) -> String {
        describe(EntryKind::Command, &Entry::from(operation).encode())
    }

    fn put(key: &str) -> PutRequest {
        PutRequest { key: key.to_owned().into(), ..PutRequest::default() }
    }

    #[test]
    fn commands_are_summarized() {
        assert_eq!(render(Operation::Put(put("y"))), "put \"y\"");

        let delete = |range_end: &'static str| DeleteRangeRequest {
            key: "y".into(),
            range_end: range_end.into(),
            ..DeleteRangeRequest::default()
        };
        assert_eq!(render(Operation::DeleteRange(delete(""))), "delete \"y\"");
        assert_eq!(render(Operation::DeleteRange(delete("z"))), "delete range from \"y\"");

        let op = |key| RequestOp { request: Some(Request::RequestPut(put(key))) };
        let mut txn = TxnRequest { success: vec![op("a")], ..TxnRequest::default() };
        assert_eq!(render(Operation::Txn(txn.clone())), "put \"a\"");
        txn.success.extend([op("b"), op("c")]);
        assert_eq!(render(Operation::Txn(txn.clone())), "put \"a\" and 2 more");
        txn.failure.push(op("d"));
        let expected = "transaction: 0 conditions, 3 or 1 operations";
        assert_eq!(render(Operation::Txn(txn)), expected);

        let compact = CompactionRequest { revision: 5, physical: false };
        assert_eq!(render(Operation::Compact(compact)), "compact to revision 5");

        let create =
            Operation::CreateTopic(CreateTopicRequest { topic: "t".into(), settings: None });
        assert_eq!(render(create), "create topic \"t\"");

        let mut append =
            AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms: 0 };
        assert_eq!(render(Operation::Append(append.clone())), "send to \"t\"");
        append.messages.push("n".into());
        assert_eq!(render(Operation::Append(append)), "send 2 to \"t\"");

        let take = TakeRequest { topic: "t".into(), ..TakeRequest::default() };
        assert_eq!(render(Operation::Take(take.clone())), "take from \"t\"");
        assert_eq!(render(Operation::TakeWait(take)), "take from \"t\"");

        let long = render(Operation::Put(put(&"ключ".repeat(20))));
        assert_eq!(long, format!("put \"{}\"…", "ключ".repeat(10)));
    }

    #[test]
    fn the_life_of_a_job_is_summarized() {
        let topic = || "t".to_owned();
        let update = UpdateTopicRequest { topic: topic(), settings: None };
        let extend =
            ExtendRequest { topic: topic(), deliveries: vec![7, 8], ..ExtendRequest::default() };
        let redrive = RedriveRequest { topic: topic(), ..RedriveRequest::default() };
        let purge = PurgeRequest { topic: topic(), ..PurgeRequest::default() };
        let nack = NackRequest { topic: topic(), deliveries: vec![7], ..NackRequest::default() };

        let store = RequestOp { request: Some(Request::RequestPut(put("a"))) };
        let transact = TransactRequest {
            txn: Some(TxnRequest { success: vec![store], ..TxnRequest::default() }),
            acks: vec![AckRequest { topic: topic(), deliveries: vec![7] }],
            appends: Vec::new(),
        };

        for (operation, expected) in [
            (Operation::UpdateTopic(update), "update topic \"t\""),
            (Operation::Extend(extend), "extend 2 in \"t\""),
            (Operation::Nack(nack), "nack 1 in \"t\""),
            (Operation::Redrive(redrive), "redrive \"t\""),
            (Operation::Purge(purge), "purge \"t\""),
            (Operation::Transact(transact), "put \"a\"; ack 1, send 0"),
            (Operation::Tick(Tick {}), "update the delayed and old messages"),
        ] {
            assert_eq!(render(operation), expected);
        }
    }

    #[test]
    fn callers_are_skipped_and_hashes_omitted() {
        let password_hash = Some(quorate_auth::PasswordHash::from_bcrypt(&b"$2".repeat(30)));
        let add = quorate_auth::Command::UserAdd { user: "u".into(), password_hash };
        let body = Entry { principal: Principal::System, ..Entry::new(add) }.encode();
        assert_eq!(describe(EntryKind::Command, &body), "add user \"u\"");
    }

    #[test]
    fn lease_commands_are_summarized() {
        let lease = ExpiredLease { id: 0x1f, generation: 1 };
        let expire = |count| {
            Operation::Expire(Expiry { term: 1, leases: vec![lease; count], checkpoints: vec![] })
        };

        for (command, expected) in [
            (Operation::LeaseGrant(LeaseGrantRequest { ttl: 30, id: 0 }), "grant a lease for 30 s"),
            (Operation::LeaseRevoke(LeaseRevokeRequest { id: 0x1f }), "revoke lease 1f"),
            (expire(1), "expire lease 1f"),
            (expire(3), "expire 3 leases"),
        ] {
            assert_eq!(render(command), expected);
        }
    }

    #[test]
    fn session_headers_are_skipped_and_invalid_commands_labelled() {
        let session =
            RequestHeader { client: ClientId::new(1), sequence: 1, acknowledged: 0, since: None };
        let body = Entry { session: Some(session), ..Entry::new(put("y")) }.encode();
        assert_eq!(describe(EntryKind::Command, &body), "put \"y\"");

        for noise in [&b""[..], b"\xff", b"\x7f", b"\xfe"] {
            let body = Bytes::copy_from_slice(noise);
            assert_eq!(describe(EntryKind::Command, &body), "unknown command", "{noise:?}");
        }

        assert_eq!(describe(EntryKind::NoOp, &Bytes::new()), "new term (no-op)");
    }
}
