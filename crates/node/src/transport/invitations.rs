//! Calls from a member without TLS settings to a peer with an `https://` URL.
//!
//! While a cluster moves to TLS, a member without certificates cannot call a peer that has moved.
//! That peer still calls the member in clear text, and sends a random token, the *invitation*. The
//! member begins its own connections with that token, and the peer accepts them in clear text.
//!
//! **Invariant.** An invitation admits one member, and only while the peer's own clear connection
//! to that member is open. The peer thus trusts only the process that answers at the member's URL.
//! etcd trusts the same process, because it uses one connection in both directions.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use parking_lot::Mutex;
use quorate_raft::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::member_number;

/// The first byte of an invited connection. It begins neither TLS nor HTTP.
pub(super) const INVITED: u8 = 1;

const HEADER: &str = "quorate-invitation";

/// An issued invitation. It admits its guest until it is dropped.
pub(super) type Invitation = Arc<u128>;

/// The invitations of one member.
#[derive(Default)]
pub(super) struct Invitations {
    /// The tokens that this member has sent, by the number of their guest.
    issued: Mutex<BTreeMap<NodeId, Weak<u128>>>,
    /// The latest token from each peer, by its number.
    received: Mutex<BTreeMap<NodeId, u128>>,
}

/// The invitation with which a caller has connected.
pub(super) struct Guest {
    pub(super) member: NodeId,
    token: Weak<u128>,
}

impl Guest {
    /// Returns whether the invitation is still valid.
    pub(super) fn is_invited(&self) -> bool {
        0 < self.token.strong_count()
    }
}

impl Invitations {
    /// Invites a peer until the result is dropped.
    pub(super) fn issue(&self, peer: NodeId) -> Invitation {
        let invitation = Arc::new(u128::from_le_bytes(crate::random_bytes()));

        let mut issued = self.issued.lock();
        issued.retain(|_, token| 0 < token.strong_count());
        issued.insert(member_number(peer), Arc::downgrade(&invitation));
        invitation
    }

    /// Adds the peer's invitation, if it has one, to a request.
    pub(super) fn send(&self, peer: NodeId, metadata: &mut MetadataMap) {
        let token = self.issued.lock().get(&member_number(peer)).and_then(Weak::upgrade);
        if let Some(token) = token
            && let Ok(value) = MetadataValue::try_from(token.to_string())
        {
            metadata.insert(HEADER, value);
        }
    }

    /// Keeps the invitation in the request of a member.
    pub(super) fn receive(&self, peer: NodeId, metadata: &MetadataMap) {
        if let Some(value) = metadata.get(HEADER)
            && let Ok(text) = value.to_str()
            && let Ok(token) = text.parse::<u128>()
        {
            self.received.lock().insert(member_number(peer), token);
        }
    }

    /// Returns the first bytes of a connection to `peer`, if it has invited this member.
    pub(super) fn preface(&self, peer: NodeId) -> Option<Vec<u8>> {
        let token = *self.received.lock().get(&member_number(peer))?;
        Some([&[INVITED][..], &token.to_be_bytes()].concat())
    }

    /// Reads the preface of a connection. Returns `None` if its invitation is not valid.
    pub(super) async fn read(
        &self,
        io: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<Option<Guest>> {
        // The first byte is `INVITED`, at which the acceptor has only peeked.
        io.read_u8().await?;
        let presented = io.read_u128().await?;
        Ok(self.find_guest(presented))
    }

    /// Returns the guest whose valid invitation has the `presented` token.
    fn find_guest(&self, presented: u128) -> Option<Guest> {
        let issued = self.issued.lock();
        let (member, token) =
            issued.iter().find(|(_, token)| token.upgrade().as_deref() == Some(&presented))?;
        Some(Guest { member: *member, token: token.clone() })
    }
}

impl fmt::Debug for Invitations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invitations").finish_non_exhaustive()
    }
}
