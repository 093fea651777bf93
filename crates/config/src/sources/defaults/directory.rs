//! The data directory in an image, which may have replaced another image beside that one's volume.
//!
//! The defaults list the directories of the other images, and end with the image's own.

use std::path::{self, Path, PathBuf};

use quorate_backup::data_dir::{files, is_empty};

use crate::Problem;

/// The end of a default that stands for etcd's own default. Its parent is etcd's working directory.
const ETCD_DEFAULT: &str = "NAME.etcd";

/// The directories in which a member's data may be.
pub(super) struct Candidates {
    others: Vec<PathBuf>,
    own: PathBuf,
}

/// The data directory of a member.
#[derive(Debug)]
pub(super) struct Choice {
    pub(super) directory: PathBuf,
    /// The warning about other data, which the member ignores.
    pub(super) warning: Option<String>,
}

impl Candidates {
    /// Returns `None` if the defaults do not apply, because the user has `given` an absolute path.
    pub(super) fn new(defaults: &[PathBuf], given: Option<&Path>, name: &str) -> Option<Self> {
        let (own, others) = defaults.split_last()?;

        let Some(given) = given else {
            let resolve = |default: &PathBuf| match etcd_home(default) {
                Some(home) => home.join(format!("{name}.etcd")),
                None => default.clone(),
            };

            // `snapshot restore` writes to `NAME.quorate`, unless it is given a directory.
            let restored = PathBuf::from(format!("{name}.quorate"));
            let others = others.iter().map(resolve).chain([restored]).collect();
            return Some(Self { others, own: own.clone() });
        };
        if given.is_absolute() {
            return None;
        }

        // etcd's image would have resolved a relative path in its own working directory.
        let homes = others.iter().filter_map(|default| etcd_home(default));
        Some(Self { others: homes.map(|home| home.join(given)).collect(), own: given.to_owned() })
    }

    /// Returns the directory that has data, or else the first other one on a volume, or else the
    /// own one. `mounts` is the text of `/proc/self/mountinfo`.
    pub(super) fn choose(self, mounts: &str) -> Result<Choice, Problem> {
        let Self { others, own } = self;

        // One volume may be mounted at several of these paths.
        let location = |directory: &Path| files(directory).canonicalize().ok();
        let mut used: Vec<_> = others.iter().filter(|directory| !is_empty(directory)).collect();
        used.dedup_by_key(|directory| location(directory));

        // A member has already served from its own directory, so clients rely on that data.
        if !is_empty(&own) {
            let ignored = used.iter().find(|other| location(other) != location(&own));
            let warning = ignored.map(|other| {
                format!(
                    "{} has data too, which this member ignores because it uses {}; to use that \
                     data instead, name it in --data-dir",
                    other.display(),
                    own.display()
                )
            });
            return Ok(Choice { directory: own, warning });
        }

        let directory = match used[..] {
            [] => others.iter().find(|other| has_own_volume(other, &own, mounts)).unwrap_or(&own),
            [only] => only,
            [first, second, ..] => {
                let cause = format!("both {} and {} have data", first.display(), second.display());
                return Err(Problem::new("data-dir", cause, "select one with --data-dir"));
            }
        };
        Ok(Choice { directory: directory.clone(), warning: None })
    }
}

/// Returns etcd's working directory, if `default` stands for etcd's own default.
fn etcd_home(default: &Path) -> Option<&Path> {
    default.parent().filter(|_| default.ends_with(ETCD_DEFAULT))
}

/// Returns etcd's working directory, if the data `directory` is in it.
pub(super) fn etcd_home_of<'a>(directory: &Path, defaults: &'a [PathBuf]) -> Option<&'a Path> {
    let mut homes = defaults.iter().filter_map(|default| etcd_home(default));
    homes.find(|home| directory.starts_with(home))
}

/// Returns whether `other` is in a mount that does not also contain the `own` directory.
fn has_own_volume(other: &Path, own: &Path, mounts: &str) -> bool {
    let own = path::absolute(own).unwrap_or_else(|_| own.to_owned());

    let mut mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    mount_points.any(|mount_point| other.starts_with(mount_point) && !own.starts_with(mount_point))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Chooses below a temporary root, in which the `filled` directories have data.
    fn choose(
        given: Option<&str>,
        volume: &str,
        filled: &[&str],
    ) -> Result<(String, bool), Problem> {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        for directory in filled {
            let database = files(&root.join(directory));
            fs::create_dir_all(database.parent().unwrap()).unwrap();
            fs::write(database, "etcd's database").unwrap();
        }
        let mounts = format!(
            "1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 /v {} rw - ext4 sda rw",
            root.join(volume).display()
        );

        let defaults =
            ["bitnami/data", "etcd/NAME.etcd", "etcd", "own/data"].map(|path| root.join(path));
        let candidates = Candidates::new(&defaults, given.map(Path::new), "n1").unwrap();
        let Choice { directory, warning } = candidates.choose(&mounts)?;

        let directory = directory.strip_prefix(root).unwrap_or(&directory);
        Ok((directory.display().to_string(), warning.is_some()))
    }

    #[test]
    fn data_decides_before_a_volume_and_the_own_data_before_any_other() {
        for (given, volume, filled, expected, warns) in [
            (None, "own", &[][..], "own/data", false),
            (None, "", &[], "own/data", false),
            (None, "bitnami", &[], "bitnami/data", false),
            (None, "etcd", &[], "etcd/n1.etcd", false),
            (None, "own", &["etcd/n1.etcd"], "etcd/n1.etcd", false),
            (None, "etcd", &["etcd"], "etcd", false),
            (None, "etcd", &["own/data"], "own/data", false),
            (None, "etcd", &["etcd/n1.etcd", "own/data"], "own/data", true),
            (None, "bitnami", &["bitnami/data", "own/data"], "own/data", true),
            (Some("relative"), "own", &[], "relative", false),
            (Some("relative"), "etcd", &[], "etcd/relative", false),
            (Some("relative"), "own", &["etcd/relative"], "etcd/relative", false),
        ] {
            let chosen = choose(given, volume, filled).unwrap();
            assert_eq!(chosen, (expected.to_owned(), warns), "{given:?}, {volume}, {filled:?}");
        }
    }

    #[test]
    fn the_data_of_two_other_images_needs_the_choice_of_the_user() {
        assert!(choose(None, "own", &["bitnami/data", "etcd"]).is_err());
        assert!(Candidates::new(&["/own".into()], Some(Path::new("/given")), "n1").is_none());
    }
}
