//! The table of the flags and feature gates of etcd 3.5 to 3.7, and the rule for each.
//!
//! A flag is ignored only if clients get the same guarantees without it. A flag that enables TLS or
//! authentication is never ignored.

use Rule::{Honoured, Ignored, Refused};

/// The treatment of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// `quorate serve` has a flag with the same name and meaning.
    Honoured,
    /// The member starts, and logs a warning with this reason.
    Ignored(&'static str),
    /// The member does not start. The text has the reason and the fix.
    Refused(&'static str),
}

/// The syntax of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    /// A boolean, which never consumes the next argument.
    Switch,
    /// An honoured duration, which etcd's file gives in nanoseconds.
    Duration,
}

/// A flag of etcd.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The value that describes quorate's behaviour, and so causes no warning and no error.
    pub(super) neutral: &'static str,
}

/// Looks up a flag. The prefix `experimental-` is optional, because etcd 3.6 dropped it.
pub(super) fn find(name: &str) -> Option<(Flag, Rule)> {
    let stable = name.strip_prefix("experimental-").unwrap_or(name);
    all().find(|(flag, _)| flag.name == name || flag.name == stable)
}

pub(super) fn all() -> impl Iterator<Item = (Flag, Rule)> {
    TABLE.iter().flat_map(|(rule, flags)| flags.iter().map(|flag| (*flag, *rule)))
}

const fn text(name: &'static str) -> Flag {
    Flag { name, kind: Kind::Text, neutral: "" }
}

const fn switch(name: &'static str) -> Flag {
    Flag { name, kind: Kind::Switch, neutral: "false" }
}

const fn duration(name: &'static str) -> Flag {
    Flag { kind: Kind::Duration, ..text(name) }
}

impl Flag {
    const fn unless(self, neutral: &'static str) -> Self {
        Self { neutral, ..self }
    }
}

const TABLE: &[(Rule, &[Flag])] = &[
    (
        Honoured,
        &[
            text("name"),
            text("data-dir"),
            text("config-file"),
            text("feature-gates"),
            text("listen-client-urls"),
            text("listen-client-http-urls"),
            text("listen-metrics-urls"),
            text("listen-peer-urls"),
            text("advertise-client-urls"),
            text("initial-advertise-peer-urls"),
            text("initial-cluster"),
            text("initial-cluster-state"),
            text("initial-cluster-token"),
            switch("force-new-cluster"),
            switch("strict-reconfig-check"),
            text("heartbeat-interval"),
            text("election-timeout"),
            text("quota-backend-bytes"),
            text("max-request-bytes"),
            text("max-txn-ops"),
            text("max-concurrent-streams"),
            text("auto-compaction-mode"),
            text("auto-compaction-retention"),
            duration("watch-progress-notify-interval"),
            duration("warning-unary-request-duration"),
            switch("enable-grpc-gateway"),
            switch("enable-lease-checkpoint"),
            text("cors"),
            text("host-whitelist"),
            text("log-level"),
            text("log-format"),
            text("log-outputs"),
            text("cert-file"),
            text("key-file"),
            switch("client-cert-auth"),
            text("client-crl-file"),
            text("client-cert-allowed-cn"),
            text("client-cert-allowed-hostname"),
            text("trusted-ca-file"),
            switch("auto-tls"),
            text("peer-cert-file"),
            text("peer-key-file"),
            text("peer-client-cert-file"),
            text("peer-client-key-file"),
            switch("peer-client-cert-auth"),
            text("peer-crl-file"),
            switch("set-member-localaddr"),
            text("peer-cert-allowed-cn"),
            text("peer-cert-allowed-hostname"),
            text("peer-trusted-ca-file"),
            switch("peer-auto-tls"),
            switch("peer-skip-client-san-verification"),
            text("self-signed-cert-validity"),
            text("cipher-suites"),
            text("tls-min-version"),
            text("tls-max-version"),
            text("auth-token"),
            text("auth-token-ttl"),
            text("bcrypt-cost"),
            // These variables of Bitnami's chart apply only to `quorate serve`.
            text("root-password"),
            text("root-password-file"),
        ],
    ),
    (
        Refused(
            "discovery is not supported; remove the setting, and list the members in \
             --initial-cluster",
        ),
        &[
            text("discovery"),
            text("discovery-srv"),
            text("discovery-token"),
            text("discovery-endpoints"),
            text("discovery-cert"),
            text("discovery-key"),
            text("discovery-cacert"),
            text("discovery-user"),
            text("discovery-password"),
            switch("discovery-insecure-transport").unless("true"),
            switch("discovery-insecure-skip-tls-verify"),
        ],
    ),
    (
        Refused("quorate has no proxy mode; connect the clients to the members"),
        &[text("proxy").unless("off")],
    ),
    (
        Refused(
            "quorate does not rotate logs; remove the setting, and use logrotate with \
             copytruncate",
        ),
        &[switch("enable-log-rotation")],
    ),
    (
        Ignored("the checkpoints of leases are always durable"),
        &[
            switch("experimental-enable-lease-checkpoint-persist").unless("true"),
            switch("feature-gates=LeaseCheckpointPersist").unless("true"),
        ],
    ),
    (
        Ignored("the gateway needs no certificate, because it opens no connection"),
        &[text("client-cert-file"), text("client-key-file")],
    ),
    (Ignored("the log is always in --data-dir, which needs a fast disk"), &[text("wal-dir")]),
    (
        Ignored("quorate does not use discovery"),
        &[
            text("discovery-fallback").unless("exit"),
            text("discovery-proxy"),
            text("discovery-srv-name"),
            text("discovery-dial-timeout"),
            text("discovery-request-timeout"),
            text("discovery-keepalive-time"),
            text("discovery-keepalive-timeout"),
        ],
    ),
    (
        Ignored("--snapshot-log-bytes and --snapshot-trailing-bytes control snapshots and the log"),
        &[
            text("snapshot-count"),
            text("snapshot-catchup-entries"),
            text("experimental-snapshot-catch-up-entries"),
            text("max-snapshots"),
            text("max-wals"),
        ],
    ),
    (
        Ignored("it tunes etcd's storage engine, which quorate does not use"),
        &[
            text("backend-batch-interval"),
            text("backend-batch-limit"),
            text("backend-bbolt-freelist-type"),
            text("bootstrap-defrag-threshold-megabytes"),
            text("compaction-batch-limit"),
            text("compaction-sleep-interval"),
            switch("memory-mlock"),
            switch("experimental-stop-grpc-service-on-defrag"),
            switch("experimental-txn-mode-write-with-shared-buffer"),
            switch("feature-gates=StopGRPCServiceOnDefrag"),
            switch("feature-gates=TxnModeWriteWithSharedBuffer"),
        ],
    ),
    (
        Ignored("members always verify checksums and compare their states"),
        &[
            text("corrupt-check-time"),
            text("compact-hash-check-time"),
            switch("experimental-compact-hash-check-enabled").unless(""),
            switch("experimental-initial-corrupt-check").unless(""),
            switch("feature-gates=CompactHashCheck").unless(""),
            switch("feature-gates=InitialCorruptCheck").unless(""),
        ],
    ),
    (Ignored("this safeguard is always enabled"), &[switch("pre-vote").unless("true")]),
    (Ignored("quorate always syncs its log"), &[switch("unsafe-no-fsync")]),
    (Ignored("quorate limits only the numbers of voters and members"), &[text("max-learners")]),
    (
        Ignored("quorate chooses the options, limits and timeouts of its connections"),
        &[
            text("grpc-keepalive-min-time"),
            text("grpc-keepalive-interval"),
            text("grpc-keepalive-timeout"),
            text("raft-read-timeout"),
            text("raft-write-timeout"),
            switch("socket-reuse-address").unless("true"),
            switch("socket-reuse-port"),
        ],
    ),
    (
        Ignored("quorate serves only the v3 API"),
        &[
            switch("enable-v2"),
            text("experimental-enable-v2v3"),
            text("v2-deprecation"),
            text("proxy-dial-timeout"),
            text("proxy-failure-wait"),
            text("proxy-read-timeout"),
            text("proxy-refresh-interval"),
            text("proxy-write-timeout"),
        ],
    ),
    (
        Ignored("quorate exports no profiles or traces"),
        &[
            switch("enable-pprof"),
            switch("enable-distributed-tracing"),
            text("distributed-tracing-address"),
            text("distributed-tracing-instance-id"),
            text("distributed-tracing-sampling-rate"),
            text("distributed-tracing-service-name"),
        ],
    ),
    (Ignored("quorate always exports all its metrics"), &[text("metrics").unless("extensive")]),
    (
        Ignored("--warning-unary-request-duration selects the slow requests to log"),
        &[text("warning-apply-duration")],
    ),
    (
        Ignored("--log-level, --log-format and --log-outputs control logging"),
        &[
            text("logger").unless("zap"),
            text("log-rotation-config-json"),
            text("log-package-levels"),
            switch("debug"),
        ],
    ),
    (
        Ignored("it controls a mechanism of etcd that quorate does not have"),
        &[
            switch("initial-election-tick-advance"),
            text("downgrade-check-time"),
            text("experimental-wait-cluster-ready-timeout"),
            switch("feature-gates=AllAlpha"),
            switch("feature-gates=AllBeta"),
            switch("feature-gates=FastLeaseKeepAlive"),
            switch("feature-gates=PriorityRequest"),
        ],
    ),
    (
        Ignored("it is obsolete, and etcd also ignores it"),
        &[
            switch("cluster-active-size"),
            switch("cluster-remove-delay"),
            switch("cluster-sync-interval"),
            switch("force"),
            switch("max-result-buffer"),
            switch("max-retry-attempts"),
            switch("peer-election-timeout"),
            switch("peer-heartbeat-interval"),
            switch("retry-interval"),
            switch("snapshot"),
            switch("v"),
            switch("vv"),
        ],
    ),
];
