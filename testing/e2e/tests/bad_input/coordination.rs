//! Invalid and extreme requests to the Watch, Lease, Lock and Election services.

use futures_util::stream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest,
};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;
use tonic::transport::Channel;

use crate::requests::is_rejected;

const EXTREMES: [i64; 3] = [i64::MIN, -1, i64::MAX];
const TTL_MAX: i64 = 9_000_000_000;
const NO_LEASE: &str = "etcdserver: requested lease not found";
const NO_KEY: &str = "etcdserver: key is not provided";

/// Sends all cases to one member, whose store must have been compacted.
pub(crate) async fn try_all(channel: &Channel) {
    leases(channel).await;
    watches(channel).await;
    locks(channel).await;
    elections(channel).await;
}

async fn leases(channel: &Channel) {
    let mut client = LeaseClient::new(channel.clone());
    for id in EXTREMES {
        for ttl in [TTL_MAX + 1, i64::MAX] {
            let answer = client.lease_grant(LeaseGrantRequest { id, ttl }).await;
            is_rejected(answer, Code::OutOfRange, "etcdserver: too large lease TTL");
        }
        let longest = LeaseGrantRequest { id, ttl: TTL_MAX };
        client.lease_grant(longest).await.expect("this is the limit");
        let text = "etcdserver: lease already exists";
        is_rejected(client.lease_grant(longest).await, Code::FailedPrecondition, text);
        let (renewed, remaining) = renew(&mut client, id).await;
        assert!(renewed == TTL_MAX && remaining > TTL_MAX - 60, "{renewed}, {remaining}");
        client.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }
    for id in EXTREMES.into_iter().chain([0]) {
        is_rejected(client.lease_revoke(LeaseRevokeRequest { id }).await, Code::NotFound, NO_LEASE);
        assert_eq!(renew(&mut client, id).await, (0, -1));
    }
    let list = client.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert!(list.leases.iter().all(|lease| !EXTREMES.contains(&lease.id)), "{list:?}");
    for ttl in [i64::MIN, -1, 0] {
        let lease = client.lease_grant(LeaseGrantRequest { id: 0, ttl }).await.unwrap();
        assert!((1..60).contains(&lease.get_ref().ttl), "{lease:?}");
    }
}

/// Returns the TTLs that a keep-alive and a time-to-live request report.
async fn renew(client: &mut LeaseClient<Channel>, id: i64) -> (i64, i64) {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]);
    let mut responses = client.lease_keep_alive(requests).await.unwrap().into_inner();
    let renewed = responses.message().await.unwrap().unwrap();
    assert_eq!(responses.message().await.unwrap(), None);
    let state = client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await;
    (renewed.ttl, state.unwrap().get_ref().ttl)
}

/// An invalid request is rejected or ignored, and its stream continues.
async fn watches(channel: &Channel) {
    let create = |watch_id, start_revision, range_end: &'static str| {
        Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "w".into(),
            range_end: range_end.into(),
            start_revision,
            watch_id,
            filters: vec![i32::MIN, 2, i32::MAX],
            ..WatchCreateRequest::default()
        }))
    };
    let cancel = |watch_id| Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    let rejected = |reason| Some((-1, true, true, reason));
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    // A response is described by its id, `created`, `canceled` and `cancel_reason`.
    let cases = [
        (None, None),
        (cancel(i64::MIN), None),
        (Some(RequestUnion::ProgressRequest(WatchProgressRequest {})), None),
        (create(0, -1, ""), rejected(compacted)),
        (create(0, i64::MIN, ""), rejected(compacted)),
        (create(0, 0, "w"), rejected("mvcc: watcher range is empty")),
        (create(0, 0, "a"), rejected("mvcc: watcher range is empty")),
        (create(i64::MAX, i64::MAX, "\0"), Some((i64::MAX, true, false, ""))),
        (create(i64::MAX, 0, ""), rejected("mvcc: duplicate watch ID provided on the WatchStream")),
        (create(i64::MIN, i64::MAX, ""), Some((i64::MIN, true, false, ""))),
        (cancel(i64::MIN), Some((i64::MIN, false, true, ""))),
        (create(0, 1, ""), Some((0, true, false, ""))),
    ];
    let requests = cases.clone().map(|(request_union, _)| WatchRequest { request_union });
    let call = WatchClient::new(channel.clone()).watch(stream::iter(requests)).await;
    let mut responses = call.unwrap().into_inner();
    for expected in cases.into_iter().filter_map(|(_, response)| response) {
        let got = responses.message().await.unwrap().unwrap();
        assert_eq!((got.watch_id, got.created, got.canceled, &*got.cancel_reason), expected);
    }
    let last = responses.message().await.unwrap().unwrap();
    assert!(last.watch_id == 0 && last.canceled && last.compact_revision > 1, "{last:?}");
}

/// As in etcd, the errors of Lock and Election have the code `Unknown`.
async fn locks(channel: &Channel) {
    let mut client = LockClient::new(channel.clone());
    for lease in EXTREMES {
        let answer = client.lock(LockRequest { name: "".into(), lease }).await;
        is_rejected(answer, Code::Unknown, NO_LEASE);
    }
    let large = LockRequest { name: vec![0xff; 1_600_000].into(), lease: 1 };
    is_rejected(client.lock(large).await, Code::Unknown, "etcdserver: request is too large");
    is_rejected(client.unlock(UnlockRequest::default()).await, Code::Unknown, NO_KEY);
    client.unlock(UnlockRequest { key: "missing".into() }).await.expect("it deletes nothing");
}

async fn elections(channel: &Channel) {
    let mut client = ElectionClient::new(channel.clone());
    let proclaim = |leader| ProclaimRequest { leader, value: "v".into() };
    for number in EXTREMES {
        let campaign = CampaignRequest { lease: number, ..CampaignRequest::default() };
        is_rejected(client.campaign(campaign).await, Code::Unknown, NO_LEASE);
        let key = LeaderKey { name: "e".into(), key: "e/1".into(), rev: number, lease: number };
        let answer = client.proclaim(proclaim(Some(key.clone()))).await;
        is_rejected(answer, Code::Unknown, "election: not leader");
        client.resign(ResignRequest { leader: Some(key) }).await.expect("it deletes nothing");
    }
    let missing = "\"leader\" field must be provided";
    for (leader, text) in [(None, missing), (Some(LeaderKey::default()), NO_KEY)] {
        is_rejected(client.proclaim(proclaim(leader.clone())).await, Code::Unknown, text);
        is_rejected(client.resign(ResignRequest { leader }).await, Code::Unknown, text);
    }
    for name in [Vec::new(), vec![0xff; 2_000_000]] {
        let request = LeaderRequest { name: name.into() };
        client.observe(request.clone()).await.expect("it waits for a leader");
        is_rejected(client.leader(request).await, Code::Unknown, "election: no leader");
    }
}
