//! Removal of the newest versions, for a command that fails after its first change.

use super::{Entry, Leaf};

impl Leaf {
    /// Removes the versions after `revision`, and any key that is left without versions.
    pub(crate) fn rollback(&mut self, revision: i64) {
        if self.newest <= revision {
            return;
        }
        let mut at = 0;
        while at < self.entries.len() {
            if self.entries[at].rollback(revision) {
                at += 1;
            } else {
                self.remove(at);
            }
        }
        self.newest = revision;
        self.recount();
    }
}

impl Entry {
    /// Removes the versions after `revision`. Returns whether a version remains.
    fn rollback(&mut self, revision: i64) -> bool {
        while revision < self.newest.revision() {
            let older = self.older.as_mut().and_then(|older| older.pop_back());
            let Some(older) = older else { return false };
            self.newest = older;
        }
        self.older.take_if(|older| older.is_empty());
        true
    }
}
