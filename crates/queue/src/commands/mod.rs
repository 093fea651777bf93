//! The commands, as methods of the state. Each checks everything before its first change.

pub(crate) mod appends;
pub(crate) mod clock;
mod dead_letters;
mod deliveries;
mod settings;
