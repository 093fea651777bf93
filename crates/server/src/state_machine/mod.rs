//! The server's state machine: the store, the topics, the users, and the members' attributes. The
//! server wraps it in [`quorate_replica::sessions`], and those in the [`guard`].
//!
//! The first byte of a command is a tag that selects the component to apply it. [`PUBLISH`] selects
//! the attributes. The store's tags are lower, and the topics' tags ([`quorate_queue::TAGS`]) are
//! higher. The tags of the [`alarms`] lie between [`PUBLISH`] and those of the topics. The tags of
//! the users and of the [`caller`] envelope follow the topics.

pub(crate) mod alarms;
pub(crate) mod caller;
pub(crate) mod content;
mod growth;
mod guard;
pub(crate) mod quota;
mod sections;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_auth::{Access, Auth};
use quorate_proto::etcdserverpb::Member;
use quorate_queue::Topics;
use quorate_replica::sessions::SavedReply;
use quorate_replica::{
    Checkpoint, Command, History, ReplyMode, SegmentReader, StateMachine, WriteSnapshot,
};
use quorate_store::{Reader, Store};
use tokio::sync::{Notify, watch};

use self::alarms::{Alarms, QuotaCommand};
use self::content::{Content, Source};
use crate::metrics::ServerMetrics;
use crate::metrics::compaction::CompactionTimer;
use crate::metrics::slow;

/// The tag of the command that publishes a member's name and client URLs.
const PUBLISH: u8 = 0x80;

/// The store, the topics, the users and the members' attributes.
#[derive(Debug)]
pub(crate) struct ServerState {
    store: Store,
    topics: Topics,
    auth: Auth,
    /// The signal that follows each change to the users, each logout, and each restore.
    auth_changes: watch::Sender<()>,
    attributes: Attributes,
    alarms: watch::Sender<Alarms>,
    /// The signal that the watches need a dispatch.
    applied: Arc<Notify>,
    /// True while compacted versions are being freed.
    is_freeing: watch::Sender<bool>,
    compaction: CompactionTimer,
}

/// The published names and client URLs by member id, shared with request handlers.
pub(crate) type Attributes = Arc<RwLock<BTreeMap<u64, Member>>>;

/// The result of a command.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// The store's reply.
    Store(quorate_store::Reply),
    /// The topics' reply.
    Queue(quorate_queue::Reply),
    /// The member's attributes were recorded, or a [`QuotaCommand`] was applied.
    Published,
    /// An alarm rejected the command.
    NoSpace,
    /// The result of a command for the users and roles.
    Auth(quorate_auth::Reply),
    /// The caller may not run the command.
    Denied(quorate_auth::Error),
}

/// A command that a request handler can propose.
pub(crate) trait Encode {
    /// True if the command needs a [`caller`] envelope even while access control is disabled.
    const NEEDS_ENVELOPE: bool = false;

    /// Returns the rights that the caller needs. A command that no request can create is public,
    /// because members propose it without an envelope.
    fn access(&self) -> Access<'_>;

    /// Returns the encoded length in bytes.
    fn encoded_len(&self) -> usize;

    /// Appends the encoded command to `bytes`.
    fn encode_to(&self, bytes: &mut BytesMut);

    /// Returns the estimated memory that the command adds, or 0 if a full member accepts it.
    fn growth(&self) -> usize;

    /// Returns an estimate of the most pairs that the command's range reads can return.
    fn reply_pairs(&self, _store: &Reader) -> usize {
        0
    }

    /// Records the keys or the topic for the log of slow requests.
    fn record_keys(&self) {}
}

impl Encode for quorate_auth::Command {
    const NEEDS_ENVELOPE: bool = true;

    fn access(&self) -> Access<'_> {
        self.access()
    }

    /// Returns 0, because operators must be able to log in and revoke rights during an alarm.
    fn growth(&self) -> usize {
        0
    }

    fn encoded_len(&self) -> usize {
        self.encode().len()
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        bytes.put(self.encode());
    }
}

impl Encode for quorate_store::Command {
    fn access(&self) -> Access<'_> {
        match self {
            Self::Put(put) => Access::Put(put),
            Self::DeleteRange(range) => Access::DeleteRange(range),
            Self::Txn(txn) => Access::Txn(txn),
            Self::Compact(_) => Access::Admin,
            Self::LeaseGrant(_) => Access::AnyUser,
            Self::NewLease(new) => new.txn.as_ref().map_or(Access::AnyUser, Access::Txn),
            Self::LeaseRevoke(revoke) => Access::WriteLease(revoke.id),
            Self::Expire(_) => Access::Public,
        }
    }

    fn record_keys(&self) {
        match self {
            Self::Put(put) => slow::record_key(&put.key, &[]),
            Self::DeleteRange(range) => slow::record_key(&range.key, &range.range_end),
            Self::Txn(txn) => slow::record_txn(txn),
            Self::NewLease(new) => new.txn.iter().for_each(slow::record_txn),
            Self::Compact(_) | Self::LeaseGrant(_) | Self::LeaseRevoke(_) | Self::Expire(_) => {}
        }
    }

    fn growth(&self) -> usize {
        growth::of_store(self)
    }

    fn reply_pairs(&self, store: &Reader) -> usize {
        if let Self::Txn(txn) = self { growth::reply_pairs(txn, store) } else { 0 }
    }

    fn encoded_len(&self) -> usize {
        self.encoded_len()
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        self.encode_to(bytes);
    }
}

impl Encode for quorate_queue::Command {
    fn access(&self) -> Access<'_> {
        match self {
            Self::CreateTopic(request) => Access::WriteTopic(&request.topic),
            Self::DeleteTopic(request) => Access::WriteTopic(&request.topic),
            Self::Append(request) => Access::WriteTopic(&request.topic),
            Self::Take(request) | Self::TakeWait(request) => Access::TakeFromTopic(&request.topic),
            Self::Ack(request) => Access::WriteTopic(&request.topic),
            Self::Redeliver(_) => Access::Public,
        }
    }

    fn record_keys(&self) {
        let topic = match self {
            Self::CreateTopic(request) => &request.topic,
            Self::DeleteTopic(request) => &request.topic,
            Self::Append(request) => &request.topic,
            Self::Take(request) | Self::TakeWait(request) => &request.topic,
            Self::Ack(request) => &request.topic,
            Self::Redeliver(_) => return,
        };
        slow::record_key(topic.as_bytes(), &[]);
    }

    fn growth(&self) -> usize {
        growth::of_queue(self)
    }

    fn encoded_len(&self) -> usize {
        self.encoded_len()
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        self.encode_to(bytes);
    }
}

/// The byte that encodes [`Reply::Published`] in a session. The first byte of a queue reply is
/// higher, and that of a store reply is lower.
const SAVED_PUBLISHED: u8 = PUBLISH;

/// The byte that encodes [`Reply::NoSpace`]. The reply is saved, or else a delayed attempt
/// could be applied after the client has seen the rejection.
const SAVED_NO_SPACE: u8 = 0x81;

/// The first bytes of [`Reply::Auth`] and [`Reply::Denied`]. An error's number or 0 follows.
const SAVED_AUTH: u8 = 0x82;
const SAVED_DENIED: u8 = 0x83;

impl SavedReply for Reply {
    fn saved_len(&self) -> usize {
        match self {
            Self::Store(reply) => reply.encoded_len(),
            Self::Queue(reply) => reply.encoded_len(),
            Self::Published | Self::NoSpace => 1,
            Self::Auth(_) | Self::Denied(_) => 2,
        }
    }

    fn save(&self, out: &mut Vec<u8>) {
        match self {
            Self::Store(reply) => reply.encode(out),
            Self::Queue(reply) => reply.encode(out),
            Self::Published => out.push(SAVED_PUBLISHED),
            Self::NoSpace => out.push(SAVED_NO_SPACE),
            Self::Auth(Ok(())) => out.extend([SAVED_AUTH, 0]),
            Self::Auth(Err(error)) => out.extend([SAVED_AUTH, *error as u8]),
            Self::Denied(error) => out.extend([SAVED_DENIED, *error as u8]),
        }
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [SAVED_PUBLISHED] => Some(Self::Published),
            [SAVED_NO_SPACE] => Some(Self::NoSpace),
            [SAVED_AUTH, 0] => Some(Self::Auth(Ok(()))),
            [SAVED_AUTH, error] => Some(Self::Auth(Err(quorate_auth::Error::from_number(*error)?))),
            [SAVED_DENIED, error] => quorate_auth::Error::from_number(*error).map(Self::Denied),
            _ if quorate_queue::is_command(bytes) => {
                quorate_queue::Reply::decode(bytes).map(Self::Queue)
            }
            _ => quorate_store::Reply::decode(bytes).map(Self::Store),
        }
    }

    fn is_final(&self) -> bool {
        match self {
            Self::Store(_) | Self::Published | Self::NoSpace | Self::Auth(_) | Self::Denied(_) => {
                true
            }
            Self::Queue(reply) => reply.is_final(),
        }
    }

    fn repeated_part(command: &[u8]) -> &[u8] {
        quorate_store::repeated_part(command)
    }
}

impl ServerState {
    pub(crate) fn new(store: Store, topics: Topics, attributes: Attributes) -> Self {
        let (alarms, applied, compaction) = Default::default();
        Self {
            store,
            topics,
            auth: Auth::new(),
            auth_changes: watch::Sender::new(()),
            attributes,
            alarms,
            applied,
            is_freeing: watch::Sender::new(false),
            compaction,
        }
    }

    pub(crate) fn with_auth(self, auth: Auth) -> Self {
        Self { auth, ..self }
    }

    /// Returns a reader of the users and roles, and a signal that they may have changed.
    pub(crate) fn auth(&self) -> (quorate_auth::Reader, watch::Receiver<()>) {
        (self.auth.reader(), self.auth_changes.subscribe())
    }

    pub(crate) fn metrics(&self) -> Arc<ServerMetrics> {
        self.compaction.metrics.clone()
    }

    /// Returns the signal that follows each batch of commands while a watch stream is open.
    pub(crate) fn applied(&self) -> Arc<Notify> {
        self.applied.clone()
    }

    /// Returns a channel whose value is true while compacted versions are being freed. It is
    /// updated before the reply to a compaction is sent.
    pub(crate) fn is_freeing(&self) -> watch::Receiver<bool> {
        self.is_freeing.subscribe()
    }

    /// Captures everything except the store, which `keys` writes.
    fn head(&self, keys: WriteSnapshot) -> WriteSnapshot {
        let members = self.attributes.read().unwrap_or_else(PoisonError::into_inner).clone();
        let topics = self.topics.snapshot();
        let alarms = self.alarms.borrow().clone();
        let auth = self.auth.view();
        Box::new(move |out| {
            content::write(out, (&members, &alarms, &auth), &topics, Vec::new(), keys)
        })
    }

    /// Returns a consistent snapshot of the store, the topics and the users.
    pub(crate) fn content(&self) -> Content {
        Content {
            store: self.store.snapshot(),
            topics: self.topics.snapshot(),
            auth: self.auth.view(),
            segments: None,
        }
    }

    fn apply_to_auth(&mut self, body: &[u8]) -> quorate_auth::Reply {
        let command = quorate_auth::Command::decode(body)?;
        // Logins are frequent and remove no rights, so they must not wake every open stream.
        let is_login = matches!(command, quorate_auth::Command::Authenticate { .. });
        self.auth.apply(command)?;
        self.auth_changes.send_if_modified(|()| !is_login);
        Ok(())
    }

    fn apply_to_topics(&mut self, command: &Command, replies: &mut Vec<Reply>) {
        let reply_mode = match command.reply_mode {
            ReplyMode::Reply => quorate_queue::ReplyMode::Reply,
            ReplyMode::NoReply => quorate_queue::ReplyMode::NoReply,
        };
        replies.extend(self.topics.apply(&command.body, reply_mode).map(Reply::Queue));
    }

    fn publish(&self, body: &Bytes) {
        // Every member ignores a malformed command.
        if let Ok(member) = Member::decode(body.slice(1..)) {
            let mut known = self.attributes.write().unwrap_or_else(PoisonError::into_inner);
            known.insert(member.id, member);
        }
    }
}

/// Returns true if the command was created by [`publish`].
pub(crate) fn is_publish(body: &[u8]) -> bool {
    body.first() == Some(&PUBLISH)
}

/// Encodes the command that publishes a member's name and client URLs.
pub(crate) fn publish(member: &Member) -> Bytes {
    let mut body = BytesMut::with_capacity(1 + member.encoded_len());
    body.put_u8(PUBLISH);
    member.encode(&mut body).expect("the buffer grows");
    body.freeze()
}

impl StateMachine for ServerState {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        let mut is_full = !self.alarms.borrow().is_empty();
        for command in commands {
            let needs_reply = command.reply_mode == ReplyMode::Reply;
            if is_publish(&command.body) {
                self.publish(&command.body);
                if needs_reply {
                    replies.push(Reply::Published);
                }
                continue;
            }
            if let Some(command) = QuotaCommand::decode(&command.body) {
                self.alarms.send_modify(|alarms| alarms.apply(command));
                is_full = !self.alarms.borrow().is_empty();
                replies.extend(needs_reply.then_some(Reply::Published));
                continue;
            }
            if quorate_auth::is_command(&command.body) {
                let reply = self.apply_to_auth(&command.body);
                replies.extend(needs_reply.then_some(Reply::Auth(reply)));
                continue;
            }
            if is_full && growth::is_growing(&command.body) {
                replies.extend(needs_reply.then_some(Reply::NoSpace));
                continue;
            }
            if quorate_queue::is_command(&command.body) {
                self.apply_to_topics(command, replies);
                continue;
            }
            let reply_mode = if needs_reply {
                quorate_store::ReplyMode::Reply
            } else {
                quorate_store::ReplyMode::NoReply
            };
            let reply = self.store.apply_in_term(command.term.value(), &command.body, reply_mode);
            replies.extend(reply.map(Reply::Store));
        }
    }

    fn is_short(&self, command: &Bytes) -> bool {
        quorate_store::is_short(command)
    }

    fn maintain(&mut self) -> bool {
        if self.store.is_watched() {
            self.applied.notify_one();
        }
        self.compaction.free_compacted(&mut self.store)
    }

    fn snapshot(&self) -> WriteSnapshot {
        let store = self.store.snapshot();
        self.head(Box::new(move |out| store.write_to(out)))
    }

    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        let store = self.store.checkpoint(stored.cast_signed());
        let keys = store.head();
        let history = History {
            revision: store.view().revision().cast_unsigned(),
            bytes: store.bytes_estimate(),
            can_continue: store.can_continue(stored.cast_signed()),
            encode: Box::new(|earlier, stored| store.into_segment(earlier, stored.cast_signed())),
        };
        let head = self.head(Box::new(move |out| out.write_all(&keys)));
        Checkpoint { head, history: Some(history) }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        segments: Vec<SegmentReader>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        let loaded = content::read(head, Source::Checkpoint(segments))?;
        // No reader may see the new keys with the old permissions.
        self.auth.replace(loaded.auth);
        self.auth_changes.send_replace(());
        self.store.replace(loaded.store);
        self.topics.replace(loaded.topics);
        self.alarms.send_replace(loaded.alarms);
        *self.attributes.write().unwrap_or_else(PoisonError::into_inner) = loaded.members;
        self.compaction.compacted = self.store.status().compacted;
        Ok(())
    }

    /// Returns a hash of the store, topics, alarms and users. An unused part contributes 0, so the
    /// digest matches that of versions without this part.
    fn digest(&self) -> u64 {
        let data = self.store.state_hash() ^ self.topics.state_hash();
        data ^ self.alarms.borrow().digest() ^ self.auth.view().state_hash()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::TakeResponse;
    use quorate_proto::v1::{
        AppendRequest, CreateTopicRequest, Message as TopicMessage, TakeRequest,
    };
    use quorate_queue::check::{MESSAGE_BYTES_MAX, REPLY_BYTES_MAX};
    use quorate_raft::{Index, Term};
    use quorate_replica::sessions::Limits;

    use super::*;

    fn machine() -> ServerState {
        ServerState::new(Store::new(), Topics::new(), Attributes::default())
    }

    fn apply(machine: &mut ServerState, command: &quorate_queue::Command) -> Reply {
        let mut replies = Vec::new();
        let body = command.encode();
        let command = Command {
            index: Index::new(1),
            term: Term::new(1),
            body,
            reply_mode: ReplyMode::Reply,
        };
        machine.apply(&[command], &mut replies);
        replies.pop().unwrap()
    }

    fn with_messages(messages: Vec<Bytes>) -> ServerState {
        let mut machine = machine();
        let create = CreateTopicRequest { topic: "t".into() };
        apply(&mut machine, &quorate_queue::Command::CreateTopic(create));
        let append = AppendRequest { topic: "t".into(), messages };
        apply(&mut machine, &quorate_queue::Command::Append(append));
        machine
    }

    #[test]
    fn the_largest_take_reply_fits_in_a_session() {
        let small = vec![Bytes::from_static(b"m"); 10_000];
        let large = vec![Bytes::from(vec![7; MESSAGE_BYTES_MAX]); 2];
        let exact = vec![Bytes::from(vec![7; REPLY_BYTES_MAX / 2 - 21]); 2];
        for messages in [small, large, exact] {
            let mut machine = with_messages(messages);
            let take = TakeRequest { topic: "t".into(), max: u32::MAX, ack_within_ms: 0 };
            let reply = apply(&mut machine, &quorate_queue::Command::Take(take));
            let kept = u64::try_from(reply.saved_len()).unwrap();
            assert!(kept <= Limits::STANDARD.reply_bytes_max, "{kept}");
        }
    }

    #[test]
    fn saved_replies_round_trip() {
        let messages = vec![TopicMessage { id: 7, body: "m".into(), ..TopicMessage::default() }];
        let taken = quorate_queue::Reply::Take(Ok(TakeResponse { messages }));
        let malformed = quorate_store::Reply::Malformed(quorate_store::Error::Malformed);
        let errors =
            quorate_auth::Error::ALL.map(|error| [Reply::Auth(Err(error)), Reply::Denied(error)]);
        let others =
            [Reply::Queue(taken), Reply::Store(malformed), Reply::Published, Reply::Auth(Ok(()))];
        for reply in errors.into_iter().flatten().chain(others) {
            let mut bytes = Vec::new();
            reply.save(&mut bytes);
            assert_eq!(bytes.len(), reply.saved_len());
            let loaded = Reply::load(&bytes).unwrap();
            assert_eq!(format!("{loaded:?}"), format!("{reply:?}"));
        }
    }

    #[test]
    fn the_digest_covers_the_topics_and_is_the_stores_without_any() {
        let untouched = machine();
        assert_eq!(untouched.digest(), untouched.store.state_hash());
        let one = with_messages(vec!["a".into(), "b".into()]);
        let other = with_messages(vec!["b".into(), "a".into()]);
        assert_ne!(one.digest(), untouched.digest());
        assert_ne!(one.digest(), other.digest());
    }

    #[test]
    fn a_snapshot_restores_the_whole_state() {
        let mut machine = with_messages(vec!["a".into(), "b".into()]);
        let member = Member { id: 7, name: "n7".into(), ..Member::default() };
        let body = publish(&member);
        let command = Command {
            index: Index::new(9),
            term: Term::new(1),
            body,
            reply_mode: ReplyMode::NoReply,
        };
        machine.apply(&[command], &mut Vec::new());
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).unwrap();
        let mut other = with_messages(vec!["before".into()]);
        other.restore(&mut &bytes[..]).unwrap();
        assert_eq!(other.digest(), machine.digest());
        let mut again = Vec::new();
        other.snapshot()(&mut again).unwrap();
        assert!(again == bytes);
        // A truncated snapshot leaves the state unchanged.
        for length in 0..bytes.len() {
            let mut other = with_messages(vec!["before".into()]);
            let before = other.digest();
            other.restore(&mut &bytes[..length]).unwrap_err();
            assert_eq!(other.digest(), before, "{length}");
        }
    }
}
