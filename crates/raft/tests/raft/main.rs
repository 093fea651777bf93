//! The integration tests of the core, in one binary. `rig` is the cluster that they share.

mod change;
mod edges;
mod founding;
mod lease;
mod liveness;
mod network;
mod paper;
mod rig;
mod start;
mod transcripts;
