//! Tests of the semantics that etcd clients rely on.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod semantics {
    pub(crate) mod fixture;

    mod bounds;
    mod changes;
    mod compaction;
    mod content;
    mod limits;
    mod ranges;
    mod revisions;
    mod txns;
    mod views;
    mod writes;
}
