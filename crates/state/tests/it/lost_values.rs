//! Entries that need a value from a damaged file.

use std::{io, iter};

use bytes::Bytes;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{NewValueFile, RawStateMachine, ValueStore};
use quorate_state::{Error, Principal, ServerState};

use crate::fixture::{apply, entry, keyed, plain, put};

const UNREADABLE: Error = Error::Store(quorate_store::Error::Unreadable);

fn large_put(bytes: usize) -> Bytes {
    plain(PutRequest { value: vec![7; bytes].into(), ..put("large", 0) })
}

fn with_value(bytes: usize) -> ServerState {
    let mut state = ServerState::default();
    apply(&mut state, &[large_put(bytes)]);
    state
}

/// Returns a state whose only value file has lost its only block.
pub(crate) fn with_lost_value(bytes: usize) -> ServerState {
    let mut state = with_value(bytes);
    let mut file = state.checkpoint(&[]).values.unwrap().next().unwrap();

    let mut content = Vec::new();
    io::copy(&mut file.body, &mut content).unwrap();
    content[0] ^= 1;
    let damaged = NewValueFile { body: Box::new(io::Cursor::new(content)), ..file };

    state.adopt(vec![state.store().spool().write(damaged).unwrap()], Vec::new());
    while state.maintain() {}
    state
}

#[test]
fn without_peers_a_saved_reply_may_lack_a_value_and_the_digest_stays_right() {
    let deletion = DeleteRangeRequest { key: "large".into(), prev_kv: true, ..Default::default() };
    let header =
        RequestHeader { client: ClientId::new(1), sequence: 1, acknowledged: 0, since: None };
    let writes = [
        entry(Principal::Anonymous, Some(header), deletion),
        keyed(1, PutRequest { prev_kv: true, ..put("large", 0) }),
    ];

    for write in writes {
        // A session saves only the smaller reply.
        for bytes in [1000, 1 << 20] {
            let attempts = [write.clone(), write.clone()];
            let mut intact = with_value(bytes);
            let intact_retry = apply(&mut intact, &attempts).remove(1);

            let mut sole = with_lost_value(bytes);
            sole.continue_without_peers();
            sole.load_values(&write).unwrap();
            let retry = intact_retry.and(Err(UNREADABLE));
            assert_eq!(apply(&mut sole, &attempts), [Err(UNREADABLE), retry]);
            assert_eq!(sole.digest(), intact.digest());

            let mut with_peers = with_lost_value(bytes);
            with_peers.load_values(&write).unwrap_err();
            apply(&mut with_peers, &attempts);
            assert!(with_peers.failure().is_some());
        }
    }
}

#[test]
fn a_recovery_reads_the_log_only_while_a_value_is_lost() {
    let mut state = with_lost_value(1000);
    let log = [Bytes::from("?"), large_put(999), large_put(1000), large_put(1)];

    let mut commands = log.into_iter();
    state.recover_values(Vec::new(), &mut commands).unwrap();
    assert_eq!(commands.len(), 1);
    assert_eq!(state.store().reader().view().find_lost_values(), []);

    state.recover_values(Vec::new(), &mut iter::from_fn(|| panic!("nothing is lost"))).unwrap();
}
