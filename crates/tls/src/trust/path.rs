//! The validation of certificate paths (RFC 5280, section 6), with the rules of Go's `crypto/x509`.
//!
//! The verifier of rustls follows the rules of public CAs instead. It refuses usual certificates of
//! private CAs, and ignores limits that Go enforces, such as the key usage of an intermediate CA.
//!
//! This module must accept nothing that Go refuses. `chains.rs` in `testing/e2e` compares the two.

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::{CertificateError, Error};

use super::{Remote, algorithms, unsupported};
use crate::Certificate;

/// The number of possible issuers that the search may consider, as in Go.
const CANDIDATES_MAX: usize = 100;

/// The number of comparisons of names with name constraints, in all paths together. Their number is
/// quadratic in the size of a chain. Go had this limit before it began to sort the constraints.
const COMPARISONS_MAX: usize = 250_000;

/// Verifies that the first certificate of `chain` has a valid path to one of `roots`.
pub(super) fn verify(
    chain: &[Arc<Certificate>],
    roots: &[Certificate],
    remote: Remote,
    now: SystemTime,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    verify_link(leaf, remote, now)?;

    // A certificate in the CA file needs no issuer.
    if roots.iter().any(|root| root.der == leaf.der) {
        return Ok(());
    }

    let mut search = Search {
        intermediates,
        roots,
        remote,
        now,
        path: vec![Link::new(leaf)],
        candidates: 0,
        comparisons_left: COMPARISONS_MAX,
        reason: None,
    };
    if search.completes_path() {
        return Ok(());
    }
    Err(search.into_error())
}

/// A depth-first search for one valid path.
///
/// It extends a path by names alone, and verifies it only once it ends with a root. So an anonymous
/// caller cannot choose the keys with which signatures are checked.
///
/// It considers every issuer that Go considers, in Go's order. So it reaches [`CANDIDATES_MAX`] no
/// later than Go, and finds no path that Go misses.
struct Search<'a> {
    intermediates: &'a [Arc<Certificate>],
    roots: &'a [Certificate],
    remote: Remote,
    now: SystemTime,
    /// The other side's certificate, followed by its possible issuers.
    path: Vec<Link<'a>>,
    /// The number of possible issuers that were considered.
    candidates: usize,
    comparisons_left: usize,
    /// The first reason for refusing a path, other than an unknown issuer.
    reason: Option<Error>,
}

/// A certificate in a path.
struct Link<'a> {
    certificate: &'a Certificate,
    /// True if it has signed its predecessor. Many paths can share a link, but only one checks it.
    has_signed: OnceCell<bool>,
}

impl<'a> Link<'a> {
    fn new(certificate: &'a Certificate) -> Self {
        Self { certificate, has_signed: OnceCell::new() }
    }
}

impl<'a> Search<'a> {
    /// Returns whether further issuers can extend the current path to a valid one.
    fn completes_path(&mut self) -> bool {
        let last = self.path[self.path.len() - 1].certificate;

        for root in possible_issuers(last, self.roots.iter()) {
            if self.try_issuer(root, Self::accepts_path) {
                return true;
            }
        }
        for intermediate in possible_issuers(last, self.intermediates.iter().map(Arc::as_ref)) {
            if self.try_issuer(intermediate, Self::completes_path) {
                return true;
            }
        }
        false
    }

    /// Returns the result of `succeeds` for the current path with `issuer` at its end.
    fn try_issuer(&mut self, issuer: &'a Certificate, succeeds: fn(&mut Self) -> bool) -> bool {
        // The other side chooses the intermediates, and could make the search exponential.
        self.candidates += 1;
        if self.candidates > CANDIDATES_MAX || is_repeated(issuer, &self.path) {
            return false;
        }

        self.path.push(Link::new(issuer));
        let is_success = succeeds(self);
        self.path.pop();
        is_success
    }

    /// Returns whether the current path, which ends with a root, is valid.
    fn accepts_path(&mut self) -> bool {
        let Err(error) = self.verify_path() else { return true };

        let is_specific = error != CertificateError::UnknownIssuer.into();
        if is_specific && self.reason.is_none() {
            self.reason = Some(error);
        }
        false
    }

    /// Verifies the current path, which ends with a root.
    fn verify_path(&mut self) -> Result<(), Error> {
        verify_issuers(&self.path, self.remote, self.now)?;

        // These checks can be costly, so they follow the signatures.
        let path: Vec<_> = self.path.iter().map(|link| link.certificate).collect();
        verify_name_constraints(&path, &mut self.comparisons_left)?;
        verify_policies(&path)
    }

    /// Returns the error that helps the operator most, after all paths have failed.
    fn into_error(self) -> Error {
        if let Some(reason) = self.reason {
            reason
        } else if self.candidates > CANDIDATES_MAX {
            unsupported("has too many possible issuers; use a shorter chain")
        } else {
            CertificateError::UnknownIssuer.into()
        }
    }
}

/// Returns the certificates whose subject is the issuer of `issued`, the most likely one first.
fn possible_issuers<'a>(
    issued: &Certificate,
    pool: impl Iterator<Item = &'a Certificate>,
) -> Vec<&'a Certificate> {
    let mut issuers: Vec<_> = pool.filter(|other| other.subject_der == issued.issuer_der).collect();

    // As in Go, a key identifier is only a hint, and equally likely issuers keep their order.
    let wanted = &issued.extensions.authority_key_id;
    issuers.sort_by_key(|issuer| KeyIdMatch::of(&issuer.extensions.subject_key_id, wanted));
    issuers
}

/// The relation of two key identifiers, from the best match to the worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyIdMatch {
    Equal,
    OneMissing,
    Different,
}

impl KeyIdMatch {
    fn of(one: &[u8], other: &[u8]) -> Self {
        if one == other {
            Self::Equal
        } else if one.is_empty() || other.is_empty() {
            Self::OneMissing
        } else {
            Self::Different
        }
    }
}

/// Returns whether `path` already has this subject, key and alternative names, exactly as in Go.
fn is_repeated(issuer: &Certificate, path: &[Link<'_>]) -> bool {
    let own_names = &issuer.extensions.names_der;
    for Link { certificate: link, .. } in path {
        if link.subject_der != issuer.subject_der || link.key != issuer.key {
            continue;
        }

        // Go ends its search if only one of the two has alternative names.
        let names = &link.extensions.names_der;
        if names.is_empty() != own_names.is_empty() {
            return false;
        }
        if names == own_names {
            return true;
        }
    }
    false
}

/// Verifies the issuers in a path, which begins with the leaf. The checks run from the root
/// downwards, so that a forged path costs only one signature.
fn verify_issuers(path: &[Link<'_>], remote: Remote, now: SystemTime) -> Result<(), Error> {
    for index in (1..path.len()).rev() {
        let issuer = path[index].certificate;
        let issued = path[index - 1].certificate;
        let is_root = index == path.len() - 1;
        verify_algorithms(issuer, issued)?;

        // An unusable root is treated as missing, so that the error points to the CA file.
        let is_unusable_root = is_root && verify_link(issuer, remote, now).is_err();
        let is_authority = can_issue(issuer, is_root) && !is_unusable_root;
        let check_signature = || issued.signature.is_by(&issuer.key, algorithms().all);
        if !is_authority || !path[index].has_signed.get_or_init(check_signature) {
            return Err(CertificateError::UnknownIssuer.into());
        }

        // The signature proves that this is the real issuer, so its defect is worth reporting.
        verify_link(issuer, remote, now)?;

        let intermediates_below = index - 1;
        if issuer.extensions.path_length.is_some_and(|length| intermediates_below > length) {
            return Err(refused_ca(issuer, "allows fewer intermediate CAs; use a shorter chain"));
        }
    }
    Ok(())
}

/// Verifies that neither the issuer nor its signature is weak or unsupported.
fn verify_algorithms(issuer: &Certificate, issued: &Certificate) -> Result<(), Error> {
    if let Some(defect) = issuer.defect() {
        return Err(refused_ca(issuer, &defect));
    }
    if let Some(defect) = issued.signature.defect(algorithms().all) {
        return Err(unsupported(&format!("is refused, because '{}' {defect}", issued.subject)));
    }
    Ok(())
}

/// Returns whether a certificate may sign others.
fn can_issue(issuer: &Certificate, is_root: bool) -> bool {
    // Older versions have no extensions. They can sign only if the CA file contains them.
    let is_ca = issuer.extensions.is_ca || (is_root && !issuer.has_version_3);
    is_ca && !issuer.extensions.forbids_issuing
}

fn refused_ca(issuer: &Certificate, defect: &str) -> Error {
    unsupported(&format!("depends on the CA '{}', which {defect}", issuer.subject))
}

/// Verifies that each CA allows the alternative names of all certificates below it. Subtracts
/// its work from `comparisons_left`, and fails if that does not suffice.
fn verify_name_constraints(
    path: &[&Certificate],
    comparisons_left: &mut usize,
) -> Result<(), Error> {
    for (index, issuer) in path.iter().enumerate() {
        let Some(constraints) = &issuer.extensions.constraints else { continue };

        let mut names = path[..index].iter().flat_map(|link| &link.extensions.names);
        let comparisons = constraints.comparisons(names.clone());
        if comparisons > *comparisons_left {
            return Err(unsupported(&format!(
                "needs too many comparisons with the constraints of the CA '{}'; use fewer names \
                 or constraints",
                issuer.subject
            )));
        }
        *comparisons_left -= comparisons;

        if !names.all(|name| constraints.allow(name)) {
            return Err(unsupported(&format!(
                "has a name that the constraints of the CA '{}' forbid; remove that name",
                issuer.subject
            )));
        }
    }
    Ok(())
}

/// Verifies that all certificates below the root share a policy, if one of them requires that.
/// This rule is stricter than the policy tree of RFC 5280, which also follows mappings.
fn verify_policies(path: &[&Certificate]) -> Result<(), Error> {
    let issued = &path[..path.len() - 1];
    if !issued.iter().any(|link| link.extensions.requires_policy) {
        return Ok(());
    }

    let has_mappings = issued.iter().any(|link| link.extensions.maps_policies);
    let is_common =
        |policy: &Vec<u8>| issued.iter().all(|link| link.extensions.policies.contains(policy));
    if has_mappings || !path[0].extensions.policies.iter().any(is_common) {
        return Err(unsupported(
            "needs an explicit policy; list one policy in the whole chain, without mappings",
        ));
    }
    Ok(())
}

/// Verifies the properties that depend on no other certificate.
fn verify_link(certificate: &Certificate, remote: Remote, now: SystemTime) -> Result<(), Error> {
    if let Some(defect) = certificate.defect() {
        Err(unsupported(&defect))
    } else if now < certificate.not_before {
        Err(CertificateError::NotValidYet.into())
    } else if certificate.not_after() < now {
        Err(CertificateError::Expired.into())
    } else if certificate.extensions.forbidden_roles.contains(&remote) {
        Err(CertificateError::InvalidPurpose.into())
    } else {
        Ok(())
    }
}
