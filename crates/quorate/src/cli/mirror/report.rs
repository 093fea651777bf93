//! The lines that the mirror prints.

use serde::Serialize;

use super::Revisions;
use crate::cli::output::{Report, Style, text};

/// The state of the mirror, as docs/deploying/mirror.md defines it for scripts.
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

/// One line of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Progress {
    #[serde(flatten)]
    pub(super) state: State,
    pub(super) source_revision: i64,
    /// The target's revision that corresponds to `source_revision`.
    pub(super) target_revision: i64,
    pub(super) revisions: Revisions,
}

impl Progress {
    /// Describes the state in one line of text.
    fn line(&self) -> String {
        let source = self.source_revision;
        let target = self.target_revision;
        let revisions = match self.revisions {
            Revisions::Identical => "revisions and versions are identical on both sides",
            Revisions::Different => {
                "revisions differ in a plain copy, so clients must release their locks and restart"
            }
        };

        match self.state {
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
        }
    }
}

impl Report for Progress {
    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        text(out, self.line());
    }

    fn json(&self, _: Style) -> impl Serialize {
        self
    }
}
