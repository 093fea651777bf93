//! The upload of a checkpoint: its new value files, its parts, and then its manifest.
//!
//! Before the manifest, the leader *announces* the checkpoint in the record. The log thus orders
//! all checkpoints, and a former leader cannot add one of which its successor knows nothing.

use std::io::Read;
use std::time::Duration;

use super::log::Volume;
use super::member::{Member, Notice};
use super::retention::age;
use super::{Interrupt, Uploader};
use crate::objects::content::{Checkpoint, Content, Manifest, Size, StoredValues, Summary};
use crate::objects::names::{Folder, Kind};
use crate::{Error, Target};

/// The age above which a checkpoint is renewed, if the data has changed.
const AGE_MAX: Duration = Duration::from_hours(6);

/// The number of log objects above which even an idle cluster adds a checkpoint. It bounds the
/// requests of a restore.
const LOG_OBJECTS_MAX: u64 = 25_000;

/// The newest checkpoint, which is not known to be damaged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newest {
    pub(super) folder: Folder,
    bytes: u64,
    digest: u64,
    /// The number of values that its files omit.
    lost_values: u64,
}

impl Newest {
    pub(super) fn new(folder: Folder, checkpoint: &Checkpoint) -> Self {
        let lost_values = checkpoint.lost_values();
        Self { folder, bytes: checkpoint.bytes(), digest: checkpoint.state.digest, lost_values }
    }
}

impl<M: Member, T: Target> Uploader<'_, M, T> {
    /// Returns true if no period has begun, or if the newest checkpoint is outdated.
    pub(super) fn needs_checkpoint(&self) -> bool {
        let age_max = AGE_MAX.min(self.retention() / 4);
        let state = self.state.borrow();
        let (Some(_), Some(newest)) = (state.record.period, state.newest) else { return true };

        // After a repair or an election, the member has values that the archive lacks.
        if state.lost_values < newest.lost_values {
            return true;
        }

        let Volume { bytes, objects } = state.log.since_checkpoint;
        let bytes_max = self.settings.limits.log_bytes_min.max(newest.bytes.saturating_mul(2));
        let is_long = bytes_max < bytes || LOG_OBJECTS_MAX < objects;

        let has_changed = state.log.digest.is_some_and(|digest| digest != newest.digest);
        is_long || (has_changed && age_max <= age(&state.record, newest.folder))
    }

    /// Uploads the current state, and records it as the newest checkpoint.
    pub(super) async fn add_checkpoint(&self) -> Result<(), Interrupt> {
        let values = self.upload_values().await?;
        let values_end = values.last().map_or(0, |file| file.through);

        // The log grows during the upload, and this checkpoint replaces only the earlier part.
        let covered_log = self.state.borrow().log.since_checkpoint;
        let (view, snapshot) = self.member.capture(values_end).await?;
        let folder = self.new_folder(Kind::Checkpoint, view.index(), &view)?;
        let content = self.upload_parts(folder, snapshot).await?;

        let announced = self.announce(content, &values).await;
        if let Err(Interrupt::Failed(_)) = announced {
            self.discard(folder).await;
        }
        announced?;

        // A restore may select any checkpoint with a manifest, so the manifest comes last.
        let checkpoint = Checkpoint {
            size: content.size,
            values,
            version: view.version,
            begins_period: self.period().is_none(),
            state: Summary::of(&view),
        };
        let newest = Newest::new(folder, &checkpoint);
        let manifest = Manifest { lineage: view.lineage, checkpoint: Some(checkpoint) };

        // Even a failed request may store the manifest, so the parts stay in any case.
        self.archive().put_manifest(folder, &manifest).await?;

        self.on_uploaded(newest, covered_log);
        self.publish();
        self.record().await?;
        Ok(())
    }

    /// Commits a checkpoint to the record, unless it has lost parts.
    async fn announce(&self, own: Content, values: &[StoredValues]) -> Result<(), Interrupt> {
        // The upload may have taken hours, in which the target was replaced or got another writer.
        self.list().await?;
        for content in values.iter().map(|file| file.content).chain([own]) {
            if !self.archive().has_all_parts(content).await? {
                let text = "a checkpoint lost parts during its upload";
                return Err(Error::new(format!("{text}; check who changes the target")).into());
            }
        }

        self.state.borrow_mut().values.on_announced(values);
        self.state.borrow_mut().record.announced = Some(own.folder.index);
        Ok(self.record().await?)
    }

    /// Deletes a folder of a failed attempt. On a full target, it would leave no room for the log.
    async fn discard(&self, folder: Folder) {
        // If that fails too, the retention deletes it.
        self.archive().delete_folder(folder).await.ok();
    }

    /// Uploads a snapshot or a value file into a new folder. Discards that after a failure.
    pub(super) async fn upload_parts(
        &self,
        folder: Folder,
        content: impl Read,
    ) -> Result<Content, Error> {
        let uploaded = self.put_parts(folder, content).await;
        if uploaded.is_err() {
            self.discard(folder).await;
        }
        uploaded
    }

    async fn put_parts(&self, folder: Folder, mut content: impl Read) -> Result<Content, Error> {
        let part_bytes = self.settings.limits.part_bytes;
        let unreadable = |error| Error::new(format!("cannot read the checkpoint: {error}"));

        let mut bytes = 0;
        for number in 0.. {
            let mut part = Vec::new();
            content.by_ref().take(part_bytes).read_to_end(&mut part).map_err(unreadable)?;
            if part.is_empty() {
                break;
            }

            bytes += part.len() as u64;
            self.archive().put_part(folder, number, part).await?;
        }
        Ok(Content { folder, size: Size { bytes, part_bytes } })
    }

    /// Adopts a checkpoint. `covered` is the part of the log that it replaces.
    fn on_uploaded(&self, newest: Newest, covered: Volume) {
        let mut state = self.state.borrow_mut();
        state.newest = Some(newest);
        state.log.since_checkpoint.bytes -= covered.bytes;
        state.log.since_checkpoint.objects -= covered.objects;

        // If the log has a new gap after this checkpoint, the period needs yet another one.
        if state.record.period.is_none() && state.log.skipped <= newest.folder.index {
            state.begin_period_at(newest.folder);
        }
        self.member.notice(Notice::UploadedCheckpoint(newest.folder.revision));
        if 0 < newest.lost_values {
            self.member.notice(Notice::OmittedValues(newest.lost_values));
        }
    }
}
