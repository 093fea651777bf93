//! Access to private decoders, for the fuzz targets only (`testing/fuzz/README.md`).

use std::io;

use http::HeaderMap;
use prost_reflect::MessageDescriptor;
use quorate_backup::etcd::{Export, STORAGE_VERSION};
use quorate_backup::{BackupInfo, Content};
pub use quorate_http::listen::filter_authority;
use quorate_replica::sessions::RequestHeader;
use quorate_store::check::Limits;

use crate::gateway::from_json;
use crate::gateway::to_json::Converter;
use crate::limits::lists::Lists;

/// The size of the pieces in which [`to_json`] feeds a message. It is small, to split many fields.
const PIECE_BYTES: usize = 7;

/// Returns a backup in etcd's format.
pub fn export(content: &Content, info: BackupInfo) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    Export::new(content, info, STORAGE_VERSION)?.write_to(&mut file)?;
    Ok(file)
}

/// Returns the memory that is charged for `message` as a Txn, an Append and an Ack.
pub fn charged_bytes(message: &[u8]) -> [Option<usize>; 3] {
    [Lists::Txn(Limits::default()), Lists::Append, Lists::Ack]
        .map(|lists| lists.decoded_bytes(message).ok())
}

/// Returns the memory that is charged for `message` as a Transact.
pub fn charged_transact_bytes(message: &[u8]) -> Option<usize> {
    Lists::Transact(Limits::default()).decoded_bytes(message).ok()
}

/// Converts JSON to protobuf, as the gateway does.
pub fn from_json(descriptor: &MessageDescriptor, json: &[u8]) -> Option<Vec<u8>> {
    from_json::message(descriptor, json).ok()
}

/// Converts protobuf to JSON, as the gateway does.
pub fn to_json(descriptor: &MessageDescriptor, message: &[u8]) -> Option<String> {
    let mut json = Vec::new();
    let mut converter = Converter::new(descriptor.clone(), message.len(), &mut json);

    for mut piece in message.chunks(PIECE_BYTES) {
        converter.convert(&mut piece, &mut json, usize::MAX)?;
    }
    String::from_utf8(json).ok()
}

/// Reads the session of a request.
pub fn session(headers: &HeaderMap) -> Option<RequestHeader> {
    crate::common::session::of(headers).ok()?
}
