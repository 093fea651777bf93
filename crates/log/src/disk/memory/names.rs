//! The directory entries of a [`crate::MemDisk`], both visible and durable.

use std::collections::BTreeMap;

use crate::disk::memory::crash::Choices;

/// The mapping from names to file numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    seen: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// The unsynced changes, in order. A crash keeps or loses each independently.
    changes: Vec<NameChange>,
    /// True if `changes` may be incomplete.
    has_discarded: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum NameChange {
    Set { name: String, file: usize },
    Rename { from: String, to: String, file: usize },
    Remove { name: String },
}

impl Names {
    /// Returns the file that is visible under `name`.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.seen.get(name).copied()
    }

    /// Returns the visible files, sorted by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, usize)> {
        self.seen.iter().map(|(name, &file)| (name.as_str(), file))
    }

    pub(crate) fn change(&mut self, change: NameChange) {
        change.apply(&mut self.seen);
        self.changes.push(change);
    }

    /// Durably links `name` to `file`, and discards unsynced changes to that name.
    pub(crate) fn set_durable(&mut self, name: &str, file: usize) {
        self.seen.insert(name.to_owned(), file);
        self.durable.insert(name.to_owned(), file);
        self.changes.retain(|change| !change.is_about(name));
        self.has_discarded = true;
    }

    /// Simulates a directory sync.
    pub(crate) fn make_durable(&mut self) {
        self.changes.drain(..).for_each(|change| change.apply(&mut self.durable));

        // Copy all visible names if `changes` is incomplete. `set_durable` may have discarded a
        // rename, which also affected a second name.
        if std::mem::take(&mut self.has_discarded) {
            self.durable.clone_from(&self.seen);
        }
    }

    /// Returns true if a crash could lose a visible change.
    pub(crate) fn has_unsynced(&self) -> bool {
        !self.changes.is_empty() || self.seen != self.durable
    }

    /// Returns the number of possibilities for each choice that [`Self::crash`] makes.
    pub(crate) fn crash_ways(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().map(|_| 2)
    }

    /// Returns the directory after a power failure.
    pub(crate) fn crash(&self, choices: &mut Choices) -> Self {
        let mut names = self.durable.clone();
        for change in &self.changes {
            if choices.pick(2) == 1 {
                change.apply(&mut names);
            }
        }

        Self { seen: names.clone(), durable: names, ..Self::default() }
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Set { name, file } => {
                names.insert(name.clone(), *file);
            }
            Self::Rename { from, to, file } => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Remove { name } => {
                names.remove(name);
            }
        }
    }

    fn is_about(&self, name: &str) -> bool {
        match self {
            Self::Set { name: set, .. } | Self::Remove { name: set } => set == name,
            Self::Rename { from, to, .. } => from == name || to == name,
        }
    }
}
