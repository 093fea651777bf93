//! The member that will start on the data of a restore with `--config`.
//!
//! A member that misses its restored data starts an empty cluster. So the restore either leaves
//! the data where the host's service will use it, or says where the data is.

use std::ffi::OsStr;
use std::os::unix::fs::lchown;
use std::path::{self, Path, PathBuf};
use std::{env, fs, io};

use quorate_backup::data_dir::{WAL, files};
use quorate_config::{Configuration, Environment, Problems, Settings};
use rustix::process::geteuid;

use super::service::{Service, UNIT};
use crate::account::{Account, user_name};
use crate::cli::failure::Failure;

const CONFIG_VARIABLE: &str = "QUORATE_CONFIG";

/// What a restore knows about the start of its member.
pub(super) enum Destination {
    /// This host's service runs the member.
    Service { user: Account, data_dir: PathBuf, environment: Environment },
    /// The member's directory and user are unknown.
    Unknown { reason: String },
}

impl Destination {
    /// Finds out whether this host's service runs the member `name` of a cluster file.
    pub(super) fn find(config: &Path, name: &str) -> Self {
        let found = Service::installed().and_then(|service| Self::of(service, config, name));
        found.unwrap_or_else(|reason| Self::Unknown { reason })
    }

    /// Converts the problems of the member's settings, which may be those of the service.
    pub(super) fn failure(&self, problems: &Problems) -> Failure {
        match self {
            Self::Service { .. } => Failure::new(format!("in the settings of {UNIT}: {problems}")),
            Self::Unknown { .. } => Failure::new(problems),
        }
    }

    /// Returns the service's variables, overridden by those of this process.
    pub(super) fn environment(&self) -> Environment {
        let mut all = match self {
            Self::Service { environment, .. } => environment.clone(),
            Self::Unknown { .. } => Environment::new(),
        };
        all.extend(env::vars_os().filter(|(_, value)| !value.is_empty()));
        all
    }

    /// Completes a restore into `directory`, which has created the `new_parents`. Returns a warning
    /// if the member may miss the data. `is_chosen` is true if `--data-dir` names the directory.
    pub(super) fn hand_over(
        &self,
        directory: &Path,
        new_parents: &[PathBuf],
        is_chosen: bool,
    ) -> Result<Option<String>, Failure> {
        let absolute = path::absolute(directory).map_err(Failure::new)?;
        let path = absolute.display();

        match self {
            Self::Service { user, data_dir, .. } if is_same_directory(directory, data_dir) => {
                give_to(user, directory, new_parents).map_err(|error| {
                    Failure::new(format!(
                        "the data is in {path}, but {UNIT} cannot use it, because its owner cannot \
                         be changed ({error}); run 'chown -R {}: {path}' as root",
                        user.name
                    ))
                })?;
                Ok(None)
            }
            Self::Service { user, data_dir, .. } => Ok(Some(format!(
                "the data is in {path}, but {UNIT} uses {used}; to start the service on this data, \
                 move the directory there, and run 'chown -R {}: {used}'",
                user.name,
                used = data_dir.display(),
            ))),
            Self::Unknown { .. } if is_chosen => Ok(None),
            Self::Unknown { reason } => Ok(Some(format!(
                "the member's directory and user are unknown, because {reason}. The data is in \
                 {path}, and belongs to the user {}; start the member as that user with this \
                 --data-dir, or move the directory to the member's own and change its owner with \
                 'chown -R'",
                user_name(geteuid().as_raw())
            ))),
        }
    }

    /// Returns the destination in `service`, or the reason why that service runs something else.
    fn of(service: Service, config: &Path, name: &str) -> Result<Self, String> {
        let Service { user, working_directory, mut environment } = service;

        // A copy of the file describes the same cluster.
        let own_config = environment.get(OsStr::new(CONFIG_VARIABLE));
        let own_config = working_directory.join(own_config.cloned().unwrap_or_default());
        if !has_same_content(&own_config, config) {
            return Err(format!("{UNIT} does not use this cluster file"));
        }
        environment.insert(CONFIG_VARIABLE.into(), own_config.into());

        let configuration = Configuration::of_flags(Vec::new(), &environment)
            .map_err(|problem| format!("{UNIT} has invalid settings ({problem})"))?;
        let Settings { name: own_name, data_dir, backup_key_file, .. } =
            configuration.flags.settings;
        if own_name.as_deref() != Some(name) {
            return Err(format!("{UNIT} does not run the member {name}"));
        }

        // The service's paths are relative to its own working directory.
        let data_dir = data_dir.unwrap_or_else(|| format!("{name}.quorate").into());
        let data_dir = working_directory.join(data_dir);
        environment.insert("QUORATE_DATA_DIR".into(), data_dir.clone().into());
        if let Some(file) = backup_key_file {
            let file = working_directory.join(file);
            environment.insert("QUORATE_BACKUP_KEY_FILE".into(), file.into());
        }

        Ok(Self::Service { user, data_dir, environment })
    }
}

/// Returns the parents of a directory that do not exist yet.
pub(super) fn missing_parents(directory: &Path) -> Vec<PathBuf> {
    let parents = directory.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty());
    parents.take_while(|parent| !parent.exists()).map(Path::to_owned).collect()
}

fn has_same_content(first: &Path, second: &Path) -> bool {
    matches!((fs::read(first), fs::read(second)), (Ok(first), Ok(second)) if first == second)
}

fn is_same_directory(first: &Path, second: &Path) -> bool {
    matches!((first.canonicalize(), second.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

/// Makes `user` the owner of a member's files, and of the directories around them. Anything else
/// in the data directory, such as `lost+found`, keeps its owner.
fn give_to(user: &Account, data_dir: &Path, new_parents: &[PathBuf]) -> io::Result<()> {
    let files = files(data_dir);
    give_tree_to(user, &files)?;

    let wal = data_dir.join(WAL);
    let around = files.ancestors().skip(1).take_while(|path| path.starts_with(data_dir));
    let others = new_parents.iter().chain([&wal]).map(PathBuf::as_path);
    for directory in around.chain(others).filter(|directory| directory.exists()) {
        lchown(directory, Some(user.user_id), Some(user.group_id))?;
    }
    Ok(())
}

/// Changes the owner of a tree. It follows no link, which could lead to the files of other users.
fn give_tree_to(user: &Account, path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            give_tree_to(user, &entry?.path())?;
        }
    }
    lchown(path, Some(user.user_id), Some(user.group_id))
}
