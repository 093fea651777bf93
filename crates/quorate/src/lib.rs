//! The program `quorate`: a replicated store that speaks etcd's API.
//!
//! This library is empty. To embed Raft in another program, use the crate `quorate-node`. To
//! connect to a cluster, use `quorate-client`.

// Cargo accepts only a package with a library as a dependency. `testing/features` depends on this
// one, so that all builds enable the same features.
