//! The encoding of user data in snapshots and backups: the topics, followed by the store.
//!
//! If topics were never used, their section is omitted. The format then equals that of versions
//! without topics, so old and new versions can read each other's snapshots.

use std::io::{self, Read, Write};

use quorate_queue::Loaded;
use quorate_store::Store;

/// A consistent snapshot of the store and the topics.
#[derive(Debug)]
pub struct Content {
    /// The store.
    pub store: quorate_store::Snapshot,
    /// The topics.
    pub topics: quorate_queue::Snapshot,
}

impl Content {
    /// Writes the topics and the store, without flushing `out`. Every call writes the same bytes.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        if !self.topics.is_untouched() {
            self.topics.write_to(out)?;
        }
        self.store.write_to(out)
    }

    /// Returns the approximate encoded size.
    pub(crate) fn bytes_estimate(&self) -> u64 {
        self.store.bytes_estimate().saturating_add(self.topics.bytes())
    }
}

/// An error from reading user data.
#[derive(Debug)]
pub(crate) enum ReadError {
    Topics(quorate_queue::RestoreError),
    Store(quorate_store::RestoreError),
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Topics(error) => error.into(),
            ReadError::Store(error) => error.into(),
        }
    }
}

/// Restores the store and returns the topics. On error, the store is unchanged.
pub(crate) fn read(from: &mut dyn Read, store: &mut Store) -> Result<Loaded, ReadError> {
    let mut magic = Vec::new();
    Read::take(&mut *from, 8)
        .read_to_end(&mut magic)
        .map_err(|error| ReadError::Store(error.into()))?;
    if magic != quorate_queue::MAGIC {
        store.restore(&mut magic.chain(from)).map_err(ReadError::Store)?;
        return Ok(Loaded::default());
    }
    let topics = quorate_queue::load(from).map_err(ReadError::Topics)?;
    store.restore(from).map_err(ReadError::Store)?;
    Ok(topics)
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_proto::v1::CreateTopicRequest;
    use quorate_queue::Topics;

    use super::*;

    fn store() -> Store {
        let mut store = Store::new();
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let put = quorate_store::Command::Put(put).encode();
        store.apply(&put, quorate_store::ReplyMode::NoReply);
        store
    }

    fn topics() -> Topics {
        let mut topics = Topics::new();
        let create = CreateTopicRequest { topic: "t".into() };
        let create = quorate_queue::Command::CreateTopic(create).encode();
        topics.apply(&create, quorate_queue::ReplyMode::NoReply);
        topics
    }

    fn bytes(topics: &Topics) -> Vec<u8> {
        let mut bytes = Vec::new();
        let content = Content { store: store().snapshot(), topics: topics.snapshot() };
        content.write_to(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn the_format_without_topics_is_readable() {
        let mut old = Vec::new();
        store().snapshot().write_to(&mut old).unwrap();
        assert_eq!(bytes(&Topics::new()), old, "unused topics are not written");
        let mut restored = Store::new();
        let loaded = read(&mut &old[..], &mut restored).unwrap();
        assert_eq!(restored.state_hash(), store().state_hash());
        assert_eq!(loaded.status(), quorate_queue::Status::default());
    }

    #[test]
    fn store_and_topics_round_trip() {
        let mut restored = Store::new();
        let loaded = read(&mut &bytes(&topics())[..], &mut restored).unwrap();
        assert_eq!(restored.state_hash(), store().state_hash());
        assert_eq!(loaded.state_hash(), topics().state_hash());
    }

    #[test]
    fn truncated_input_changes_nothing() {
        let valid = bytes(&topics());
        for length in 0..valid.len() {
            let mut restored = Store::new();
            let error = read(&mut &valid[..length], &mut restored).unwrap_err();
            assert_eq!(restored.state_hash(), Store::new().state_hash(), "{length}: {error:?}");
        }
    }
}
