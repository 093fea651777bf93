//! The facts that a start reads from the data directory.

use std::path::Path;

use quorate_log::{Contents, Disk, IDENTITY_FILE, Identity};
use quorate_replica::OpenError;
use quorate_replica::start::{
    Begun, Directory, FirstStart, Markers, Mode, Restore, contents, is_restoring,
};

use super::{Ids, Start, Steps};
use crate::error::StartError;
use crate::platform::Platform;
use crate::storage::Storage;

/// The result of reading a data directory.
#[derive(Debug)]
pub struct Inspection<E> {
    /// The fact for the rules.
    pub directory: Directory,
    /// The error to report if a rule refuses to start because of that fact.
    pub error: Option<E>,
    /// The owner of the data, if the directory is [`Directory::Data`].
    pub(super) stored: Option<Identity>,
}

impl<E> Inspection<E> {
    const fn of(directory: Directory) -> Self {
        Self { directory, error: None, stored: None }
    }

    const fn foreign(error: E) -> Self {
        Self { directory: Directory::Foreign, error: Some(error), stored: None }
    }

    /// Returns whether the directory is empty, but an earlier start has found its cluster.
    pub(super) const fn knows_cluster(&self) -> bool {
        matches!(self.directory, Directory::Empty { begun, .. } if begun.knows_cluster())
    }

    pub(super) const fn owner(&self) -> Identity {
        self.stored.expect("this step applies only to a directory with data")
    }
}

/// Returns the owner of the data in a directory, if it has data.
///
/// # Errors
/// Fails if the directory or its identity is unreadable.
pub fn owner(data_dir: &Path) -> Result<Option<Identity>, StartError> {
    let disk = Platform::Real.open_dir(data_dir).map_err(StartError::of_data_dir(data_dir))?;
    let found = disk.as_ref().map(contents).transpose()?;
    Ok(if let Some(Contents::Data(identity)) = found { Some(identity) } else { None })
}

/// Returns false if `path` is a directory with a member's data.
#[must_use]
pub fn is_empty(path: &Path) -> bool {
    // A directory that cannot be opened is treated as empty here. The start reports that error.
    let disk = Platform::Real.open_dir(path).unwrap_or_default();
    disk.as_ref().is_none_or(quorate_replica::start::is_empty)
}

impl<S: Steps> Start<S> {
    /// Reads the current facts of the data directory.
    pub(super) fn inspect(&mut self) -> Result<Inspection<S::Error>, S::Error> {
        // After damage was found, leave the files alone, because the replica is still opening them.
        if self.damage.is_some() {
            return Ok(Inspection::of(Directory::Damaged));
        }
        if self.steps.find_etcd_database()? {
            return Ok(Inspection::of(Directory::Etcd));
        }

        let mut found = self.read_directory()?;
        self.steps.inspect(&mut found)?;
        Ok(found)
    }

    /// Reads the member's own files, and changes none of them.
    fn read_directory(&mut self) -> Result<Inspection<S::Error>, StartError> {
        let data_dir = &self.config.data_dir;
        let opened = self.config.platform.open_dir(data_dir);
        let Some(disk) = opened.map_err(StartError::of_data_dir(data_dir))? else {
            let missing = Directory::Empty { begun: Begun::Nothing, has_remains: false };
            return Ok(Inspection::of(missing));
        };

        let first_start = FirstStart::read(&disk)?;
        let contacts = first_start.as_ref().map_or(&[][..], |first| &first.contacts);
        let found = contents(&disk)?;
        let markers = Markers::read(&disk)?;

        // Add the contacts of an earlier join, unless the member is empty and its settings name a
        // cluster to join. An operator could otherwise never correct a wrong cluster.
        if matches!(found, Contents::Data(_)) || self.settings.mode == Mode::New {
            self.add_contacts(contacts);
        }

        let begun = match found {
            Contents::Unidentified => return Ok(Inspection::of(Directory::Unidentified)),
            Contents::Data(stored) => {
                if let Err(error) = self.check_owner(&disk, stored, first_start) {
                    return Ok(Inspection::foreign(error.into()));
                }

                let directory = Directory::Data { markers, restore: Restore::Settled };
                return Ok(Inspection { directory, error: None, stored: Some(stored) });
            }
            Contents::Blank(_) if markers.is_removed => Begun::Removed,
            Contents::Empty | Contents::Blank(_) if !contacts.is_empty() => Begun::Joining,
            Contents::Blank(stored) if self.is_founder(stored) => Begun::Founding,
            // The blank log belongs to another founder of this cluster. It must not be replaced,
            // because it may hold that founder's vote.
            Contents::Blank(stored) if self.is_other_founder(stored) => {
                return Ok(Inspection::foreign(self.other_owner(&disk, stored).into()));
            }
            Contents::Empty | Contents::Blank(_) => Begun::Nothing,
        };
        Ok(Inspection::of(Directory::Empty { begun, has_remains: is_restoring(&disk)? }))
    }

    /// Returns whether the settings describe this member as a founder with the ids of `stored`.
    pub(super) fn is_founder(&self, stored: Identity) -> bool {
        // The settings of a joining member may list only that member. Such a list is not a list of
        // founders.
        let lists_founders = self.settings.mode == Mode::New || !self.config.peers.is_empty();

        lists_founders
            && stored.cluster == self.config.cluster
            && stored.member == self.config.member.value()
    }

    /// Returns whether the settings describe another founder with the ids of `stored`.
    fn is_other_founder(&self, stored: Identity) -> bool {
        self.settings.is_listed
            && stored.cluster == self.config.cluster
            && self.config.peers.iter().any(|peer| peer.id.value() == stored.member)
    }

    /// Returns the error for a directory that belongs to the member `found`.
    fn other_owner(&self, disk: &Storage, found: Identity) -> StartError {
        let file = disk.path_of(IDENTITY_FILE);
        let expected = Identity { member: self.config.member.value(), ..found };
        OpenError::from(quorate_log::OpenError::Foreign { file, found, expected }).into()
    }

    /// Fails if the settings prove that the directory belongs to another member or cluster.
    fn check_owner(
        &self,
        disk: &Storage,
        stored: Identity,
        first_start: Option<FirstStart>,
    ) -> Result<(), StartError> {
        let has_own_name = first_start.as_ref().is_some_and(|first| first.name == self.name);

        let is_other_member = match self.ids {
            Ids::Assigned => stored.member != self.config.member.value(),
            // The stored name overrides the ids. Two founders that have swapped their URLs derive
            // each other's ids, although each still has its own directory.
            Ids::Derived => !has_own_name && self.is_other_founder(stored),
        };
        if is_other_member {
            return Err(self.other_owner(disk, stored));
        }

        // Compare the cluster's name only for a founder in the library. A member that joins, or
        // has joined, need not know that name.
        if self.ids == Ids::Assigned
            && self.settings.mode == Mode::New
            && let Some(first) = first_start.filter(|first| first.contacts.is_empty())
            && !has_own_name
        {
            let configured = self.name.clone();
            return Err(StartError::OtherCluster {
                path: self.path(),
                stored: first.name,
                configured,
            });
        }
        Ok(())
    }
}
