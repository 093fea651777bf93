//! Membership changes, and the metadata of members.

pub(crate) mod change;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::{Membership, NodeId};
use quorate_replica::Members;

use crate::ids::member_number;
use crate::settings::Peer;

/// The version of the encoding of [`MemberMetadata`].
const VERSION: u8 = 1;

/// The peer URLs of members, by member number.
pub(crate) type PeerUrls = BTreeMap<NodeId, Vec<String>>;

/// Returns the peer URLs of all members. A member without a valid context has none.
pub(crate) fn peer_urls(members: &Members) -> PeerUrls {
    let mut urls = PeerUrls::new();
    for id in members.membership.members() {
        let metadata = MemberMetadata::of(members, id).unwrap_or_default();
        urls.insert(member_number(id), metadata.urls);
    }
    urls
}

/// Returns the peer URLs in a member's context. The list is empty if the context is malformed.
pub(crate) fn urls(context: &Bytes) -> Vec<String> {
    MemberMetadata::decode(context).unwrap_or_default().urls
}

impl Peer {
    /// Returns the members of a cluster in which all of `peers` are voters.
    #[must_use]
    pub fn voters(peers: impl IntoIterator<Item = Self>) -> Members {
        let mut contexts = BTreeMap::new();
        for Self { id, urls } in peers {
            contexts.insert(id, MemberMetadata { urls, auto_promote: false }.encode());
        }

        let membership = Membership::of_voters(contexts.keys().copied());
        Members { contexts, ..membership.into() }
    }
}

/// The metadata of a member. A membership entry stores it as opaque bytes, called the member's
/// *context*.
///
/// The encoding is a version byte (1), a byte for `auto_promote` (0 or 1), and the URLs separated
/// by line feeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberMetadata {
    /// The peer URLs.
    pub(crate) urls: Vec<String>,
    /// If true, the member is promoted as soon as it has caught up.
    pub(crate) auto_promote: bool,
}

impl MemberMetadata {
    /// Returns the metadata of the member `id`, if it has a valid context.
    pub(crate) fn of(members: &Members, id: NodeId) -> Option<Self> {
        Self::decode(members.contexts.get(&id)?)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION, u8::from(self.auto_promote)];
        out.extend_from_slice(self.urls.join("\n").as_bytes());
        out.into()
    }

    /// Returns `None` if the bytes are malformed or have an unknown version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let [VERSION, auto_promote @ (0 | 1), urls @ ..] = bytes else { return None };
        let urls = std::str::from_utf8(urls).ok()?;
        let urls = urls.split('\n').filter(|url| !url.is_empty()).map(str::to_owned).collect();
        Some(Self { urls, auto_promote: *auto_promote == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_survives_its_encoding() {
        let urls = ["http://a:1", "http://b:2"].map(str::to_owned);
        for context in [
            MemberMetadata::default(),
            MemberMetadata { urls: urls.to_vec(), auto_promote: true },
            MemberMetadata { urls: urls[..1].to_vec(), auto_promote: false },
        ] {
            assert_eq!(MemberMetadata::decode(&context.encode()), Some(context));
        }
    }

    #[test]
    fn a_malformed_context_is_rejected() {
        for (bytes, fault) in [
            (&b""[..], "it is empty"),
            (b"\x01", "the flag is missing"),
            (b"\x02\x00", "the version is unknown"),
            (b"\x01\x02", "the flag is neither 0 nor 1"),
            (b"\x01\x00\xff", "the URLs are not UTF-8"),
        ] {
            assert_eq!(MemberMetadata::decode(bytes), None, "{fault}");
        }
    }
}
