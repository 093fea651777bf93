//! Access control in apply, and the separation of the users' sessions (`docs/using/sessions.md`).
//!
//! Users and roles may change while an entry is in flight. Apply therefore checks each entry again,
//! against the state at its position in the log.
//!
//! Invariants:
//! - While access control is enabled, only a user's own entries reach that user's sessions.
//! - A command for the users and roles always has an [envelope](caller). Until access control is
//!   first enabled, entries without one can therefore pass as an unchecked batch.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_auth::{Access, Error, Identity, User, View};
use quorate_replica::sessions::{self, ClientId, RequestHeader, SessionError, Sessions};
use quorate_replica::{Command, ReplyMode, StateMachine};
use quorate_store::Store;
use sha2::{Digest, Sha256};

use super::alarms::QuotaCommand;
use super::caller::{self, Principal};
use super::{Encode, Reply, ServerState, is_publish};

/// The highest 24 bits of every client id that belongs to a user.
const OWNED: u128 = 0xa7_5e_c3;
const OWNED_SHIFT: u32 = 104;

type Replies = Vec<Result<Reply, SessionError>>;

/// Applies the commands that their callers may run, and denies the others.
pub(super) fn apply(
    state: &mut Sessions<ServerState>,
    mut commands: &[Command],
    replies: &mut Replies,
) {
    loop {
        if !state.machine().auth.has_been_enabled() {
            let bare = commands.iter().take_while(|command| !caller::has_envelope(&command.body));
            let (bare, rest) = commands.split_at(bare.count());
            state.apply(bare, replies);
            commands = rest;
        }
        let Some(command) = commands.split_off_first() else { return };
        apply_checked(state, command, replies);
    }
}

fn apply_checked(state: &mut Sessions<ServerState>, entry: &Command, replies: &mut Replies) {
    let wanted = |reply| (entry.reply_mode == ReplyMode::Reply).then_some(reply);
    let opened = caller::open(&entry.body);
    let opened = opened.and_then(|(principal, rest)| Some((principal, sessions::inner(&rest)?)));
    let Some((principal, (header, body))) = opened else {
        return replies.extend(wanted(Err(SessionError::Malformed)));
    };
    let (view, store) = (state.machine().auth.view(), &state.machine().store);
    let (denial, user) = match &principal {
        Principal::System => (None, None),
        Principal::Anonymous => (check(&view, None, &body, store).err(), None),
        Principal::User(identity @ Identity { user, revision }) => (
            check(&view, Some(identity), &body, store).err(),
            view.user(user).filter(|_| view.is_current(user, *revision)),
        ),
    };
    let header = header.and_then(|header| match view.is_enabled() {
        true => user_session(state, header, user?, denial.is_none()),
        false => Some(anonymous_session(state, header, &view)),
    });
    // A change would copy the state while this view exists.
    drop(view);
    match (header, denial.map(Reply::Denied)) {
        (Some(header), denial) => {
            replies.extend(state.apply_request(&Command { body, ..*entry }, &header, denial));
        }
        (None, Some(denial)) => replies.extend(wanted(Ok(denial))),
        (None, None) => state.apply(&[Command { body: sessions::plain(body), ..*entry }], replies),
    }
}

/// Checks the access that an encoded command needs. An unknown command needs the role `root`.
fn check(
    view: &View,
    identity: Option<&Identity>,
    body: &Bytes,
    store: &Store,
) -> Result<(), Error> {
    let lease_key = |lease, from: &[u8]| store.reader().lease_key_from(lease, from);
    let check = |access: Access<'_>| view.check(identity, access, lease_key);
    if !view.is_enabled() || is_publish(body) {
        Ok(())
    } else if let Ok(command) = quorate_store::Command::decode(body) {
        check(command.access())
    } else if let Ok(command) = quorate_queue::Command::decode(body) {
        check(command.access())
    } else if let Ok(command) = quorate_auth::Command::decode(body) {
        check(command.access())
    } else {
        check(QuotaCommand::decode(body).as_ref().map_or(Access::Admin, Encode::access))
    }
}

/// Returns the session of a user's request. Its first attempt may have been applied anonymously,
/// before access control was enabled. The user receives that reply only if it `is_allowed` now.
fn user_session(
    state: &mut Sessions<ServerState>,
    header: RequestHeader,
    user: &User,
    is_allowed: bool,
) -> Option<RequestHeader> {
    let own = owned(header)(user);
    let is_anonymous = header.client.value() >> OWNED_SHIFT != OWNED;
    if is_anonymous && state.has_request(header) && !state.has_request(own) {
        // Anonymous sessions have no owner, so no user may discard their replies.
        return is_allowed.then_some(RequestHeader { acknowledged: 0, ..header });
    }
    Some(own)
}

/// Returns the session of a request while access control is disabled. Its first attempt may have
/// been applied for a user, before access control was disabled.
fn anonymous_session(
    state: &mut Sessions<ServerState>,
    header: RequestHeader,
    view: &View,
) -> RequestHeader {
    if !state.machine().auth.has_been_enabled() || state.has_request(header) {
        return header;
    }
    let mut earlier = view.users().map(|(_, user)| user).map(owned(header));
    earlier.find(|earlier| state.has_request(*earlier)).unwrap_or(header)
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
