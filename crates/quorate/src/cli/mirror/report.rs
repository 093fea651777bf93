//! The lines that the mirror prints.

use serde::Serialize;

use super::Revisions;
use crate::cli::output::{Report, Style, text};

/// Corresponding revisions of both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Position {
    pub(super) source_revision: i64,
    pub(super) target_revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(super) enum State {
    Started,
    Copying { keys: u64 },
    Compacted,
    Behind { lag: i64 },
    InSync { lag: i64 },
    Verified { keys: u64 },
    Safe,
    NoLongerSafe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Progress {
    #[serde(flatten)]
    pub(super) state: State,
    #[serde(flatten)]
    pub(super) position: Position,
    pub(super) revisions: Revisions,
}

impl Report for Progress {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        let Position { source_revision: source, target_revision: target } = self.position;
        let revisions = match self.revisions {
            Revisions::Identical => "revisions and versions are identical on both sides",
            Revisions::Different => {
                "revisions differ in a plain copy, so clients must release their locks and restart"
            }
        };
        let line = match self.state {
            State::Started => format!("started at revision {source}; {revisions}"),
            State::Copying { keys } => format!("copying revision {source}: {keys} keys are done"),
            State::Compacted => "the next revision was compacted; copying the differences".into(),
            State::Behind { lag } => format!("catching up: revision {source}, lag {lag}"),
            State::InSync { lag } => format!("in sync: revision {source}, lag {lag}"),
            State::Verified { keys } => format!(
                "verified: {keys} keys are equal at source revision {source} and target revision \
                 {target}"
            ),
            State::Safe => format!(
                "safe to switch if all writers are stopped: the source is quiet at revision \
                 {source}; {revisions}"
            ),
            State::NoLongerSafe => {
                "do not switch: the source has changed again, or a check has not succeeded in time"
                    .into()
            }
        };
        text(out, line);
    }

    fn json(&self, _: Style) -> impl Serialize {
        self
    }
}
