//! The servers that a comparison runs.

use std::path::PathBuf;

use crate::nats::Syncs;
use crate::support::{Outcome, print_line};

pub(crate) enum Contender {
    Quorate,
    Nats(PathBuf, Syncs),
}

impl Contender {
    /// Returns quorate, and then JetStream in both its modes if it is installed.
    pub(crate) fn all() -> Outcome<Vec<Self>> {
        let mut contenders = vec![Self::Quorate];
        match std::env::var_os("QUORATE_TEST_NATS") {
            Some(path) => {
                let nats = |syncs| Self::Nats(path.clone().into(), syncs);
                contenders.extend([Syncs::Always, Syncs::Default].map(nats));
            }
            None => print_line("QUORATE_TEST_NATS is not set: measuring only quorate\n")?,
        }
        Ok(contenders)
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Nats(_, Syncs::Always) => "JetStream, sync always",
            Self::Nats(_, Syncs::Default) => "JetStream, default syncs",
        }
    }
}
