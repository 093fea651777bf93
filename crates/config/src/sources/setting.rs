//! The form in which every source yields its settings.

use std::ffi::OsString;

use super::etcd::flags;
use crate::origin::Origin;

/// The value of a flag, a variable or a key.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The flag's name, without dashes and without an optional `experimental-`.
    pub(super) name: String,
    /// The value in the syntax of the command line. It may be a path that is not UTF-8.
    pub(super) value: OsString,
    pub(super) origin: Origin,
}

impl Setting {
    pub(super) fn new(name: &str, value: impl Into<OsString>, origin: Origin) -> Self {
        let name = match flags::find(name) {
            Some((flag, _)) => flag.name,
            None => name,
        };
        Self { name: name.to_owned(), value: value.into(), origin }
    }
}
