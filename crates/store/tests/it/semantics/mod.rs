//! Tests of the semantics that etcd clients rely on.

mod compaction;
mod content;
mod counters;
mod counting_txns;
mod deadlines;
mod interrupts;
mod leases;
mod limits;
mod ranges;
mod read_limits;
mod revisions;
mod txns;
mod watch;
mod writes;
