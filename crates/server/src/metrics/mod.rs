//! The counters and histograms that a member updates. `status/scrape` serves them at `/metrics`.
//!
//! Metrics that etcd also has use etcd's names, so its dashboards and alerts work. Our own metrics
//! begin with `quorate_`. docs/reference/metrics.md lists them all, and a test checks that list.

pub(crate) mod calls;
pub(crate) mod compaction;
pub(crate) mod probes;
pub(crate) mod syncs;

use quorate_node::internal::metric_table;
use quorate_node::internal::metrics::doubling;
pub(crate) use quorate_node::internal::metrics::page;

metric_table! {
    /// The metrics that the server records. A new row appears on the page without other changes.
    pub(crate) struct ServerMetrics {
        /// The duration of reads from the store, without the wait for the leader.
        ranges: Histogram(doubling(100, 20)) = "etcd_server_range_duration_seconds"
            {"success" = "true"},
        /// The duration of reads from the store, without the wait for the leader.
        failed_ranges: Histogram(doubling(100, 20)) = "etcd_server_range_duration_seconds"
            {"success" = "false"},
        /// The duration of the batches of commands that were applied together.
        applies: Histogram(doubling(100, 20)) = "etcd_server_apply_duration_seconds"
            {"op" = "Batch", "success" = "true", "version" = "v3"},
        /// The time to live of the leases that were granted through this member.
        lease_ttls: Histogram(doubling(1_000_000, 24)) = "etcd_debugging_lease_ttl_total",

        /// The time in which a compaction freed the versions that no view needs.
        compactions: Histogram(doubling(100_000, 14)) =
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        /// The duration of the steps of a compaction, during which writes wait.
        compaction_pauses: Histogram(doubling(1_000, 13)) =
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        /// The end of the last compaction, in seconds since 1970; 0 before the first.
        compacted_at: Gauge = "etcd_debugging_mvcc_db_compaction_last",
        /// The compactions by this member that shortened the retention to fit its quota.
        early_compactions: Counter = "quorate_compactions_early_total",
        /// The age of the oldest readable revision, but at most the time since the start.
        retention: Gauge = "quorate_history_retention_seconds",
        /// The duration of the defragmentations.
        defragmentations: Histogram(doubling(100_000, 13)) =
            "etcd_disk_backend_defrag_duration_seconds",
        /// The number of defragmentations that have begun and not ended.
        defragmenting: Gauge = "etcd_disk_defrag_inflight",

        /// The number of requests for /metrics that are being served.
        scrapes_active: Gauge = "promhttp_metric_handler_requests_in_flight",
        /// The number of answered requests for /metrics.
        scrapes: Counter = "promhttp_metric_handler_requests_total" {"code" = "200"},
        /// The number of answered requests for /metrics.
        failed_scrapes: Counter = "promhttp_metric_handler_requests_total" {"code" = "500"},

        /// The number of successful requests for /health.
        health_successes: Counter = "etcd_server_health_success",
        /// The number of failed requests for /health.
        health_failures: Counter = "etcd_server_health_failures",

        /// The number of completed TLS handshakes with clients.
        handshakes: Counter = "quorate_client_handshakes_total",
        /// The number of failed TLS handshakes with clients.
        failed_handshakes: Counter = "quorate_client_handshakes_failed_total",
        /// The number of anonymous or idle connections that were closed to make room for others.
        displaced_connections: Counter = "quorate_client_connections_displaced_total",
        /// The number of calls that were rejected, because their caller had too many open calls.
        refused_calls: Counter = "quorate_client_calls_refused_total",

        /// The number of message bytes received from gRPC clients.
        received_bytes: Counter = "etcd_network_client_grpc_received_bytes_total",
        /// The number of message bytes sent to gRPC clients.
        sent_bytes: Counter = "etcd_network_client_grpc_sent_bytes_total",
    }
}
