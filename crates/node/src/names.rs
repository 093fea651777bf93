//! The names of members, for log lines.

use std::fmt;
use std::sync::Arc;

use quorate_raft::NodeId;

type Lookup = dyn Fn(NodeId) -> Option<String> + Send + Sync;

/// Looks up the names of members, so that the log shows `peer=n2` and not an id. The log shows the
/// id in hexadecimal if a member has no name.
#[derive(Clone, Default)]
pub struct Names(Option<Arc<Lookup>>);

impl Names {
    /// Creates names backed by `lookup`. It is called for each log line that names a member, and
    /// must not block.
    pub fn new(lookup: impl Fn(NodeId) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(lookup)))
    }

    /// Returns the name of a member, or its id.
    #[must_use]
    pub fn of(&self, id: NodeId) -> String {
        let name = self.0.as_ref().and_then(|lookup| lookup(id));
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{:x}", id.value()))
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_a_name_is_shown_by_its_id() {
        let names = Names::new(|id| match id.value() {
            1 => Some("n1".to_owned()),
            2 => Some(String::new()),
            _ => None,
        });
        let shown = [1, 2, 0x1f].map(|id| names.of(NodeId::new(id)));
        assert_eq!(shown, ["n1", "2", "1f"]);
        assert_eq!(Names::default().of(NodeId::new(1)), "1");
    }
}
