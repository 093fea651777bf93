//! The directory that `quorate certs` manages.
//!
//! ```text
//! NAME/                  the files of one member or client
//! ca/1/, ca/2/           the CAs of both ports with their keys; a rotation has two such folders
//! ca/current             the number of the folder whose CAs sign
//! ca/issued/SERIAL.crt   every certificate that is not revoked
//! ca/revoked/SERIAL.crt  every revoked certificate
//! ```
//!
//! A certificate is recorded before it reaches its folder, so it can always be revoked.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;

use super::rotation::create_authorities;
use super::{Issued, Port, Subject, Usage, Validity, disk, new_key};
use crate::{Certificate, Error};

/// The name of the first client, and of the user that may do everything.
pub const ROOT: &str = "root";

const CA: &str = "ca";
const ISSUED: &str = "issued";
const REVOKED: &str = "revoked";
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The longest common name that RFC 5280 allows.
const NAME_BYTES_MAX: usize = 64;

/// The CAs of a cluster, and a folder for each member and client. Changes exclude each other, even
/// across processes. `rotation.rs` has the methods for the CAs.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
}

/// A certificate in a [`Directory`].
#[derive(Clone, Debug)]
pub struct Listing {
    /// The name of the member or client, or `ca`.
    pub name: String,
    /// The path of the certificate.
    pub file: PathBuf,
    /// The parsed certificate.
    pub certificate: Certificate,
    /// True if the certificate is revoked.
    pub is_revoked: bool,
}

/// A certificate in a folder, which this directory has issued and not revoked.
pub(super) struct Active {
    pub(super) usage: Usage,
    pub(super) listing: Listing,
}

/// A member or client that has a certificate for this usage in its folder.
struct Holder {
    name: String,
    usage: Usage,
}

impl Directory {
    /// Creates the CAs, the members with their hosts, and the client [`ROOT`]. The directory must
    /// be missing or empty.
    pub fn create(
        path: impl AsRef<Path>,
        members: &[(String, Vec<String>)],
        lifetime: Duration,
    ) -> Result<Self, Error> {
        // An invalid member must not leave a partial directory behind.
        check_members(members, lifetime)?;

        let directory = Self { path: path.as_ref().to_owned() };
        disk::create_folder(&directory.path)?;
        if !disk::list(&directory.path)?.is_empty() {
            let problem = "the directory is not empty; choose another one, or extend it with \
                `quorate certs add-member`";
            return Err(Error::file(&directory.path, problem));
        }

        // The CAs are in numbered folders, for their rotation. `current` names the one that signs.
        disk::create_filled(&directory.ca(), |ca| {
            disk::create_folder(&ca.join(ISSUED))?;
            disk::create_folder(&ca.join(REVOKED))?;
            create_authorities(&ca.join("1"))?;
            disk::write(&ca.join("current"), "1\n", disk::PUBLIC)
        })?;

        for (name, hosts) in members {
            directory.add_member(name, hosts, lifetime)?;
        }
        directory.add_client(ROOT, lifetime)?;
        Ok(directory)
    }

    /// Opens an existing directory.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let directory = Self { path: path.as_ref().to_owned() };
        if let Ok(false) = directory.ca().try_exists() {
            let problem = "the directory has no CA; check the path, or run `quorate certs create`";
            return Err(Error::file(&directory.path, problem));
        }

        // A damaged directory is reported now, and not in the middle of a change.
        directory.current()?;
        Ok(directory)
    }

    /// Returns the folder of a member or client.
    pub fn folder(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates a member's folder. The client port's certificate is also valid for loopback. If
    /// `hosts` is empty, so is that of the peer port.
    pub fn add_member(
        &self,
        name: &str,
        hosts: &[String],
        lifetime: Duration,
    ) -> Result<(), Error> {
        let mut server = Subject::server(name, hosts);
        server.hosts.extend(LOOPBACK.map(String::from));

        let peer = Subject::peer(name, if hosts.is_empty() { &server.hosts } else { hosts });
        self.add(name, &[server, peer], lifetime)
    }

    /// Creates the folder of a client that acts as the user `name`.
    pub fn add_client(&self, name: &str, lifetime: Duration) -> Result<(), Error> {
        self.add(name, &[Subject::client(name)], lifetime)
    }

    /// Renews the certificates of `names`, or all unrevoked ones if the list is empty. If the keys
    /// stay the same, each pair of files matches at every moment.
    pub fn renew(&self, names: &[String], lifetime: Duration, new_keys: bool) -> Result<(), Error> {
        let _lock = self.lock()?;
        let active = self.active()?;

        for name in names {
            if !active.iter().any(|certificate| certificate.listing.name == *name) {
                let problem = "the name is unknown or revoked; run `quorate certs show`";
                return Err(Error::file(&self.folder(name), problem));
            }
        }

        for certificate in &active {
            if names.is_empty() || names.contains(&certificate.listing.name) {
                self.reissue(certificate, lifetime, new_keys)?;
            }
        }
        Ok(())
    }

    /// Revokes every certificate that `name` has ever had, and updates the lists in all folders.
    pub fn revoke(&self, name: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        let has_name = |certificate: &Certificate| certificate.common_name() == Some(name);

        for certificate in self.records(ISSUED)?.into_iter().filter(has_name) {
            disk::rename(&self.record(ISSUED, &certificate), &self.record(REVOKED, &certificate))?;
        }

        // Earlier revocations also match, so that an interrupted one can be repeated.
        if !self.records(REVOKED)?.iter().any(has_name) {
            let problem = format!("no certificate has the name '{name}'; run `quorate certs show`");
            return Err(Error::file(&self.path, problem));
        }
        self.publish()
    }

    /// Returns the CAs, followed by the certificates in all folders.
    pub fn list(&self) -> Result<Vec<Listing>, Error> {
        let _lock = self.lock()?;
        let mut listings = Vec::new();

        for folder in self.authority_folders()? {
            for port in [Port::Client, Port::Peer] {
                listings.push(self.listing(CA, port.file(&folder, "ca.crt"))?);
            }
        }
        for Holder { name, usage } in self.holders()? {
            listings.push(self.listing(&name, usage.cert_file(&self.folder(&name)))?);
        }
        Ok(listings)
    }

    pub(super) fn ca(&self) -> PathBuf {
        self.path.join(CA)
    }

    pub(super) fn lock(&self) -> Result<File, Error> {
        disk::lock(&self.ca())
    }

    /// Returns the certificates in folders that this directory has issued and not revoked.
    pub(super) fn active(&self) -> Result<Vec<Active>, Error> {
        let mut active = Vec::new();
        for Holder { name, usage } in self.holders()? {
            let listing = self.listing(&name, usage.cert_file(&self.folder(&name)))?;
            if listing.is_revoked {
                continue;
            }

            // A renewal must not sign names that somebody has put into a folder.
            let recorded = Certificate::read(&self.record(ISSUED, &listing.certificate));
            let is_recorded = recorded.as_ref() == Ok(&listing.certificate);
            if !is_recorded || listing.certificate.common_name() != Some(&name) {
                let problem =
                    "the certificate was not issued for this folder; move the folder away";
                return Err(Error::file(&listing.file, problem));
            }

            active.push(Active { usage, listing });
        }
        Ok(active)
    }

    /// Replaces a certificate with one for the same names, from the current CA.
    pub(super) fn reissue(
        &self,
        active: &Active,
        lifetime: Duration,
        new_keys: bool,
    ) -> Result<(), Error> {
        let usage = active.usage;
        let old = &active.listing;
        let folder = self.folder(&old.name);

        let key = if new_keys {
            new_key()?
        } else {
            Issued::read(&usage.cert_file(&folder), &usage.key_file(&folder))?.key()?
        };

        let subject = Subject {
            common_name: old.name.clone(),
            hosts: old.certificate.hosts(),
            member_name: old.certificate.member_name().map(str::to_owned),
            usage,
        };
        self.issue(&folder, &subject, lifetime, &key)
    }

    /// Writes the trusted CAs and the revocation lists into all folders.
    pub(super) fn publish(&self) -> Result<(), Error> {
        let revoked = self.records(REVOKED)?;
        for Holder { name, usage } in self.holders()? {
            self.write_trust(&self.folder(&name), usage.port(), &revoked)?;
        }
        Ok(())
    }

    /// Creates a folder, or replaces the files in one whose certificates are revoked.
    fn add(&self, name: &str, subjects: &[Subject], lifetime: Duration) -> Result<(), Error> {
        check_name(name)?;
        let _lock = self.lock()?;
        let revoked = self.records(REVOKED)?;

        let fill = |folder: &Path| {
            for subject in subjects {
                self.issue(folder, subject, lifetime, &new_key()?)?;
                self.write_trust(folder, subject.usage.port(), &revoked)?;
            }
            Ok(())
        };

        let folder = self.folder(name);
        if !folder.exists() {
            return disk::create_filled(&folder, fill);
        }

        // A name can be used again only after a revocation. An unreadable certificate proves none.
        let has_revoked_certificate = subjects.iter().any(|subject| {
            let existing = self.listing(name, subject.usage.cert_file(&folder));
            existing.is_ok_and(|listing| listing.is_revoked)
        });
        if !has_revoked_certificate {
            let problem = "it exists; choose another name, or run `quorate certs renew`";
            return Err(Error::file(&folder, problem));
        }
        fill(&folder)
    }

    /// Signs a certificate with the current CA, and writes it into `folder` with its key.
    fn issue(
        &self,
        folder: &Path,
        subject: &Subject,
        lifetime: Duration,
        key: &KeyPair,
    ) -> Result<(), Error> {
        let authority = self.authority(subject.usage.port())?;
        let ca_expiry = authority.issued.certificate.not_after();
        if ca_expiry < SystemTime::now() {
            let problem = "the CA has expired; run `quorate certs rotate-ca`";
            return Err(Error::file(&self.ca(), problem));
        }

        // A certificate is useless after the expiry of its CA.
        let mut validity = Validity::from_now(lifetime);
        validity.not_after = validity.not_after.min(ca_expiry);
        let issued = authority.sign(subject, validity, key)?;

        // The record comes first, so that every certificate in a folder can be revoked.
        disk::write(&self.record(ISSUED, &issued.certificate), &issued.cert_pem, disk::PUBLIC)?;
        issued.write(&subject.usage.cert_file(folder), &subject.usage.key_file(folder))
    }

    fn holders(&self) -> Result<Vec<Holder>, Error> {
        let mut holders = Vec::new();
        for name in disk::list(&self.path)? {
            let folder = self.folder(&name);
            if !folder.is_dir() {
                continue;
            }

            for usage in Usage::ALL {
                // An unreadable folder is included, so that an error prevents a missed revocation.
                if usage.cert_file(&folder).try_exists().unwrap_or(true) {
                    holders.push(Holder { name: name.clone(), usage });
                }
            }
        }
        Ok(holders)
    }

    fn listing(&self, name: &str, file: PathBuf) -> Result<Listing, Error> {
        let certificate = Certificate::read(&file)?;
        let is_revoked = self.record(REVOKED, &certificate).exists();
        Ok(Listing { name: name.to_owned(), file, certificate, is_revoked })
    }

    /// Returns the path of a certificate's copy in the folder [`ISSUED`] or [`REVOKED`].
    fn record(&self, state: &str, certificate: &Certificate) -> PathBuf {
        self.ca().join(state).join(format!("{}.crt", certificate.serial()))
    }

    fn records(&self, state: &str) -> Result<Vec<Certificate>, Error> {
        let folder = self.ca().join(state);
        disk::list(&folder)?.iter().map(|name| Certificate::read(&folder.join(name))).collect()
    }
}

/// Checks that the members have distinct and valid names, and valid hosts.
fn check_members(members: &[(String, Vec<String>)], lifetime: Duration) -> Result<(), Error> {
    let mut names = BTreeSet::from([ROOT]);
    for (name, hosts) in members {
        check_name(name)?;
        Subject::peer(name, hosts).params(Validity::from_now(lifetime))?;

        let is_new = names.insert(name);
        if !is_new {
            return Err(Error::Invalid(format!("the name '{name}' is in use; choose another")));
        }
    }
    Ok(())
}

/// Checks that a name is safe as a folder, as a common name and in a URI.
fn check_name(name: &str) -> Result<(), Error> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.@:".contains(letter))
        && name.len() <= NAME_BYTES_MAX;

    if !is_valid || name.eq_ignore_ascii_case(CA) {
        return Err(Error::Invalid(format!(
            "the name '{name}' is invalid or reserved; use at most {NAME_BYTES_MAX} letters, \
             digits and '-_.@:', beginning with a letter or digit"
        )));
    }
    Ok(())
}
