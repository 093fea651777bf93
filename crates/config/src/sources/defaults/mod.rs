//! The defaults of an image, which give way to a setting from any other source.
//!
//! One variable holds them as flags. A variable for each setting would contradict the user's
//! `ETCD_…` variable, and would override the user's file.

mod directory;
pub(crate) mod localhost;

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use self::directory::{Candidates, Choice, etcd_home_of};
use super::{CommandLine, Configuration, Environment};
use crate::origin::{DEFAULTS_VARIABLE, Origin};
use crate::sources::setting::Setting;
use crate::{Problem, Settings};

const CLIENT_URLS: &str = "listen-client-urls";
const PEER_URLS: &str = "listen-peer-urls-default";

/// The variable with which the users of Bitnami's image accept a store without authentication.
const ALLOW_NONE_VARIABLE: &str = "ALLOW_NONE_AUTHENTICATION";

/// The values of that variable that mean yes, in any case.
const YES: [&str; 3] = ["yes", "true", "1"];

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

        let directories: Vec<PathBuf> = settings
            .extract_if(.., |setting| setting.name == "data-dir")
            .map(|setting| setting.value.into())
            .collect();
        self.choose_directory(&directories);

        let answer = environment.get(&OsString::from(ALLOW_NONE_VARIABLE));
        self.flags.settings.allows_no_authentication =
            answer.is_some_and(|answer| YES.iter().any(|yes| answer.eq_ignore_ascii_case(yes)));

        // etcd listens only on localhost. A member that replaces it must not open further ports.
        settings.retain(|setting| !self.given.contains(&setting.name));
        if self.flags.settings.has_etcd_defaults {
            settings.retain(|setting| setting.name != CLIENT_URLS && setting.name != PEER_URLS);
        }

        let has_client_urls = settings.iter().any(|setting| setting.name == CLIENT_URLS);
        if has_client_urls && localhost::applies(&self.flags.settings) {
            settings.retain(|setting| setting.name != CLIENT_URLS);
            self.flags.settings.stays_on_localhost = true;
            self.warnings.push(localhost::WARNING.to_owned());
        }

        for setting in &mut settings {
            if uses_tls(&setting.name, &self.flags.settings) {
                let urls = setting.value.to_string_lossy().replace("http://", "https://");
                setting.value = urls.into();
            }
        }
        self.apply(&settings);
    }

    /// Selects the data directory, because images keep their data at different paths.
    fn choose_directory(&mut self, defaults: &[PathBuf]) {
        let Settings { data_dir, name, .. } = &self.flags.settings;
        let name = name.as_deref().unwrap_or(Settings::NAME_DEFAULT);
        let Some(candidates) = Candidates::new(defaults, data_dir.as_deref(), name) else { return };

        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let Some(Choice { directory, warning }) = self.problems.check(candidates.choose(&mounts))
        else {
            return;
        };

        // An import needs the log that etcd has found relative to its own working directory.
        if let Some(wal_dir) = &mut self.flags.settings.etcd_wal_dir
            && let Some(home) = etcd_home_of(&directory, defaults)
        {
            *wal_dir = home.join(&wal_dir);
        }

        self.warnings.extend(warning);
        if !self.given.contains("data-dir") {
            self.origins.record("data-dir", &Origin::Defaults);
        }
        self.flags.settings.data_dir = Some(directory);
    }
}

/// Returns whether the user's certificates turn TLS on for the default URLs of a setting.
fn uses_tls(setting: &str, settings: &Settings) -> bool {
    let has_folder = settings.certs.is_some();
    let has_certificate = settings.cert_file.is_some() || settings.auto_tls == Some(true);

    // Templates set the certificate whatever the URLs are, and clients follow the advertised one.
    let mut advertised = settings.advertise_client_urls.iter().flat_map(|list| list.split(','));
    let advertises_clear_text = advertised.any(|url| url.trim().starts_with("http://"));

    match setting {
        CLIENT_URLS => has_folder || (has_certificate && !advertises_clear_text),
        PEER_URLS => has_folder,
        _ => false,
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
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
}
