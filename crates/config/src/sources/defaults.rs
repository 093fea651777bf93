//! The defaults of an image, which give way to a setting from any other source.
//!
//! One variable holds them as flags. A variable for each setting would contradict the user's
//! `ETCD_…` variable, and would override the user's file.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_backup::data_dir::is_empty;

use super::{CommandLine, Configuration, Environment};
use crate::Problem;
use crate::origin::{DEFAULTS_VARIABLE, Origin};
use crate::sources::setting::Setting;

/// The default URLs for clients and peers. They follow `--certs`, as the built-in ones do.
const LISTENERS: [&str; 2] = ["listen-client-urls", "listen-peer-urls-default"];

impl Configuration {
    /// Returns whether a setting has its value from the defaults of an image.
    #[must_use]
    pub fn is_default(&self, name: &str) -> bool {
        self.origins.is_default(name)
    }

    /// Applies the defaults for the settings that no other source has.
    pub(super) fn add_defaults(&mut self, environment: &Environment) {
        let Some(text) = environment.get(&OsString::from(DEFAULTS_VARIABLE)) else { return };
        let Some(mut settings) = self.problems.check(parse(&text.to_string_lossy())) else {
            return;
        };
        settings.retain(|setting| !self.given.contains(&setting.name));

        // etcd listens only on localhost. A member that replaces it must not open further ports.
        if self.flags.settings.has_etcd_defaults {
            settings.retain(|setting| !LISTENERS.contains(&setting.name.as_str()));
        }

        if self.flags.settings.certs.is_some() {
            for setting in &mut settings {
                if LISTENERS.contains(&setting.name.as_str()) {
                    let urls = setting.value.to_string_lossy().replace("http://", "https://");
                    setting.value = urls.into();
                }
            }
        }

        // Images keep their data at different paths, so the defaults may name several.
        let directories: Vec<PathBuf> = settings
            .extract_if(.., |setting| setting.name == "data-dir")
            .map(|setting| setting.value.into())
            .collect();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        if let Some(chosen) = self.problems.check(choose(&directories, &mounts)).flatten() {
            settings.push(Setting::new("data-dir", chosen, Origin::Defaults));
        }

        self.apply(&settings);
    }
}

/// Parses flags that are separated by white space.
fn parse(text: &str) -> Result<Vec<Setting>, Problem> {
    let words: Vec<OsString> = text.split_whitespace().map(OsString::from).collect();
    let CommandLine { subcommand, mut settings, others, incomplete, .. } =
        CommandLine::read(&words);

    if subcommand.is_some() || !others.is_empty() || incomplete.is_some() {
        let cause = format!("{DEFAULTS_VARIABLE} is invalid");
        return Err(Problem::general(cause, "use flags of 'quorate serve', as in --name=n1"));
    }

    for setting in &mut settings {
        setting.origin = Origin::Defaults;
    }
    Ok(settings)
}

/// Returns the directory that has data, or else the first one on a volume, or else the last one.
/// `mounts` is the text of `/proc/self/mountinfo`.
fn choose<'a>(directories: &'a [PathBuf], mounts: &str) -> Result<Option<&'a PathBuf>, Problem> {
    let mut used = directories.iter().filter(|directory| !is_empty(directory));
    let first_used = used.next();

    if let Some(first) = first_used
        && let Some(second) = used.next()
    {
        let cause = format!("both {} and {} have data", first.display(), second.display());
        return Err(Problem::new("data-dir", cause, "select one with --data-dir"));
    }

    let on_volume = directories.iter().find(|directory| is_on_volume(directory, mounts));
    Ok(first_used.or(on_volume).or(directories.last()))
}

/// Returns whether a path is in another mount than the root.
fn is_on_volume(path: &Path, mounts: &str) -> bool {
    let mut mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    mount_points.any(|mount_point| mount_point != "/" && path.starts_with(mount_point))
}

#[cfg(test)]
mod tests {
    use quorate_backup::data_dir::files;

    use super::*;
    use crate::Settings;
    use crate::sources::tests::with_settings;

    const IMAGE: &str = "--data-dir=/image/data --listen-client-urls=http://0.0.0.0:2379";

    fn read(variables: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<Settings, String> {
        let variables = [(DEFAULTS_VARIABLE, IMAGE)].into_iter().chain(variables.iter().copied());
        let environment = variables.map(|(name, value)| (name.into(), value.into())).collect();
        let flags = flags.iter().map(|(name, value)| (*name, OsString::from(*value))).collect();

        let configuration = Configuration::of_flags(flags, &environment).unwrap();
        let settings = configuration.problems.into_result(configuration.flags.settings);
        settings.map_err(|problems| problems.to_string())
    }

    #[test]
    fn a_default_gives_way_to_each_source() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let file_name = file.to_str().unwrap();
        let data_dir = |settings: Result<Settings, String>| settings.unwrap().data_dir.unwrap();

        assert_eq!(data_dir(read(&[], &[])), Path::new("/image/data"));
        assert_eq!(data_dir(read(&[], &[("data-dir", "own")])), Path::new("own"));
        for variable in ["ETCD_DATA_DIR", "QUORATE_DATA_DIR"] {
            assert_eq!(data_dir(read(&[(variable, "own")], &[])), Path::new("own"));
        }

        let cluster = with_settings("data-dir = 'own'");
        for (flag, text) in [("config", cluster.as_str()), ("config-file", "data-dir: own")] {
            fs::write(&file, text).unwrap();
            assert_eq!(data_dir(read(&[], &[("name", "n1"), (flag, file_name)])), Path::new("own"));
        }
    }

    #[test]
    fn certificates_leave_no_default_url_in_clear_text() {
        let settings = read(&[], &[("certs", "folder")]).unwrap();
        assert_eq!(settings.listen_client_urls.as_deref(), Some("https://0.0.0.0:2379"));
    }

    #[test]
    fn unknown_defaults_are_rejected() {
        for text in ["name=a", "--nmae=a", "--name"] {
            let error = read(&[(DEFAULTS_VARIABLE, text)], &[]).unwrap_err();
            assert!(error.starts_with("QUORATE_DEFAULTS is invalid"), "{text}: {error}");
        }
    }

    #[test]
    fn data_decides_before_a_volume() {
        let root = tempfile::tempdir().unwrap();
        let directories = ["first/data", "second/data"].map(|name| root.path().join(name));
        let [first, second] = &directories;
        let only_root = "1 0 0:1 / / rw - overlay overlay rw\n";
        let volume =
            format!("{only_root}2 1 8:1 /v {}/first rw - ext4 sda rw", root.path().display());

        assert_eq!(choose(&directories, only_root).unwrap(), Some(second));
        assert_eq!(choose(&directories, &volume).unwrap(), Some(first));

        let store_data = |directory: &Path| {
            fs::create_dir_all(files(directory).parent().unwrap()).unwrap();
            fs::write(files(directory), "etcd's database").unwrap();
        };
        store_data(second);
        assert_eq!(choose(&directories, &volume).unwrap(), Some(second));
        store_data(first);
        assert!(choose(&directories, &volume).is_err());
    }
}
