//! Tests that drive the world directly, which the public API does not allow.

mod false_alarms;
mod partitions;
