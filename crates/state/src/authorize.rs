//! Access control in apply, and the separation of the users' sessions.
//!
//! Users and roles may change while an entry is in flight. Apply therefore checks each entry again,
//! against the state at its position in the log.
//!
//! **Invariant:** while access control is enabled, only a user's own entries reach that user's
//! sessions.

use quorate_auth::{Auth, Error, Identity, User, View};
use quorate_replica::sessions::{ClientId, RequestHeader, SessionTable};
use quorate_store::Store;
use sha2::{Digest, Sha256};

use crate::{Entry, Principal};

/// The highest 24 bits of every client id that belongs to a user.
const OWNED: u128 = 0xa7_5e_c3;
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
    let lease_key = |lease, from: &[u8]| store.reader().lease_key_from(lease, from);
    let check = |identity| view.check(identity, entry.access(), lease_key).err();
    match &entry.principal {
        Principal::System => Decision { denial: None, session: None },
        Principal::Anonymous => Decision { denial: check(None), session: None },
        Principal::User(identity @ Identity { user, revision }) => {
            let denial = check(Some(identity));
            let session = entry.session.and_then(|header| {
                let user = view.user(user).filter(|_| view.is_current(user, *revision))?;
                user_session(sessions, header, user, denial.is_none())
            });
            Decision { denial, session }
        }
    }
}

/// Returns the session of a user's request. Its first attempt may have been applied anonymously,
/// before access control was enabled. The user receives that reply only if it `is_allowed` now.
fn user_session(
    sessions: &mut SessionTable,
    header: RequestHeader,
    user: &User,
    is_allowed: bool,
) -> Option<RequestHeader> {
    let own = owned(header)(user);
    let is_anonymous = header.client.value() >> OWNED_SHIFT != OWNED;
    if is_anonymous && sessions.has_request(header) && !sessions.has_request(own) {
        // Anonymous sessions have no owner, so no user may discard their replies.
        return is_allowed.then_some(RequestHeader { acknowledged: 0, ..header });
    }
    Some(own)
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
    let mut earlier = view.users().map(|(_, user)| user).map(owned(header));
    earlier.find(|earlier| sessions.has_request(*earlier)).unwrap_or(header)
}

/// Returns a function that moves a request into the sessions of a user. The new client id consists
/// of [`OWNED`], 72 bits of a hash, and the user's number. Ids of two users thus never collide.
fn owned(header: RequestHeader) -> impl Fn(&User) -> RequestHeader {
    let hash = Sha256::digest(header.client.value().to_be_bytes());
    let bits = hash.iter().take(9).fold(OWNED, |bits, byte| (bits << 8) | u128::from(*byte));
    move |user| {
        let client = ClientId::new((bits << u32::BITS) | u128::from(user.number));
        RequestHeader { client, ..header }
    }
}
