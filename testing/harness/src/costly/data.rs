//! The skewed data and the users for which the requests are costly.

use bytes::Bytes;
use fastrand::Rng;
use futures_util::{StreamExt, stream};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, NackRequest, TakeRequest};
use serde_json::json;
use tonic::Code;
use tonic::transport::Channel;

use super::{GROWTH, SESSION_HEADER};
use crate::clients::caller::{Caller, PASSWORD};

/// The user that the attackers try to delay. It may use the keys and topics below `bystander/`.
pub const BYSTANDER: &str = "bystander";

/// The prefix of all keys that [`Attacker::OnePrefix`] may use.
pub(super) const TENANT: &str = "app/";
/// The prefix of the large values, which differ only in their last bytes.
pub(super) const LARGE_VALUES: &str = "app/big/";
/// The prefix of further large values. No request rewrites them, so they stay in value files.
pub(super) const STORED_VALUES: &str = "app/stored/";
/// The prefix of the keys that were deleted after [`DataSet::old_revision`].
pub(super) const TOMBSTONES: &str = "app/gone/";
/// The key whose first version is at [`DataSet::old_revision`], and which has many later ones.
pub(super) const VERSIONED_KEY: &str = "app/hot";
/// The prefix of the many small keys.
pub(super) const SMALL_KEYS: &str = "app/k/";
/// The name of a lock whose claims are the small keys.
pub(super) const CROWDED_LOCK: &str = "app/k";
/// The prefix of the keys that share thousands of levels.
pub(super) const LONG_KEYS: &str = "app/long/";
/// The topic of the [`BYSTANDER`].
pub(super) const BYSTANDER_TOPIC: &str = "bystander/jobs";
/// The topic with many messages in each state. The running ones have the first ids and deliveries.
pub(super) const TOPIC: &str = "app/jobs";

/// The lease of the upper half of the small keys.
pub(super) const LARGE_LEASE: i64 = 1;
/// The first of the many leases with one key each.
pub(super) const FIRST_SMALL_LEASE: i64 = 2;
/// The lease with one key in each range of [`Attacker::ManyRanges`]. Its id is the highest, so a
/// check of all leases reaches it last.
pub(super) const SCATTERED_LEASE: i64 = 1 << 32;

/// The revision before the first write of the data. It allows for earlier probes of the cluster.
const BASE_REVISION: i64 = 50;
/// The number of levels that the long keys share.
const LONG_KEY_LEVELS: usize = 2000;
/// The time to live of all leases, which outlasts any run.
const LEASE_SECONDS: i64 = 24 * 60 * 60;
/// A delay, an age or a deadline that outlasts any run.
pub(super) const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The number of puts in a transaction, within the default of `--max-txn-ops`.
const BATCH_PUTS: usize = 125;
/// The number of concurrent calls whose order does not matter.
const LOAD_CALLS: usize = 32;
/// The number of ranges in each role of [`Attacker::ManyRanges`].
const ROLE_RANGES: usize = 20;
/// The value of `Permission.Type.READWRITE`.
const READ_WRITE: i32 = 2;

/// A caller who sends the costly requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attacker {
    /// A caller without a login.
    Anonymous,
    /// A user without a role.
    NoRole,
    /// A user who may read and write the keys and topics with one prefix.
    OnePrefix,
    /// A user with the same prefix, and many roles with disjoint ranges.
    ManyRanges,
}

impl Attacker {
    /// All attackers, by increasing permissions.
    pub const ALL: [Self; 4] = [Self::Anonymous, Self::NoRole, Self::OnePrefix, Self::ManyRanges];

    /// Returns the attacker's name, which is also that of its user.
    pub fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "anonymous",
            Self::NoRole => "no-role",
            Self::OnePrefix => "one-prefix",
            Self::ManyRanges => "many-ranges",
        }
    }

    /// Returns true if the attacker may use the data.
    pub fn has_role(self) -> bool {
        matches!(self, Self::OnePrefix | Self::ManyRanges)
    }

    /// Returns `anonymous` with the attacker's credentials.
    pub async fn login(self, anonymous: &Caller) -> Caller {
        if self == Self::Anonymous { anonymous.clone() } else { anonymous.login(self.name()).await }
    }
}

/// The amount of each kind of data.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// The number of small keys. There are a fifth as many tombstones.
    pub keys: usize,
    /// The number of large values.
    pub large_values: u8,
    /// The number of further large values, which a checkpoint should move into files.
    pub stored_values: u8,
    /// The size of each large value.
    pub large_value_bytes: usize,
    /// The number of long keys.
    pub long_keys: usize,
    /// The number of versions of one key.
    pub versions: usize,
    /// The number of leases with one key each.
    pub leases: u16,
    /// The number of disjoint ranges of [`Attacker::ManyRanges`].
    pub ranges: usize,
    /// The number of messages in each state, in one topic. It is at most 10,000.
    pub messages: u32,
    /// The number of further topics. Each has a maximum age, and one message from its own session.
    pub topics: usize,
}

impl Scale {
    /// The smaller scale of the test. Its value files need a low `--snapshot-log-bytes`.
    pub const SMALL: Self = Self {
        keys: 500,
        large_values: 2,
        stored_values: 4,
        large_value_bytes: 100_000,
        long_keys: 5,
        versions: 25,
        leases: 25,
        ranges: 25,
        messages: 500,
        topics: 100,
    };

    /// The smaller scale at which the benchmark compares times. It needs the same flag.
    pub const MEDIUM: Self = Self {
        keys: 2500,
        large_values: 5,
        stored_values: 20,
        large_value_bytes: 100_000,
        long_keys: 50,
        versions: 500,
        leases: 1000,
        ranges: 250,
        messages: 2500,
        topics: 2000,
    };

    /// The scale for floods. Its large values cause a checkpoint with the default settings.
    pub const FULL: Self = Self {
        keys: 100_000,
        large_values: 30,
        stored_values: 50,
        large_value_bytes: 1_000_000,
        long_keys: 1000,
        versions: 5000,
        leases: 2000,
        ranges: 1000,
        messages: 10_000,
        topics: 100,
    };

    /// Returns a scale with `GROWTH` times as much of everything.
    pub fn grown(self) -> Self {
        Self {
            keys: self.keys * usize::from(GROWTH),
            large_values: self.large_values * GROWTH,
            stored_values: self.stored_values * GROWTH,
            large_value_bytes: self.large_value_bytes,
            long_keys: self.long_keys * usize::from(GROWTH),
            versions: self.versions * usize::from(GROWTH),
            leases: self.leases * u16::from(GROWTH),
            ranges: self.ranges * usize::from(GROWTH),
            messages: self.messages * u32::from(GROWTH),
            topics: self.topics * usize::from(GROWTH),
        }
    }
}

/// The keys, leases, topics and users of a cluster.
#[derive(Debug)]
pub struct DataSet {
    pub(super) scale: Scale,
    pub(super) seed: u64,
    /// The writes up to [`Self::old_revision`].
    txns: Vec<TxnRequest>,
}

impl DataSet {
    /// Generates the data. The seed selects the small values and the order of their writes.
    pub fn new(scale: Scale, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut puts = Vec::new();

        for number in 0..scale.keys {
            let lease = if number < scale.keys / 2 { 0 } else { LARGE_LEASE };
            let value = rng.u64(..).to_string().into();
            puts.push(PutRequest { value, ..put(small_key(number), lease) });
        }
        puts.extend((0..scale.keys / 5).map(|number| put(format!("{TOMBSTONES}{number:06}"), 0)));
        puts.extend((0..scale.long_keys).map(|number| put(long_key(number), 0)));
        puts.extend(small_leases(scale).map(|lease| put(format!("{TENANT}lease/{lease}"), lease)));
        puts.extend((0..scale.ranges).map(|number| put(scattered_key(number), SCATTERED_LEASE)));
        puts.push(put(VERSIONED_KEY.to_owned(), 0));

        // A sort by revision must not find the keys in order already.
        rng.shuffle(&mut puts);
        let mut txns: Vec<_> = puts.chunks(BATCH_PUTS).map(txn_of).collect();

        // The stored values come first, so that the others cause their checkpoint.
        let stored_keys = (0..scale.stored_values).map(stored_key);
        for key in stored_keys.chain((0..scale.large_values).map(large_key)) {
            let value = format!("{}{}]", large_value_start(scale.large_value_bytes), rng.u8(..));
            txns.push(txn_of(&[PutRequest { value: value.into(), ..put(key, 0) }]));
        }

        Self { scale, seed, txns }
    }

    /// Writes the data to a new cluster of quorate or etcd, and then enables the users.
    pub async fn load(&self, channel: Channel) {
        self.grant_leases(&channel).await;
        self.write_keys(&channel).await;

        let anonymous = Caller::new(channel);
        self.create_topics(&anonymous).await;
        self.create_users(&anonymous).await;
    }

    /// Returns the last revision before the tombstones and the later versions.
    pub(super) fn old_revision(&self) -> i64 {
        BASE_REVISION + i64::try_from(self.txns.len()).unwrap()
    }

    async fn grant_leases(&self, channel: &Channel) {
        let grant = |id| async move {
            let request = LeaseGrantRequest { id, ttl: LEASE_SECONDS };
            LeaseClient::new(channel.clone()).lease_grant(request).await.unwrap();
        };

        let ids = small_leases(self.scale).chain([LARGE_LEASE, SCATTERED_LEASE]);
        stream::iter(ids).for_each_concurrent(LOAD_CALLS, grant).await;
    }

    async fn write_keys(&self, channel: &Channel) {
        let mut client = KvClient::new(channel.clone());

        // The requests name revisions, so those must be the same in every cluster.
        let mut revision = 0;
        while revision < BASE_REVISION {
            let response = client.put(put("padding".into(), 0)).await.unwrap();
            revision = response.into_inner().header.unwrap().revision;
        }

        for txn in &self.txns {
            client.txn(txn.clone()).await.unwrap();
        }

        let deletion = DeleteRangeRequest {
            key: TOMBSTONES.into(),
            range_end: prefix_end(TOMBSTONES),
            prev_kv: false,
        };
        let header = client.delete_range(deletion).await.unwrap().into_inner().header.unwrap();
        assert_eq!(header.revision, self.old_revision() + 1, "the cluster had other writes");

        let overwrite = |_| async {
            KvClient::new(channel.clone()).put(put(VERSIONED_KEY.to_owned(), 0)).await.unwrap();
        };
        stream::iter(1..self.scale.versions).for_each_concurrent(LOAD_CALLS, overwrite).await;
    }

    async fn create_topics(&self, anonymous: &Caller) {
        let created = anonymous.call("CreateTopic", json!({"topic": TOPIC})).await;
        if created.is_err_and(|status| status.code() == Code::Unimplemented) {
            // etcd has no topics.
            return;
        }

        self.fill_topic(&anonymous.channel).await;
        anonymous.ok("CreateTopic", json!({"topic": BYSTANDER_TOPIC})).await;

        let create = |number| async move {
            let topic = format!("{TOPIC}{number}");
            let settings = json!({"max_age_ms": DAY_MS});
            anonymous.ok("CreateTopic", json!({"topic": topic, "settings": settings})).await;

            let session = anonymous.with(SESSION_HEADER, &format!("{number:x}-1"));
            session.ok("Append", json!({"topic": topic, "messages": ["1"]})).await;
        };
        stream::iter(1..=self.scale.topics).for_each_concurrent(LOAD_CALLS, create).await;
    }

    /// Adds the running, the dead, the delayed and the waiting messages, in that order.
    async fn fill_topic(&self, channel: &Channel) {
        let mut client = QueueClient::new(channel.clone());
        let max = self.scale.messages;
        let messages = vec![Bytes::from("1"); max as usize];

        for delay_ms in [0, 0, DAY_MS, 0] {
            let request =
                AppendRequest { topic: TOPIC.into(), messages: messages.clone(), delay_ms };
            client.append(request).await.unwrap();
        }

        let take =
            TakeRequest { topic: TOPIC.into(), max, ack_within_ms: DAY_MS, is_shared: false };
        let running = client.take(take.clone()).await.unwrap().into_inner().messages;
        assert_eq!(running.last().unwrap().delivery, u64::from(max), "the requests name these");

        let failing = client.take(take).await.unwrap().into_inner().messages;
        let deliveries = failing.iter().map(|message| message.delivery).collect();
        let failure = NackRequest {
            topic: TOPIC.into(),
            deliveries,
            is_permanent: true,
            ..Default::default()
        };
        client.nack(failure).await.unwrap();
    }

    async fn create_users(&self, anonymous: &Caller) {
        let [_, no_role, one_prefix, many_ranges] = Attacker::ALL.map(Attacker::name);
        for user in ["root", BYSTANDER, no_role, one_prefix, many_ranges] {
            anonymous.ok("UserAdd", json!({"name": user, "password": PASSWORD})).await;
        }

        add_role(anonymous, "root", &[], &["root"]).await;

        let prefixes = [format!("{BYSTANDER}/"), format!("/quorate/topics/{BYSTANDER}/")];
        add_role(anonymous, BYSTANDER, &prefixes, &[BYSTANDER]).await;

        let prefixes = [TENANT.to_owned(), format!("/quorate/topics/{TENANT}")];
        add_role(anonymous, one_prefix, &prefixes, &[one_prefix, many_ranges]).await;

        let prefixes: Vec<_> = (0..self.scale.ranges).map(scattered_key).collect();
        for (number, prefixes) in prefixes.chunks(ROLE_RANGES).enumerate() {
            add_role(anonymous, &format!("ranges-{number}"), prefixes, &[many_ranges]).await;
        }

        anonymous.ok("AuthEnable", json!({})).await;
    }
}

/// Creates a role that may read and write the `prefixes`, and grants it to the `users`.
async fn add_role(anonymous: &Caller, role: &str, prefixes: &[String], users: &[&str]) {
    anonymous.ok("RoleAdd", json!({"name": role})).await;

    for prefix in prefixes {
        let end = String::from_utf8(prefix_end(prefix).into()).unwrap();
        let permission = json!({"permType": READ_WRITE, "key": prefix, "range_end": end});
        anonymous.ok("RoleGrantPermission", json!({"name": role, "perm": permission})).await;
    }

    for user in users {
        anonymous.ok("UserGrantRole", json!({"user": user, "role": role})).await;
    }
}

/// Returns the end of the range with a prefix that ends in `/`.
pub(super) fn prefix_end(prefix: &str) -> Bytes {
    format!("{}0", prefix.strip_suffix('/').unwrap()).into()
}

pub(super) fn small_key(number: usize) -> String {
    format!("{SMALL_KEYS}{number:06}")
}

pub(super) fn large_key(number: u8) -> String {
    format!("{LARGE_VALUES}{number:03}")
}

pub(super) fn stored_key(number: u8) -> String {
    format!("{STORED_VALUES}{number:03}")
}

/// Returns the first `bytes` of each large value. It is a JSON array, which REST must parse.
pub(super) fn large_value_start(bytes: usize) -> String {
    format!("[{}", "0,".repeat(bytes / 2))
}

pub(super) fn long_key(number: usize) -> String {
    format!("{LONG_KEYS}{}{number:06}", "a/".repeat(LONG_KEY_LEVELS))
}

/// Returns a key outside of [`TENANT`]. It is also the prefix of one permission.
fn scattered_key(number: usize) -> String {
    format!("scattered/{number:06}/")
}

fn small_leases(scale: Scale) -> impl Iterator<Item = i64> {
    (0..scale.leases).map(|number| FIRST_SMALL_LEASE + i64::from(number))
}

/// Returns a put of an empty value.
pub(super) fn put(key: String, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), lease, ..PutRequest::default() }
}

fn txn_of(puts: &[PutRequest]) -> TxnRequest {
    let operation = |put: &PutRequest| RequestOp { request: Some(RequestPut(put.clone())) };
    TxnRequest { success: puts.iter().map(operation).collect(), ..TxnRequest::default() }
}
