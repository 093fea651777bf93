//! The beginning of an archive, and the warning that another one may have newer data.
//!
//! A cluster that has lost writes looks healthy, and so does its new archive. Only the archive
//! beside it shows the loss. It is *newer* in two cases:
//!
//! - It was this cluster's own, and has entries that the log lacks.
//! - This cluster was founded empty or forced, and finds it when it first uploads to the URL.
//!
//! The record names that archive, so the warning outlives restarts and elections. It ends once the
//! operator accepts the new archive, or the other one is gone. Nothing else depends on it.

use quorate_proto::entry::ArchiveRecord;

use super::Uploader;
use super::member::{Member, NewerArchive, Notice};
use super::open::has_entry;
use super::retention::RETENTION_DEFAULT;
use crate::objects::Archive;
use crate::objects::names::{Kind, id_of};
use crate::{Error, Target, archive_names};

impl<M: Member, T: Target> Uploader<'_, M, T> {
    /// Returns the record of a new archive. `previous` is the archive that the cluster used last.
    pub(super) fn begin_archive(&self, previous: Option<ArchiveRecord>) -> ArchiveRecord {
        // With the same URL and key, a cluster leaves its archive only if another log has used it.
        let forked = previous.filter(|record| record.target == self.settings.target);

        // A new key or another fork must not end a warning that the operator has not answered.
        let unanswered = previous.and_then(|record| record.newer);

        self.maybe_accept(ArchiveRecord {
            target: self.settings.target,
            id: self.member.random(),
            retention: previous.map_or(RETENTION_DEFAULT.as_secs(), |record| record.retention),
            newer: unanswered.or(forked.map(|record| record.id)),
            // The operator has chosen restored or imported data, but not what a survivor lacks.
            is_compared: forked.is_some() || self.settings.continues_restore,
            ..ArchiveRecord::default()
        })
    }

    /// Ends the warning for good, if the operator has accepted the new archive.
    pub(super) fn maybe_accept(&self, record: ArchiveRecord) -> ArchiveRecord {
        if !self.settings.accepts_new_archive {
            return record;
        }
        ArchiveRecord { is_compared: true, newer: None, ..record }
    }

    /// Looks for a newer archive once, and then reports it until it is gone.
    pub(super) async fn check_other_archives(&self) -> Result<(), Error> {
        let before = self.state.borrow().record;
        if before.is_compared && before.newer.is_none() {
            return Ok(());
        }

        let names = archive_names(self.target).await?;
        let name_of = |id| names.iter().find(|name| id_of(name) == Some(id));

        let mut newer = before.newer;
        if !before.is_compared {
            newer = self.find_foreign_archive(&names).await?.or(newer);
        }

        match newer.and_then(name_of) {
            Some(name) => self.report_newer(name).await?,
            // A listing without the own archive may be that of an unmounted share.
            None if name_of(before.id).is_some() => newer = None,
            None => {}
        }

        self.state.borrow_mut().record.is_compared = true;
        self.state.borrow_mut().record.newer = newer;
        if newer != before.newer {
            self.record().await?;
        }
        Ok(())
    }

    /// Returns the id of the other archive with the highest revision, unless this cluster has
    /// uploaded to the URL before. It has then compared the archives already.
    async fn find_foreign_archive(&self, names: &[String]) -> Result<Option<u64>, Error> {
        let own_id = self.state.borrow().record.id;
        let lineage = self.view().await?.lineage;

        let mut ids_by_revision = Vec::new();
        let mut unreadable = None;
        for name in names {
            let Some(id) = id_of(name).filter(|id| *id != own_id) else { continue };
            let folders = match self.other_archive(name).list_with_any_key().await {
                Ok(folders) => folders,
                Err(error) => {
                    unreadable = Some(error);
                    continue;
                }
            };

            // An archive without folders has no data.
            let Some(revision) = folders.iter().map(|folder| folder.revision).max() else {
                continue;
            };
            if folders.iter().all(|folder| has_entry(&lineage, folder.term, folder.index)) {
                return Ok(None);
            }
            ids_by_revision.push((revision, id));
        }

        if let Some(error) = unreadable {
            return Err(Error::new(format!(
                "another archive may have newer data, but is unreadable: {error}; make it \
                 readable, or move it away"
            )));
        }
        Ok(ids_by_revision.into_iter().max().map(|(_, id)| id))
    }

    /// Describes both archives in the member's log, once in each term.
    async fn report_newer(&self, name: &str) -> Result<(), Error> {
        if self.state.borrow().has_reported_newer {
            return Ok(());
        }

        // The warning is needed even if the other archive is damaged.
        let other = self.other_archive(name);
        let revision = read_last_revision(&other).await.ok().flatten();
        let own_revision = self.view().await?.revision;

        self.member.notice(Notice::Newer(NewerArchive {
            url: other.url(),
            revision,
            own_url: self.archive().url(),
            own_revision,
        }));
        self.state.borrow_mut().has_reported_newer = true;
        Ok(())
    }

    fn other_archive(&self, name: &str) -> Archive<'_, T> {
        Archive::new(self.target, self.key, name.to_owned())
    }
}

/// Returns the revision of an archive's last log object. If that is damaged or has another key,
/// returns the highest revision in the names.
async fn read_last_revision(archive: &Archive<'_, impl Target>) -> Result<Option<i64>, Error> {
    let folders = archive.list_with_any_key().await?;
    let mut revision = folders.iter().map(|folder| folder.revision).max();

    let segments = folders.iter().filter(|folder| folder.kind == Kind::Segment);
    if let Some(&segment) = segments.max_by_key(|segment| (segment.revision, segment.index))
        && let Some(last) = archive.list_segment(segment).await?.last()
        && let Some(log) = archive.get_log(last.object).await?
    {
        revision = revision.max(Some(log.state.revision));
    }
    Ok(revision)
}
