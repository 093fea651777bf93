//! The costly requests of each gRPC method, which are also sent through the gateway.

use bytes::{BufMut, Bytes};
use prost::Message;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserGetRequest, AuthenticateRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberAddRequest, PutRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest,
};
use quorate_proto::v1::{
    AckAndTakeRequest, AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest,
    ExtendRequest, IncrementRequest, LenRequest, ListRequest, LocksRequest, MessageState,
    NackRequest, PeekRequest, PurgeRequest, RedriveRequest, TakeRequest, TakeWaitRequest,
    TimesRequest, TransactRequest, UpdateTopicRequest, UsageRequest,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};

use super::data::{
    Attacker, BYSTANDER, BYSTANDER_TOPIC, CROWDED_LOCK, DAY_MS, FIRST_SMALL_LEASE, LARGE_LEASE,
    LARGE_VALUES, LONG_KEYS, SCATTERED_LEASE, SMALL_KEYS, TENANT, TOMBSTONES, TOPIC, large_key,
    prefix_end, put, small_key,
};
use super::{Generator, Interface, Request, json, txns};
use crate::clients::caller;

/// A method's name, its path in the gateway, the limit on its requests, and their generator.
type Row = (&'static str, &'static str, usize, fn(Generator<'_>) -> Vec<Shape>);

/// The path of a method that the gateway lacks.
const NO_PATH: &str = "";
const KIB: usize = 1024;
/// The limit of a method that accepts every size of the generator.
const ANY_SIZE: usize = usize::MAX;

/// The generators. Each method also receives a request that consists of unknown fields.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("Range",                "kv/range",                        ANY_SIZE,  range),
    ("RangeStream",          "kv/rangestream",                  ANY_SIZE,  range_stream),
    ("Put",                  "kv/put",                          ANY_SIZE,  puts),
    ("DeleteRange",          "kv/deleterange",                  ANY_SIZE,  delete_range),
    ("Txn",                  "kv/txn",                          ANY_SIZE,  txns::shapes),
    ("Compact",              "kv/compaction",                   ANY_SIZE,  only_padding),
    ("Watch",                "watch",                           ANY_SIZE,  watch),
    ("LeaseGrant",           "lease/grant",                     KIB,       only_padding),
    ("LeaseRevoke",          "lease/revoke",                    KIB,       lease_revoke),
    ("LeaseKeepAlive",       "lease/keepalive",                 KIB,       keep_alive),
    ("LeaseTimeToLive",      "lease/timetolive",                KIB,       time_to_live),
    ("LeaseLeases",          "lease/leases",                    KIB,       only_padding),
    ("MemberList",           "cluster/member/list",             16 * KIB,  only_padding),
    ("MemberAdd",            "cluster/member/add",              16 * KIB,  member_add),
    ("MemberRemove",         "cluster/member/remove",           16 * KIB,  only_padding),
    ("MemberUpdate",         "cluster/member/update",           16 * KIB,  only_padding),
    ("MemberPromote",        "cluster/member/promote",          16 * KIB,  only_padding),
    ("Status",               "maintenance/status",              ANY_SIZE,  only_padding),
    ("Alarm",                "maintenance/alarm",               ANY_SIZE,  only_padding),
    ("Defragment",           "maintenance/defragment",          ANY_SIZE,  only_padding),
    ("Hash",                 "maintenance/hash",                ANY_SIZE,  only_padding),
    ("HashKV",               "maintenance/hashkv",              ANY_SIZE,  only_padding),
    ("Snapshot",             "maintenance/snapshot",            ANY_SIZE,  only_padding),
    ("MoveLeader",           "maintenance/transfer-leadership", ANY_SIZE,  only_padding),
    ("Downgrade",            "maintenance/downgrade",           ANY_SIZE,  only_padding),
    ("Authenticate",         "auth/authenticate",               8 * KIB,   authenticate),
    ("AuthStatus",           "auth/status",                     64 * KIB,  only_padding),
    ("UserGet",              "auth/user/get",                   64 * KIB,  user_get),
    ("RoleGet",              "auth/role/get",                   64 * KIB,  role_get),
    ("AuthEnable",           "auth/enable",                     64 * KIB,  only_padding),
    ("AuthDisable",          "auth/disable",                    64 * KIB,  only_padding),
    ("UserAdd",              "auth/user/add",                   64 * KIB,  only_padding),
    ("UserList",             "auth/user/list",                  64 * KIB,  only_padding),
    ("UserDelete",           "auth/user/delete",                64 * KIB,  only_padding),
    ("UserChangePassword",   "auth/user/changepw",              64 * KIB,  only_padding),
    ("UserGrantRole",        "auth/user/grant",                 64 * KIB,  only_padding),
    ("UserRevokeRole",       "auth/user/revoke",                64 * KIB,  only_padding),
    ("RoleAdd",              "auth/role/add",                   64 * KIB,  only_padding),
    ("RoleList",             "auth/role/list",                  64 * KIB,  only_padding),
    ("RoleDelete",           "auth/role/delete",                64 * KIB,  only_padding),
    ("RoleGrantPermission",  "auth/role/grant",                 64 * KIB,  only_padding),
    ("RoleRevokePermission", "auth/role/revoke",                64 * KIB,  only_padding),
    ("Lock",                 "lock/lock",                       ANY_SIZE,  lock),
    ("Unlock",               "lock/unlock",                     ANY_SIZE,  unlock),
    ("Campaign",             "election/campaign",               ANY_SIZE,  campaign),
    ("Proclaim",             "election/proclaim",               ANY_SIZE,  proclaim),
    ("Leader",               "election/leader",                 ANY_SIZE,  leader),
    ("Observe",              "election/observe",                ANY_SIZE,  leader),
    ("Resign",               "election/resign",                 ANY_SIZE,  resign),
    ("Finalize",             NO_PATH,                           KIB,       only_padding),
    ("List",                 "inspect/list",                    ANY_SIZE,  list),
    ("Usage",                "inspect/usage",                   ANY_SIZE,  usage),
    ("Top",                  "inspect/top",                     KIB,       only_padding),
    ("Locks",                "inspect/locks",                   ANY_SIZE,  locks),
    ("Times",                "inspect/times",                   128 * KIB, times),
    ("CreateTopic",          NO_PATH,                           ANY_SIZE,  create_topic),
    ("UpdateTopic",          NO_PATH,                           ANY_SIZE,  update_topic),
    ("ListTopics",           NO_PATH,                           ANY_SIZE,  only_padding),
    ("Append",               NO_PATH,                           ANY_SIZE,  append),
    ("Take",                 NO_PATH,                           ANY_SIZE,  take),
    ("TakeWait",             NO_PATH,                           ANY_SIZE,  take_wait),
    ("Ack",                  NO_PATH,                           ANY_SIZE,  ack),
    ("AckAndTake",           NO_PATH,                           ANY_SIZE,  ack_and_take),
    ("Extend",               NO_PATH,                           ANY_SIZE,  extend),
    ("Nack",                 NO_PATH,                           ANY_SIZE,  nack),
    ("Redrive",              NO_PATH,                           ANY_SIZE,  redrive),
    ("Purge",                NO_PATH,                           ANY_SIZE,  purge),
    ("Transact",             NO_PATH,                           ANY_SIZE,  transact),
    ("Peek",                 NO_PATH,                           ANY_SIZE,  peek),
    ("Len",                  NO_PATH,                           ANY_SIZE,  len),
    ("DeleteTopic",          NO_PATH,                           ANY_SIZE,  delete_topic),
    ("Increment",            NO_PATH,                           ANY_SIZE,  increment),
    ("Run",                  NO_PATH,                           ANY_SIZE,  txns::extended_shapes),
];

/// The methods whose calls may wait for other clients.
const OPEN_ENDED: [&str; 4] = ["Watch", "Lock", "Campaign", "Observe"];

/// The approximate size of JSON as a multiple of the same request in protobuf.
const JSON_FACTOR: usize = 4;
/// A field with the number 15 and the value 0. No request has that field.
const UNKNOWN_FIELD: [u8; 2] = [15 << 3, 0];
/// The share of the size for each request in a stream. It exceeds most of these requests.
const STREAMED_BYTES: usize = 64;
/// The divisor of the size of a stream in which each request reads the whole history.
const HISTORY_DIVISOR: usize = 32;
/// The limit on the elements in the lists of the queue and of `Times`.
const LIST_LEN_MAX: u32 = 10_000;
/// The first of many ids, deliveries or leases that do not exist. Each needs three bytes.
const UNKNOWN: u32 = 1 << 20;
/// The limit on the appends in a transaction.
const TOPIC_OPS_MAX: usize = 128;
/// The limit on the rows in a response of the service `Inspect`.
const ROWS_MAX: u32 = 1000;

/// One way to make a method costly.
pub(super) struct Shape {
    name: String,
    /// The encoded requests of one call.
    messages: Vec<Bytes>,
    is_destructive: bool,
}

impl Shape {
    pub(super) fn new(name: &str, request: &impl Message) -> Self {
        let messages = vec![request.encode_to_vec().into()];
        Self { name: name.to_owned(), messages, is_destructive: false }
    }

    /// Creates a stream that repeats the requests until it has the generator's size.
    fn stream(name: &str, generator: Generator<'_>, requests: &[impl Message]) -> Self {
        let encoded = requests.iter().map(|request| request.encode_to_vec().into());
        let encoded: Vec<Bytes> = encoded.collect();

        let count = (generator.bytes / STREAMED_BYTES).max(encoded.len());
        let messages = encoded.into_iter().cycle().take(count).collect();
        Self { name: name.to_owned(), messages, is_destructive: false }
    }

    fn destructive(self) -> Self {
        Self { is_destructive: true, ..self }
    }
}

/// Returns the requests of all methods, through both interfaces.
pub(super) fn requests(generator: Generator<'_>) -> Vec<Request> {
    let mut requests = Vec::new();
    for &row in TABLE {
        requests.extend(grpc_requests(generator, row));
        requests.extend(gateway_requests(generator, row));
    }
    requests
}

fn grpc_requests(generator: Generator<'_>, row: Row) -> Vec<Request> {
    let (method, _, bytes_max, generate) = row;
    let mut shapes = generate(within_limit(generator, row));

    let padding_bytes = generator.bytes.min(bytes_max);
    let messages = vec![UNKNOWN_FIELD.repeat(padding_bytes / UNKNOWN_FIELD.len()).into()];
    shapes.push(Shape { name: "unknown fields".into(), messages, is_destructive: false });

    shapes.into_iter().map(|shape| grpc_request(generator, method, &shape)).collect()
}

fn grpc_request(generator: Generator<'_>, method: &str, shape: &Shape) -> Request {
    let service = caller::method(method).parent_service();
    Request {
        name: format!("gRPC {method}: {}", shape.name),
        size: generator.bytes,
        interface: Interface::Grpc,
        is_destructive: shape.is_destructive,
        is_open_ended: OPEN_ENDED.contains(&method),
        http_method: "POST",
        target: format!("/{}/{method}", service.full_name()),
        body: frame(&shape.messages),
    }
}

/// Returns the small requests of the bystander, beginning with a put.
pub(super) fn bystander_requests(generator: Generator<'_>) -> Vec<Request> {
    let key = format!("{BYSTANDER}/key");
    let get = RangeRequest { key: key.clone().into(), ..RangeRequest::default() };
    let grant = LeaseGrantRequest { id: 0, ttl: 3600 };

    // The end of the delay needs a tick, and the end of the deadline needs a redelivery.
    let topic = || BYSTANDER_TOPIC.to_owned();
    let send = AppendRequest { topic: topic(), messages: vec!["1".into()], delay_ms: 1 };
    let take = TakeRequest { topic: topic(), max: 1, ack_within_ms: 1, is_shared: false };

    let shapes = [
        ("Put", Shape::new("one key", &put(key, 0))),
        ("Range", Shape::new("one key", &get)),
        ("LeaseGrant", Shape::new("one lease", &grant)),
        ("Append", Shape::new("one delayed message", &send)),
        ("Take", Shape::new("one message", &take)),
    ];
    shapes.iter().map(|(method, shape)| grpc_request(generator, method, shape)).collect()
}

/// Lowers the generator's size to the method's limit. A stream of requests has no limit.
fn within_limit(generator: Generator<'_>, row: Row) -> Generator<'_> {
    let (method, _, bytes_max, _) = row;
    if caller::method(method).is_client_streaming() {
        return generator;
    }
    Generator { bytes: generator.bytes.min(bytes_max), ..generator }
}

/// Joins messages, each with the prefix of gRPC.
fn frame(messages: &[Bytes]) -> Bytes {
    let mut body = Vec::new();
    for message in messages {
        let is_compressed = false;
        body.put_u8(is_compressed.into());
        body.put_u32(message.len().try_into().unwrap());
        body.put_slice(message);
    }
    body.into()
}

fn gateway_requests(generator: Generator<'_>, row: Row) -> Vec<Request> {
    let (method, path, _, generate) = row;
    if path == NO_PATH {
        return Vec::new();
    }

    let request = |shape: &str, body: String| Request {
        name: format!("JSON {method}: {shape}"),
        size: generator.bytes,
        interface: Interface::Gateway,
        is_destructive: false,
        is_open_ended: OPEN_ENDED.contains(&method),
        http_method: "POST",
        target: format!("/v3/{path}"),
        body: body.into(),
    };

    let input = caller::method(method).input();
    let smaller = Generator { bytes: generator.bytes / JSON_FACTOR, ..generator };
    let mut requests = Vec::new();
    for Shape { name, messages, is_destructive } in generate(within_limit(smaller, row)) {
        let body = messages.iter().map(|message| json::convert(&input, message)).collect();
        requests.push(Request { is_destructive, ..request(&name, body) });
    }

    // The conversion drops an unknown field, so the method's limit does not apply to it.
    let zeros = "0,".repeat(generator.bytes / 2);
    requests.push(request("unknown fields", format!(r#"{{"unknown":[{zeros}0]}}"#)));
    requests
}

/// Generates nothing, for a method whose fields cannot raise its cost for an attacker.
fn only_padding(_: Generator<'_>) -> Vec<Shape> {
    Vec::new()
}

/// Returns a key of the tenant with half of the generator's size.
fn largest_key(generator: Generator<'_>) -> Bytes {
    format!("{TENANT}x{}", "/".repeat(generator.bytes / 2)).into()
}

/// Returns a value with the generator's size.
fn largest_value(generator: Generator<'_>) -> Bytes {
    vec![b'v'; generator.bytes].into()
}

fn range(generator: Generator<'_>) -> Vec<Shape> {
    let reads = txns::reads(generator);
    let mut shapes: Vec<_> =
        reads.iter().map(|read| Shape::new(read.name, &read.request)).collect();

    shapes.extend(range_stream(generator));
    shapes
}

fn range_stream(generator: Generator<'_>) -> Vec<Shape> {
    let old = RangeRequest { revision: generator.data.old_revision(), ..txns::range(TENANT) };
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..txns::range(TENANT) };
    let key = largest_key(generator);

    vec![
        Shape::new("all old pairs", &old),
        Shape::new("all pairs by value", &by_value),
        Shape::new("large values", &txns::range(LARGE_VALUES)),
        Shape::new("largest key", &RangeRequest { key, ..RangeRequest::default() }),
    ]
}

fn puts(generator: Generator<'_>) -> Vec<Shape> {
    let key = || format!("{TENANT}put");
    let rewrite = PutRequest { ignore_value: true, prev_kv: true, ..put(large_key(0), 0) };

    vec![
        Shape::new("largest key", &PutRequest { key: largest_key(generator), ..put(key(), 0) }),
        Shape::new(
            "largest value",
            &PutRequest { value: largest_value(generator), ..put(key(), 0) },
        ),
        Shape::new("rewritten value", &rewrite),
        Shape::new("large lease", &put(key(), LARGE_LEASE)),
        Shape::new("scattered lease", &put(key(), SCATTERED_LEASE)),
    ]
}

fn increment(generator: Generator<'_>) -> Vec<Shape> {
    let add = |key, ttl| IncrementRequest { key, by: 1, ttl };

    vec![
        Shape::new("largest key", &add(largest_key(generator), 0)),
        Shape::new("large value", &add(large_key(0).into(), 0)),
        Shape::new("new lease", &add(format!("{TENANT}counter").into(), 3600)),
    ]
}

fn delete_range(generator: Generator<'_>) -> Vec<Shape> {
    let deletion = |key: &'static str, range_end| DeleteRangeRequest {
        key: key.into(),
        range_end,
        prev_kv: true,
    };

    // The other half of the small keys remains for the revocation of their lease.
    let middle = small_key(generator.data.scale.keys / 2).into();
    vec![
        Shape::new("tombstones", &deletion(TOMBSTONES, prefix_end(TOMBSTONES))),
        Shape::new("many pairs", &deletion(TENANT, middle)).destructive(),
    ]
}

fn watch(generator: Generator<'_>) -> Vec<Shape> {
    let request = |request| WatchRequest { request_union: Some(request) };
    let create = |watcher| request(RequestUnion::CreateRequest(watcher));
    let history = |prefix: &'static str| WatchCreateRequest {
        key: prefix.into(),
        range_end: prefix_end(prefix),
        start_revision: 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };

    // These watchers read the whole history, and find nothing to send.
    let filters = vec![FilterType::Noput.into(), FilterType::Nodelete.into()];
    let filtered = create(WatchCreateRequest { filters, ..history(TENANT) });
    let missing = create(history("app/missing/"));
    let fewer = Generator { bytes: generator.bytes / HISTORY_DIVISOR, ..generator };

    // A negative revision is rejected before the permission is checked.
    let invalid = WatchCreateRequest { start_revision: -1, ..WatchCreateRequest::default() };
    let filters = vec![FilterType::Noput.into(); generator.bytes];
    let many_filters = create(WatchCreateRequest { filters, ..invalid.clone() });

    let current = create(WatchCreateRequest { start_revision: 0, watch_id: 1, ..history(TENANT) });
    let cancel = request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 }));
    let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let idle = create(WatchCreateRequest { start_revision: 0, ..history(SMALL_KEYS) });

    vec![
        Shape::new("whole history", &create(history(TENANT))),
        Shape::new("many filters", &many_filters),
        Shape::stream("filtered histories", fewer, &[filtered]),
        Shape::stream("histories of missing keys", fewer, &[missing]),
        Shape::stream("invalid watchers", generator, &[create(invalid)]),
        Shape::stream("cancelled watchers", generator, &[current, cancel]),
        Shape::stream("progress of many watchers", generator, &[idle, progress]),
    ]
}

fn lease_revoke(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("large lease", &LeaseRevokeRequest { id: LARGE_LEASE }).destructive()]
}

fn keep_alive(generator: Generator<'_>) -> Vec<Shape> {
    let renewals = |name, id| Shape::stream(name, generator, &[LeaseKeepAliveRequest { id }]);

    vec![
        renewals("large lease", LARGE_LEASE),
        renewals("scattered lease", SCATTERED_LEASE),
        renewals("missing lease", UNKNOWN.into()),
    ]
}

fn time_to_live(_: Generator<'_>) -> Vec<Shape> {
    let keys = |name, id| Shape::new(name, &LeaseTimeToLiveRequest { id, keys: true });
    vec![keys("large lease", LARGE_LEASE), keys("scattered lease", SCATTERED_LEASE)]
}

fn member_add(generator: Generator<'_>) -> Vec<Shape> {
    let request = MemberAddRequest {
        peer_ur_ls: vec![String::new(); generator.bytes / 2],
        is_learner: false,
    };
    vec![Shape::new("many URLs", &request)]
}

fn authenticate(generator: Generator<'_>) -> Vec<Shape> {
    let login = |password| AuthenticateRequest { name: Attacker::NoRole.name().into(), password };
    vec![
        Shape::new("right password", &login(caller::PASSWORD.into())),
        Shape::new("wrong password", &login("p".repeat(generator.bytes / 2))),
    ]
}

fn user_get(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many roles", &AuthUserGetRequest { name: Attacker::ManyRanges.name().into() })]
}

fn role_get(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many ranges", &AuthRoleGetRequest { role: "ranges-0".into() })]
}

fn lock(generator: Generator<'_>) -> Vec<Shape> {
    let claim = |shape, name| Shape::new(shape, &LockRequest { name, lease: FIRST_SMALL_LEASE });
    vec![claim("many claims", CROWDED_LOCK.into()), claim("largest key", largest_key(generator))]
}

fn unlock(generator: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("largest key", &UnlockRequest { key: largest_key(generator) })]
}

fn campaign(generator: Generator<'_>) -> Vec<Shape> {
    let value = largest_value(generator);
    let request = CampaignRequest { name: CROWDED_LOCK.into(), lease: FIRST_SMALL_LEASE, value };
    vec![Shape::new("many claims", &request)]
}

/// Returns a claim that does not exist.
fn largest_claim(generator: Generator<'_>) -> Option<LeaderKey> {
    let key = largest_key(generator);
    Some(LeaderKey { name: CROWDED_LOCK.into(), key, rev: 1, lease: LARGE_LEASE })
}

fn proclaim(generator: Generator<'_>) -> Vec<Shape> {
    let request = ProclaimRequest { leader: largest_claim(generator), value: Bytes::new() };
    vec![Shape::new("largest key", &request)]
}

fn leader(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many claims", &LeaderRequest { name: CROWDED_LOCK.into() })]
}

fn resign(generator: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("largest key", &ResignRequest { leader: largest_claim(generator) })]
}

fn list(_: Generator<'_>) -> Vec<Shape> {
    let children = |name, prefix: &'static str| {
        let request = ListRequest { prefix: prefix.into(), after: Bytes::new(), limit: ROWS_MAX };
        Shape::new(name, &request)
    };
    vec![children("all ranges", ""), children("many children", SMALL_KEYS)]
}

fn usage(_: Generator<'_>) -> Vec<Shape> {
    let groups = |name, prefix: &'static str| {
        Shape::new(name, &UsageRequest { prefix: prefix.into(), depth: u32::MAX, limit: ROWS_MAX })
    };
    vec![groups("all ranges", ""), groups("long keys", LONG_KEYS)]
}

fn locks(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many claims", &LocksRequest { prefix: TENANT.into() })]
}

fn times(generator: Generator<'_>) -> Vec<Shape> {
    let revisions = (1..).take(list_len(generator)).collect();
    vec![Shape::new("many revisions", &TimesRequest { revisions, unix_ms: 1 })]
}

/// Returns the length of the longest valid list with elements of up to three bytes.
fn list_len(generator: Generator<'_>) -> usize {
    (generator.bytes / 3).min(LIST_LEN_MAX as usize)
}

/// Returns the longest list of ids or deliveries that do not exist.
fn unknown(generator: Generator<'_>) -> Vec<u64> {
    (UNKNOWN.into()..).take(list_len(generator)).collect()
}

/// Returns every second delivery of the running messages.
fn running(generator: Generator<'_>, first: u64) -> Vec<u64> {
    (first..=generator.data.scale.messages.into()).step_by(2).collect()
}

fn create_topic(generator: Generator<'_>) -> Vec<Shape> {
    let topic = format!("{TENANT}{}", "t".repeat(generator.bytes));
    vec![Shape::new("largest name", &CreateTopicRequest { topic, settings: None })]
}

fn update_topic(generator: Generator<'_>) -> Vec<Shape> {
    let topic = format!("{TENANT}{}", "t".repeat(generator.bytes));
    vec![Shape::new("largest name", &UpdateTopicRequest { topic, settings: None })]
}

fn delete_topic(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many messages", &DeleteTopicRequest { topic: TOPIC.into() }).destructive()]
}

fn append(generator: Generator<'_>) -> Vec<Shape> {
    let messages = vec![Bytes::from("1"); list_len(generator)];
    let request = AppendRequest { topic: TOPIC.into(), messages, delay_ms: 0 };

    // The delay also costs the member two ticks.
    let delayed = AppendRequest { delay_ms: 1, ..request.clone() };
    vec![Shape::new("many messages", &request), Shape::new("many delayed messages", &delayed)]
}

fn take(generator: Generator<'_>) -> Vec<Shape> {
    let max = list_len(generator).try_into().unwrap();

    // The messages return at once, which also costs the member a redelivery.
    let request = TakeRequest { topic: TOPIC.into(), max, ack_within_ms: 1, is_shared: false };
    let kept = TakeRequest { max: LIST_LEN_MAX, ack_within_ms: DAY_MS, ..request.clone() };
    vec![Shape::new("many messages", &request), Shape::new("kept messages", &kept).destructive()]
}

fn take_wait(generator: Generator<'_>) -> Vec<Shape> {
    let request = TakeWaitRequest {
        topic: TOPIC.into(),
        max: list_len(generator).try_into().unwrap(),
        wait_ms: 10,
        ack_within_ms: 1,
        is_first_attempt: false,
        is_shared: true,
    };
    vec![Shape::new("many messages", &request)]
}

fn ack(generator: Generator<'_>) -> Vec<Shape> {
    let ack = |name, deliveries| Shape::new(name, &AckRequest { topic: TOPIC.into(), deliveries });
    vec![
        ack("unknown deliveries", unknown(generator)),
        ack("many deliveries", running(generator, 1)).destructive(),
    ]
}

fn ack_and_take(generator: Generator<'_>) -> Vec<Shape> {
    let request = AckAndTakeRequest {
        topic: TOPIC.into(),
        deliveries: unknown(generator),
        max: list_len(generator).try_into().unwrap(),
        ack_within_ms: 1,
        is_shared: false,
    };
    vec![Shape::new("many deliveries and messages", &request)]
}

fn extend(generator: Generator<'_>) -> Vec<Shape> {
    let deliveries = (1..).take(list_len(generator)).collect();
    let request = ExtendRequest {
        topic: TOPIC.into(),
        deliveries,
        ack_within_ms: DAY_MS,
        is_exclusive: false,
    };
    vec![Shape::new("many deliveries", &request)]
}

fn nack(generator: Generator<'_>) -> Vec<Shape> {
    let nack = |deliveries| NackRequest {
        topic: TOPIC.into(),
        deliveries,
        delay_ms: 1,
        error: "e".repeat(generator.bytes / 2),
        ..NackRequest::default()
    };
    vec![
        Shape::new("unknown deliveries", &nack(unknown(generator))),
        Shape::new("many deliveries", &nack(running(generator, 2))).destructive(),
    ]
}

fn redrive(generator: Generator<'_>) -> Vec<Shape> {
    let all =
        RedriveRequest { topic: TOPIC.into(), max: LIST_LEN_MAX, ids: Vec::new(), after_id: 0 };
    let listed = RedriveRequest { ids: unknown(generator), ..all.clone() };
    vec![Shape::new("many messages", &all).destructive(), Shape::new("unknown ids", &listed)]
}

fn purge(generator: Generator<'_>) -> Vec<Shape> {
    let none = PurgeRequest { topic: TOPIC.into(), ..PurgeRequest::default() };
    let delayed =
        |ids| PurgeRequest { state: Some(MessageState::Delayed.into()), ids, ..none.clone() };

    vec![
        Shape::new("unknown ids", &delayed(unknown(generator))),
        Shape::new("unbounded list", &delayed(vec![1; generator.bytes])),
        Shape::new("one state", &delayed(Vec::new())).destructive(),
        Shape::new("many messages", &PurgeRequest { all: true, ..none }).destructive(),
    ]
}

fn transact(generator: Generator<'_>) -> Vec<Shape> {
    // Empty requests need the most memory for their size.
    let appends = vec![AppendRequest::default(); generator.bytes / 2];
    let empty = TransactRequest { appends, ..TransactRequest::default() };

    let messages = vec![Bytes::from("1"); list_len(generator) / TOPIC_OPS_MAX];
    let append = AppendRequest { topic: TOPIC.into(), messages, delay_ms: 0 };
    let full = TransactRequest { appends: vec![append; TOPIC_OPS_MAX], ..Default::default() };

    let ack = AckRequest { topic: TOPIC.into(), deliveries: unknown(generator) };
    let acks = TransactRequest { acks: vec![ack], ..TransactRequest::default() };

    let mut shapes = vec![
        Shape::new("empty appends", &empty),
        Shape::new("many appends", &full),
        Shape::new("unknown deliveries", &acks),
    ];
    shapes.extend(txns::transact_shapes(generator));
    shapes
}

fn peek(_: Generator<'_>) -> Vec<Shape> {
    let peek = |all_states| PeekRequest {
        topic: TOPIC.into(),
        max: LIST_LEN_MAX,
        serializable: true,
        all_states,
        ..PeekRequest::default()
    };
    vec![Shape::new("many messages", &peek(false)), Shape::new("all states", &peek(true))]
}

fn len(_: Generator<'_>) -> Vec<Shape> {
    vec![Shape::new("many messages", &LenRequest { topic: TOPIC.into(), serializable: true })]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server's own test shows that its table has exactly the methods of the schema.
    #[test]
    fn every_method_has_a_generator() {
        let mut generated: Vec<_> = TABLE.iter().map(|&(name, ..)| name).collect();
        let mut served: Vec<_> = caller::methods().iter().map(|method| method.name()).collect();
        generated.sort_unstable();
        served.sort_unstable();

        assert_eq!(generated, served);
    }
}
