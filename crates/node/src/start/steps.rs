//! The steps of a start in which the server differs from the library.

use std::fmt::Display;
use std::io;

use super::Inspection;
use crate::config::NodeConfig;
use crate::error::StartError;

/// The steps that need the server's directory layout, its backups or its client.
///
/// [`Start`](super::Start) decides when each step runs. A step makes no decision of its own.
pub trait Steps {
    /// The error that ends a start.
    type Error: From<StartError> + Display;

    /// Returns whether etcd's database is at the path of the member's files. First finishes an
    /// interrupted installation of those files, which would otherwise look like an empty directory.
    fn find_etcd_database(&self) -> Result<bool, Self::Error>;

    /// Adds the remains of other data, or the state of a restore, to what was `found`.
    fn inspect(&self, found: &mut Inspection<Self::Error>) -> Result<(), Self::Error>;

    /// Returns an error if the initial members do not include this member's name.
    fn check_name(&self) -> Result<(), Self::Error>;

    /// Creates the directories around the member's files.
    fn create_layout(&self) -> Result<(), Self::Error>;

    /// Deletes the files that an interrupted restore has left beside the member's files.
    fn discard_restore(&self) -> Result<(), Self::Error>;

    /// Adds this member to the cluster of `--join`. Returns a new configuration, in which the
    /// members of that cluster are the initial members.
    fn add_member(&mut self) -> impl Future<Output = Result<NodeConfig, Self::Error>> + Send;

    /// Returns further peer URLs at which the cluster may answer.
    fn find_contacts(&mut self) -> impl Future<Output = Vec<String>> + Send;

    /// Returns an error if the continuous backup is newer than the state of a new cluster would be.
    fn check_archive(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Writes the backup of `--initial-restore` into the data directory.
    fn restore(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Converts etcd's database into the member's files.
    fn import(&self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// The steps of the library. Its data directory has only the member's files, so they find nothing.
pub(super) struct Library;

impl Steps for Library {
    type Error = StartError;

    fn find_etcd_database(&self) -> Result<bool, StartError> {
        Ok(false)
    }

    fn inspect(&self, _: &mut Inspection<StartError>) -> Result<(), StartError> {
        Ok(())
    }

    fn check_name(&self) -> Result<(), StartError> {
        Ok(())
    }

    fn create_layout(&self) -> Result<(), StartError> {
        Ok(())
    }

    fn discard_restore(&self) -> Result<(), StartError> {
        Ok(())
    }

    async fn add_member(&mut self) -> Result<NodeConfig, StartError> {
        Err(unsupported("a member of the library cannot add itself to a cluster"))
    }

    async fn find_contacts(&mut self) -> Vec<String> {
        Vec::new()
    }

    async fn check_archive(&self) -> Result<(), StartError> {
        Ok(())
    }

    async fn restore(&self) -> Result<(), StartError> {
        Err(unsupported("a member of the library cannot restore a backup while it starts"))
    }

    async fn import(&self) -> Result<(), StartError> {
        Err(unsupported("a member of the library cannot import etcd's data"))
    }
}

/// Returns the error for a step that no setting of the library can request.
fn unsupported(what: &'static str) -> StartError {
    StartError::Io { what, error: io::ErrorKind::Unsupported.into() }
}
