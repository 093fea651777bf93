//! The work on the state machine.

pub(crate) mod apply_job;
