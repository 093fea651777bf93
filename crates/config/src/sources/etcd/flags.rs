//! The table of the flags and feature gates of etcd 3.5 to 3.7, and the rule for each.
//!
//! A flag is refused only if the member would form another cluster without it. A flag that enables
//! TLS or authentication is never ignored.

use Rule::{Honoured, Ignored, OnlyForImport, Refused};

use super::adapters;
use crate::sources::setting::Setting;

/// The flag that names etcd's YAML file.
pub(in crate::sources) const CONFIG_FILE: &str = "config-file";

/// The flag that lists feature gates. The table has each gate as `feature-gates=NAME`.
pub(in crate::sources) const FEATURE_GATES: &str = "feature-gates";

/// The treatment of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sources) enum Rule {
    /// `quorate serve` has a flag with the same name and meaning.
    Honoured,
    /// The member starts, and logs a warning with this reason.
    Ignored(&'static str),
    /// The same as `Ignored`, but an import finds etcd's log in the directory that the flag names.
    OnlyForImport(&'static str),
    /// The member does not start.
    Refused { reason: &'static str, remedy: &'static str },
}

/// The syntax of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sources) enum Kind {
    Text,
    /// A boolean, which never consumes the next argument.
    Switch,
    /// An honoured integer, which etcd accepts in Go's syntax.
    Number,
    /// An honoured duration, which etcd's file gives in nanoseconds.
    Duration,
    /// The path of a file that a member reads.
    File,
    /// A kind of tokens, whose options name key files. An empty value disables tokens.
    Tokens,
}

/// A function that changes a value which suits only etcd. It may return a warning.
type Adapter = fn(&mut Setting) -> Option<String>;

/// A flag of etcd.
#[derive(Clone, Copy, Debug)]
pub(in crate::sources) struct Flag {
    pub(in crate::sources) name: &'static str,
    pub(in crate::sources) kind: Kind,
    /// The value that describes quorate's behaviour, and so causes no warning and no error.
    pub(super) neutral: &'static str,
    /// True if only the scripts around etcd know the setting, and etcd's file has no key for it.
    pub(super) is_for_scripts: bool,
    /// True if the flag configures TLS or authentication.
    pub(super) is_for_security: bool,
    /// True if the value must not appear on a command line.
    pub(super) is_secret: bool,
    /// The change to the value for a member that is started as etcd.
    pub(super) adapter: Option<Adapter>,
}

/// Looks up a flag. The prefix `experimental-` is optional, because etcd 3.6 dropped it.
pub(in crate::sources) fn find(name: &str) -> Option<(Flag, Rule)> {
    let stable = name.strip_prefix("experimental-").unwrap_or(name);
    all().find(|(flag, _)| flag.name == name || flag.name == stable)
}

/// Returns each flag with its rule.
pub(in crate::sources) fn all() -> impl Iterator<Item = (Flag, Rule)> {
    TABLE.iter().flat_map(|(rule, flags)| flags.iter().map(|flag| (*flag, *rule)))
}

/// Returns the name under which the table lists a feature gate. Two gates are also flags.
pub(super) fn name_of_gate(gate: &str) -> String {
    match gate {
        "SetMemberLocalAddr" => "set-member-localaddr".to_owned(),
        "LeaseCheckpoint" => "enable-lease-checkpoint".to_owned(),
        _ => format!("{FEATURE_GATES}={gate}"),
    }
}

const fn text(name: &'static str) -> Flag {
    Flag {
        name,
        kind: Kind::Text,
        neutral: "",
        is_for_scripts: false,
        is_for_security: false,
        is_secret: false,
        adapter: None,
    }
}

const fn number(name: &'static str) -> Flag {
    Flag { kind: Kind::Number, ..text(name) }
}

const fn switch(name: &'static str) -> Flag {
    Flag { kind: Kind::Switch, neutral: "false", ..text(name) }
}

const fn duration(name: &'static str) -> Flag {
    Flag { kind: Kind::Duration, ..text(name) }
}

const fn file(name: &'static str) -> Flag {
    Flag { kind: Kind::File, ..text(name) }
}

const fn tokens(name: &'static str) -> Flag {
    Flag { kind: Kind::Tokens, ..text(name) }
}

impl Flag {
    /// Returns whether a member without this flag could admit more callers.
    pub(super) fn is_protection(self) -> bool {
        const HARMLESS: [&str; 3] =
            ["peer-skip-client-san-verification", "client-cert-file", "client-key-file"];
        self.is_for_security && !HARMLESS.contains(&self.name)
    }

    const fn for_security(self) -> Self {
        Self { is_for_security: true, ..self }
    }

    const fn unless(self, neutral: &'static str) -> Self {
        Self { neutral, ..self }
    }

    const fn for_scripts(self) -> Self {
        Self { is_for_scripts: true, ..self }
    }

    const fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }

    const fn adapted_by(self, adapter: Adapter) -> Self {
        Self { adapter: Some(adapter), ..self }
    }
}

const TABLE: &[(Rule, &[Flag])] = &[
    (
        Honoured,
        &[
            text("name"),
            text("data-dir"),
            file(CONFIG_FILE),
            text(FEATURE_GATES),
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
            number("heartbeat-interval"),
            number("election-timeout").adapted_by(adapters::raise_election_timeout),
            number("quota-backend-bytes"),
            number("max-request-bytes").adapted_by(adapters::lower_request_limit),
            number("max-txn-ops"),
            number("max-concurrent-streams"),
            text("auto-compaction-mode"),
            text("auto-compaction-retention").adapted_by(adapters::ignore_negative_duration),
            duration("watch-progress-notify-interval")
                .adapted_by(adapters::adapt_progress_interval),
            duration("warning-unary-request-duration")
                .adapted_by(adapters::ignore_negative_duration),
            switch("enable-grpc-gateway"),
            switch("enable-lease-checkpoint"),
            text("cors"),
            text("host-whitelist").adapted_by(adapters::remove_invalid_hosts),
            text("log-level").adapted_by(adapters::adapt_log_level),
            text("log-format"),
            text("log-outputs").adapted_by(adapters::adapt_log_outputs),
            file("cert-file").for_security(),
            file("key-file").for_security(),
            switch("client-cert-auth").for_security(),
            file("client-crl-file").for_security(),
            text("client-cert-allowed-cn").for_security(),
            text("client-cert-allowed-hostname").for_security(),
            file("trusted-ca-file").for_security(),
            switch("auto-tls").for_security(),
            file("peer-cert-file").for_security(),
            file("peer-key-file").for_security(),
            file("peer-client-cert-file").for_security(),
            file("peer-client-key-file").for_security(),
            switch("peer-client-cert-auth").for_security(),
            file("peer-crl-file").for_security(),
            switch("set-member-localaddr"),
            text("peer-cert-allowed-cn").for_security(),
            text("peer-cert-allowed-hostname").for_security(),
            file("peer-trusted-ca-file").for_security(),
            switch("peer-auto-tls").for_security(),
            switch("peer-skip-client-san-verification").for_security(),
            number("self-signed-cert-validity").adapted_by(adapters::adapt_certificate_years),
            text("cipher-suites").for_security(),
            text("tls-min-version").for_security(),
            text("tls-max-version").for_security(),
            tokens("auth-token").for_security(),
            number("auth-token-ttl").adapted_by(adapters::lower_to_32_bits),
            number("bcrypt-cost").adapted_by(adapters::lower_to_32_bits),
            // These variables of Bitnami's chart apply only to `quorate serve`.
            text("root-password").for_scripts().secret(),
            file("root-password-file").for_scripts(),
        ],
    ),
    (
        Refused {
            reason: "discovery is not supported",
            remedy: "remove the setting, and list the members in --initial-cluster",
        },
        &[
            text("discovery"),
            text("discovery-srv"),
            text("discovery-token"),
            text("discovery-endpoints"),
        ],
    ),
    (
        Refused {
            reason: "quorate has no proxy mode",
            remedy: "connect the clients to the members",
        },
        &[text("proxy").unless("off")],
    ),
    (
        Ignored(
            "quorate does not rotate logs, so a log file grows; use logrotate with copytruncate",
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
        &[text("client-cert-file").for_security(), text("client-key-file").for_security()],
    ),
    (OnlyForImport("the log is always in --data-dir, which needs a fast disk"), &[text("wal-dir")]),
    (
        Ignored("quorate does not use discovery"),
        &[
            text("discovery-cert"),
            text("discovery-key"),
            text("discovery-cacert"),
            text("discovery-user"),
            text("discovery-password"),
            switch("discovery-insecure-transport").unless("true"),
            switch("discovery-insecure-skip-tls-verify"),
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
        Ignored(
            "--snapshot-log-bytes and --snapshot-trailing-bytes control checkpoints and the log",
        ),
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
            switch("test.coverprofile"),
            switch("test.outputdir"),
            switch("v"),
            switch("vv"),
        ],
    ),
];
