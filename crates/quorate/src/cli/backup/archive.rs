//! The replay of a continuous backup.

use std::path::PathBuf;

use clap::Args;
use quorate_backup::continuous::{self, ArchiveError, Event, Key, Progress, Request, Restored};
use quorate_backup::{Consent, Scratch};
use tokio::task::spawn_blocking;

use crate::cli::failure::Failure;
use crate::cli::moment::Moment;
use crate::cli::output::progress::progress_bar;
use crate::output::note;

#[derive(Args, Debug)]
pub(in crate::cli) struct KeyFile {
    /// File with the key of an encrypted continuous backup
    #[arg(long, visible_alias = "backup-key-file", value_name = "FILE")]
    #[arg(env = "QUORATE_BACKUP_KEY_FILE")]
    pub(in crate::cli) key_file: Option<PathBuf>,
}

impl KeyFile {
    /// Replays the archive at `url` up to a moment, or to its end. Fails if any data is missing.
    pub(in crate::cli) async fn restore(
        &self,
        url: &str,
        at: Option<Moment>,
        scratch: Scratch,
    ) -> Result<Restored, Failure> {
        let request = Request { at: at.map(Moment::in_archive), consent: Consent::CompleteOnly };
        let restored = self.replay(url, request, scratch).await?;
        restored.backup.check_complete().map_err(Failure::new)?;
        Ok(restored)
    }

    /// Works like [`Self::restore`], but the result may be incomplete.
    pub(in crate::cli) async fn replay(
        &self,
        url: &str,
        request: Request,
        scratch: Scratch,
    ) -> Result<Restored, Failure> {
        self.read(url, move |url, key, progress| {
            continuous::restore(url, key, request, &scratch, progress)
        })
        .await
    }

    /// Runs a function that reads an archive, and shows its progress.
    pub(in crate::cli) async fn read<T: Send + 'static, F>(
        &self,
        url: &str,
        read: F,
    ) -> Result<T, Failure>
    where
        F: FnOnce(&str, &Key, Progress<'_>) -> Result<T, ArchiveError> + Send + 'static,
    {
        let url = url.to_owned();
        let key = Key::load(self.key_file.as_deref()).map_err(Failure::new)?;

        // The readers of an archive block, so they must not run in an asynchronous task.
        let reader = spawn_blocking(move || {
            let bar = progress_bar();
            let result = read(&url, &key, &|event| match event {
                Event::Downloaded { bytes, total } => {
                    bar.set_length(total);
                    bar.set_position(bytes);
                }
                Event::Waiting(reason) => bar.suspend(|| note(&format!("Warning: {reason}"))),
            });
            bar.finish_and_clear();
            result
        });

        // The outer error is a panic of the reader, and the inner one comes from the archive.
        let result = reader.await.map_err(Failure::new)?;
        result.map_err(Failure::with_list)
    }
}
