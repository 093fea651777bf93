//! Access control in apply, and the separation of the users' sessions.
//!
//! Users and roles may change while an entry is in flight. Apply therefore checks each entry again,
//! against the state at its position in the log.
//!
//! **Invariant:** while access control is enabled, only a user's own entries reach that user's
//! sessions.
//!
//! A request can be applied twice if access control is turned on or off between two of its
//! attempts, and its session is also evicted.

use quorate_auth::{Auth, Error, Identity, User, View};
use quorate_replica::sessions::{ClientId, RequestHeader, SessionTable};
use quorate_store::Store;
use sha2::{Digest, Sha256};

use crate::{Entry, Principal};

/// The highest 24 bits of every client id that belongs to a user.
const OWNED: u128 = 0xa7_5e_c3;

/// The number of bytes that such a client id has from the hash of the client's own id.
const HASH_BYTES: usize = 9;

/// The number of bits below [`OWNED`]: those of the hash, and those of the user's number.
const OWNED_SHIFT: u32 = 104;

/// The result of the access check.
pub(crate) struct Decision {
    /// The reason why the caller may not run the operation.
    pub(crate) denial: Option<Error>,
    /// The session that holds the reply. Without a valid login, a caller reaches no session.
    pub(crate) session: Option<RequestHeader>,
}

/// Checks the rights of an entry's caller, and selects the caller's session.
pub(crate) fn authorize(
    entry: &Entry,
    auth: &Auth,
    store: &Store,
    sessions: &mut SessionTable,
) -> Decision {
    // A cluster that never had users needs no view, and thus no lock.
    if !auth.has_been_enabled() {
        return Decision { denial: None, session: entry.session };
    }

    let view = auth.view();
    if !view.is_enabled() {
        let session = entry.session.map(|header| anonymous_session(sessions, header, &view));
        return Decision { denial: None, session };
    }

    // The right to revoke a lease depends on the keys that are attached to it.
    let lease_key = |lease, from: &[u8]| store.reader().lease_key_from(lease, from);

    match &entry.principal {
        // Only a user's own entries may reach a session while access control is enabled.
        Principal::System => Decision { denial: None, session: None },
        Principal::Anonymous => {
            let denial = view.check(None, entry.access(), lease_key).err();
            Decision { denial, session: None }
        }
        Principal::User(identity) => {
            let denial = view.check(Some(identity), entry.access(), lease_key).err();

            // A denied user still reaches its session, which may hold the reply for a retry.
            let session = entry.session.and_then(|header| {
                let user = logged_in_user(&view, identity)?;
                user_session(sessions, header, user, denial.is_none())
            });
            Decision { denial, session }
        }
    }
}

/// Returns the user of an identity, if it still exists and its verified credentials still hold.
fn logged_in_user<'a>(view: &'a View, identity: &Identity) -> Option<&'a User> {
    let user = view.user(&identity.user)?;
    view.is_current(&identity.user, identity.revision).then_some(user)
}

/// Returns the session of a user's request. Its first attempt may have been applied anonymously,
/// before access control was enabled. The user receives that reply only if it `is_allowed` now.
fn user_session(
    sessions: &mut SessionTable,
    header: RequestHeader,
    user: &User,
    is_allowed: bool,
) -> Option<RequestHeader> {
    let own_header = OwnedHeaders::new(header).for_user(user);

    // A client could choose an id that names the session of another user.
    let is_anonymous_id = header.client.value() >> OWNED_SHIFT != OWNED;
    let was_applied_anonymously =
        is_anonymous_id && sessions.has_request(header) && !sessions.has_request(own_header);
    if !was_applied_anonymously {
        return Some(own_header);
    }

    // Anonymous sessions have no owner, so no user may discard their replies.
    is_allowed.then_some(RequestHeader { acknowledged: 0, ..header })
}

/// Returns the session of a request while access control is disabled. Its first attempt may have
/// been applied for a user, before access control was disabled.
fn anonymous_session(
    sessions: &mut SessionTable,
    header: RequestHeader,
    view: &View,
) -> RequestHeader {
    if sessions.has_request(header) {
        return header;
    }

    let owned_headers = OwnedHeaders::new(header);
    for (_, user) in view.users() {
        let earlier_header = owned_headers.for_user(user);
        if sessions.has_request(earlier_header) {
            return earlier_header;
        }
    }
    header
}

/// The headers that one request has in the sessions of the users.
///
/// Their client ids consist of [`OWNED`], 72 bits of a hash, and the user's number. Ids of two
/// users thus never collide.
struct OwnedHeaders {
    header: RequestHeader,
    /// The bits of the client id above the user's number.
    client_prefix: u128,
}

impl OwnedHeaders {
    fn new(header: RequestHeader) -> Self {
        let hash = Sha256::digest(header.client.value().to_be_bytes());

        let mut client_prefix = OWNED;
        for byte in &hash[..HASH_BYTES] {
            client_prefix = (client_prefix << u8::BITS) | u128::from(*byte);
        }
        Self { header, client_prefix }
    }

    fn for_user(&self, user: &User) -> RequestHeader {
        let client = ClientId::new((self.client_prefix << u32::BITS) | u128::from(user.number));
        RequestHeader { client, ..self.header }
    }
}
