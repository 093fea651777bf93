//! The protection of a client address that an image has chosen.
//!
//! **Invariant:** a default never opens a new store to the network. An address that the user has
//! given is the user's choice, and is not checked here.

use quorate_net::is_tls_url;

use super::listen::is_loopback;
use crate::{Problem, Settings};

const SETTING: &str = "listen-client-urls";

/// The default client URLs of an image, and the facts that decide whether they may be served.
pub(super) struct DefaultAddress<'a> {
    pub(super) urls: &'a [String],
    /// True if the `https` URLs admit only clients with a certificate.
    pub(super) requires_certificates: bool,
    /// True if a member has already served the data. A restore or an import has not.
    pub(super) has_served: bool,
}

impl DefaultAddress<'_> {
    /// Fails if the address would be less protected than the user expects.
    pub(super) fn check(&self, settings: &Settings) -> Result<(), Problem> {
        let Some(url) = self.urls.iter().find(|url| !is_loopback(url)) else { return Ok(()) };
        if self.requires_certificates && self.urls.iter().all(|url| is_tls_url(url)) {
            return Ok(());
        }

        if demands_certificates(settings) {
            let cause = format!(
                "client certificates are demanded, but cannot be checked at the default address \
                 {url}"
            );
            let remedy = format!(
                "set --cert-file, --key-file and --trusted-ca-file, and advertise only https \
                 URLs; or choose the address yourself with --{SETTING}"
            );
            return Err(Problem::general(cause, remedy));
        }

        // A member that has served keeps its address, so that no upgrade stops a cluster.
        if settings.has_root_password() || settings.allows_no_authentication || self.has_served {
            return Ok(());
        }

        Err(Problem::general(
            format!("anyone who reaches the default address {url} could read and change all data"),
            "set a password in QUORATE_ROOT_PASSWORD, or require client certificates with \
             QUORATE_CERTS, or allow that with ALLOW_NONE_AUTHENTICATION=yes \
             (docs/operating/install.md#containers)",
        ))
    }
}

impl Settings {
    /// Returns whether root's first password is given, in either form.
    pub(crate) fn has_root_password(&self) -> bool {
        self.root_password.is_some() || self.root_password_file.is_some()
    }
}

fn demands_certificates(settings: &Settings) -> bool {
    let lists = [&settings.client_cert_allowed_cn, &settings.client_cert_allowed_hostname];
    let restricts_names = lists.into_iter().flatten().any(|list| !list.is_empty());
    settings.client_cert_auth == Some(true) || restricts_names
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use quorate_backup::data_dir::files;

    use crate::sources::tests::run;

    const CERTIFICATE: &str = "--cert-file=c --key-file=k";
    const MUTUAL: &str = "--cert-file=c --key-file=k --trusted-ca-file=ca --client-cert-auth";
    const IN_CLEAR: &str = "--advertise-client-urls=http://n1:2379";
    const PASSWORD: &str = "QUORATE_ROOT_PASSWORD=secret";
    const ALLOWED: &str = "ALLOW_NONE_AUTHENTICATION=yes";

    /// Returns the client URL of a member in an image, or the reason why it does not start.
    fn outcome(variables: &str, line: &str, has_data: bool) -> String {
        let directory = tempfile::tempdir().unwrap();
        if has_data {
            fs::create_dir_all(files(directory.path())).unwrap();
            fs::write(files(directory.path()).join("identity"), "a member").unwrap();
        }

        outcome_in(directory.path(), variables, line)
    }

    fn outcome_in(directory: &Path, variables: &str, line: &str) -> String {
        let image = "QUORATE_DEFAULTS=--listen-client-urls=http://0.0.0.0:2379";
        let data = format!("--data-dir={}", directory.display());
        let plan = match run(&format!("{image} {variables} quorate {line} {data}")).unwrap().plan()
        {
            Ok(plan) => plan,
            Err(problems) => return problems.to_string(),
        };

        // The load records the choice. It fails for the certificates, which do not exist.
        let urls = plan.client_urls.concat();
        plan.load().ok();
        urls
    }

    #[test]
    fn restored_data_is_not_opened_by_default() {
        for marker in ["db/restored", "db.new/restored"] {
            let directory = tempfile::tempdir().unwrap();
            let marker = directory.path().join("member/snap").join(marker);
            fs::create_dir_all(marker.parent().unwrap()).unwrap();
            fs::write(marker.with_file_name("identity"), "a member").unwrap();
            fs::write(&marker, "a restore").unwrap();

            let refusal = outcome_in(directory.path(), "", "serve");
            assert!(refusal.contains("could read and change all data"), "{refusal}");
            assert_eq!(outcome_in(directory.path(), PASSWORD, "serve"), "http://0.0.0.0:2379");
        }
    }

    #[test]
    fn the_data_of_etcd_stays_on_localhost_until_a_setting_decides_who_may_connect() {
        let directory = tempfile::tempdir().unwrap();
        let database = files(directory.path());
        fs::create_dir_all(database.parent().unwrap()).unwrap();
        fs::write(&database, "etcd's database").unwrap();
        let outcome = |variables| outcome_in(directory.path(), variables, "serve");

        assert_eq!(outcome(""), "http://localhost:2379");

        fs::remove_file(&database).unwrap();
        fs::create_dir(&database).unwrap();
        fs::write(database.join("identity"), "an imported member").unwrap();

        assert_eq!(outcome(""), "http://localhost:2379");
        assert_eq!(outcome(PASSWORD), "http://0.0.0.0:2379");
        assert_eq!(outcome(ALLOWED), "http://0.0.0.0:2379");
    }

    #[test]
    fn the_default_address_of_an_image_is_protected_or_refused() {
        let open = "could read and change all data";
        let unchecked = "cannot be checked";
        let clear = "http://0.0.0.0:2379";
        let tls = "https://0.0.0.0:2379";

        for (variables, flags, when_empty, with_data) in [
            ("", String::new(), open, clear),
            ("ALLOW_NONE_AUTHENTICATION=no", String::new(), open, clear),
            (ALLOWED, String::new(), clear, clear),
            (PASSWORD, String::new(), clear, clear),
            ("ETCD_ROOT_PASSWORD=secret", String::new(), clear, clear),
            ("", "--root-password-file=p".to_owned(), clear, clear),
            ("", format!("--listen-client-urls={clear}"), clear, clear),
            ("", "--certs=folder".to_owned(), tls, tls),
            ("", MUTUAL.to_owned(), tls, tls),
            ("", format!("{CERTIFICATE} --trusted-ca-file=ca"), tls, tls),
            ("", CERTIFICATE.to_owned(), open, tls),
            ("", "--auto-tls".to_owned(), open, tls),
            (PASSWORD, CERTIFICATE.to_owned(), tls, tls),
            (PASSWORD, format!("{CERTIFICATE} {IN_CLEAR}"), clear, clear),
            ("", format!("{CERTIFICATE} --trusted-ca-file=ca {IN_CLEAR}"), open, clear),
            (PASSWORD, format!("{MUTUAL} {IN_CLEAR}"), unchecked, unchecked),
            (ALLOWED, "--client-cert-auth --trusted-ca-file=ca".to_owned(), unchecked, unchecked),
            (ALLOWED, "--client-cert-auth --auto-tls".to_owned(), unchecked, unchecked),
            (ALLOWED, format!("{CERTIFICATE} --client-cert-allowed-cn=a"), unchecked, unchecked),
        ] {
            for (has_data, expected) in [(false, when_empty), (true, with_data)] {
                let found = outcome(variables, &format!("serve {flags}"), has_data);
                let is_refusal = !expected.starts_with("http");
                let matches = found == expected || (is_refusal && found.contains(expected));
                assert!(matches, "{variables} {flags}, data: {has_data}: {found}");
            }
        }

        assert_eq!(outcome("", "etcd", false), "http://localhost:2379");
    }
}
