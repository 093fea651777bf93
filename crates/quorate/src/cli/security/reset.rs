//! `auth reset-root`: sets a lost root password through the data directory of a stopped member.

use std::path::PathBuf;

use clap::Args;

use super::user::PasswordInput;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;

#[derive(Args, Debug)]
pub(super) struct ResetRoot {
    /// Data directory of one stopped member; the others may keep running
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    #[command(flatten)]
    input: PasswordInput,
}

impl ResetRoot {
    pub(super) fn run(self) -> Result<Outcome, Failure> {
        quorate_server::reset_root(&self.data_dir, &self.input.read("root")?)
            .map_err(Failure::new)?;
        let text = "Reset prepared; start the member to set root's password in the whole cluster";
        Ok(Outcome::new(None, [text.into()]))
    }
}
