//! Access to private decoders, for the fuzz targets only (`docs/testing/fuzzing.md`).

use std::io;

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use prost_reflect::MessageDescriptor;
use quorate_auth::Identity;
use quorate_queue::Topics;
use quorate_replica::sessions::RequestHeader;
use quorate_replica::{Command, StateMachine};
use quorate_store::check::Limits;
use quorate_store::{Reader, Store};
use tokio::io::AsyncRead;

use super::authority::AuthorityFilter;
use crate::backup::etcd::Export;
use crate::backup::{BackupInfo, Content};
use crate::gateway::{from_json, to_json};
use crate::limits::lists::Lists;
use crate::state_machine::alarms::QuotaCommand;
use crate::state_machine::caller::Principal;
use crate::state_machine::quota::MeasuredState;
use crate::state_machine::{Attributes, ServerState};

/// Returns the empty state machine of a server, and a reader of its keys.
pub fn state_machine() -> (impl StateMachine, Reader) {
    let store = Store::new();
    let reader = store.reader();
    (state(store), reader)
}

fn state(store: Store) -> MeasuredState {
    MeasuredState::new(ServerState::new(store, Topics::new(), Attributes::default()), u64::MAX).0
}

/// Returns the content of a backup after `commands`.
pub fn content(commands: &[Command]) -> Content {
    let mut state = state(Store::new());
    state.apply(commands, &mut Vec::new());
    state.machine().content()
}

/// Returns examples of the commands whose encoding is private to the server.
pub fn private_commands() -> Vec<Bytes> {
    vec![
        crate::state_machine::publish(&Default::default()),
        QuotaCommand::TrimSessions { bytes_max: 1 << 20 }.encode(),
        QuotaCommand::Raise { member: 1, quota: 1 }.encode(),
        QuotaCommand::Clear { member: 1 }.encode(),
    ]
}

/// Returns the log entry with which a user proposes `command`.
pub fn from_user(identity: Identity, command: &[u8]) -> Bytes {
    let mut entry = BytesMut::new();
    Principal::User(identity).put(&mut entry);
    entry.extend_from_slice(command);
    entry.freeze()
}

/// Returns a backup in etcd's format.
pub fn export(content: &Content, info: BackupInfo) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    Export::new(content, info)?.write_to(&mut file)?;
    Ok(file)
}

/// Returns the memory that is charged for `message` as a Txn, an Append and an Ack.
pub fn charged_bytes(message: &[u8]) -> [Option<usize>; 3] {
    [Lists::Txn(Limits::default()), Lists::Append, Lists::Ack]
        .map(|lists| lists.decoded_bytes(message).ok())
}

/// Converts JSON to protobuf, as the gateway does.
pub fn from_json(descriptor: &MessageDescriptor, json: &[u8]) -> Option<Vec<u8>> {
    from_json::message(descriptor, json).ok()
}

/// Converts protobuf to JSON, as the gateway does.
pub fn to_json(descriptor: &MessageDescriptor, message: &[u8]) -> Option<String> {
    let mut json = String::new();
    to_json::message(descriptor, message, &mut json).map(|()| json)
}

/// Reads the session of a request.
pub fn session(headers: &HeaderMap) -> Option<RequestHeader> {
    crate::common::session::of(headers).ok()?
}

/// Wraps an HTTP/2 connection in the filter for `:authority`.
pub fn filter_authority(stream: impl AsyncRead + Unpin) -> impl AsyncRead + Unpin {
    AuthorityFilter::new(stream)
}
