//! The commands of the store as values, for generators and models.

use prost::Message;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};
use quorate_store::{Error, ReplyMode, Store, WorkLimit};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Put(Result<PutResponse, Error>),
    DeleteRange(Result<DeleteRangeResponse, Error>),
    Txn(Result<TxnResponse, Error>),
    Compact(Result<CompactionResponse, Error>),
    LeaseGrant(Result<LeaseGrantResponse, Error>),
    LeaseRevoke(Result<LeaseRevokeResponse, Error>),
}

impl Command {
    /// Applies the command as a server does. Returns the reply if the caller requested it.
    pub(crate) fn apply(&self, store: &mut Store, reply_mode: ReplyMode) -> Option<Reply> {
        let pairs_max = if reply_mode == ReplyMode::Reply { usize::MAX } else { 0 };
        let reply = match self {
            Self::Put(request) => Reply::Put(store.put(request, reply_mode)),
            Self::DeleteRange(request) => {
                Reply::DeleteRange(Ok(store.delete_range_within(request, pairs_max)))
            }
            Self::Txn(request) => {
                Reply::Txn(store.txn_within(request, pairs_max, WorkLimit::Bounded))
            }
            Self::Compact(request) => Reply::Compact(store.compact(*request)),
            Self::LeaseGrant(request) => Reply::LeaseGrant(store.grant_lease(*request)),
            Self::LeaseRevoke(request) => Reply::LeaseRevoke(store.revoke_lease(request.id)),
        };

        store.free_step();
        (reply_mode == ReplyMode::Reply).then_some(reply)
    }

    /// Flips one bit of the encoded request. Returns `None` if the result cannot be decoded.
    pub(crate) fn damaged(&self, bit: usize) -> Option<Self> {
        fn damaged<M: Message + Default>(request: &M, bit: usize) -> Option<M> {
            let mut bytes = request.encode_to_vec();
            let offset = (bit / 8).checked_rem(bytes.len())?;
            bytes[offset] ^= 1 << (bit % 8);
            M::decode(&bytes[..]).ok()
        }
        match self {
            Self::Put(request) => damaged(request, bit).map(Self::Put),
            Self::DeleteRange(request) => damaged(request, bit).map(Self::DeleteRange),
            Self::Txn(request) => damaged(request, bit).map(Self::Txn),
            Self::Compact(request) => damaged(request, bit).map(Self::Compact),
            Self::LeaseGrant(request) => damaged(request, bit).map(Self::LeaseGrant),
            Self::LeaseRevoke(request) => damaged(request, bit).map(Self::LeaseRevoke),
        }
    }
}
