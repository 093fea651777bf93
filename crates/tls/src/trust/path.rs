//! The validation of certificate paths (RFC 5280, section 6), with the rules of Go's `crypto/x509`.
//!
//! The verifier of rustls follows the rules of public CAs instead. It refuses usual certificates of
//! private CAs, and ignores limits that Go enforces, such as the key usage of an intermediate CA.
//!
//! This module must accept nothing that Go refuses. `chains.rs` in `testing/e2e` compares the two.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::{CertificateError, Error};

use super::{Remote, algorithms, unsupported};
use crate::Certificate;

/// The number of possible issuers that the search may consider, as in Go.
const CANDIDATES_MAX: usize = 100;

/// A list that begins with the other side's certificate, and ends with a trusted one.
type Path<'a> = Vec<&'a Certificate>;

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

    // If all paths fail, a specific reason helps the operator more than an unknown issuer.
    let mut error = CertificateError::UnknownIssuer.into();
    for path in paths(leaf, intermediates, roots)? {
        match verify_path(&path, remote, now) {
            Ok(()) => return Ok(()),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
            Err(specific) => error = specific,
        }
    }
    Err(error)
}

/// Returns all paths from `leaf` to a root, in which each issuer is the subject of the next
/// certificate. Checks no signatures. Fails above [`CANDIDATES_MAX`] possible issuers.
fn paths<'a>(
    leaf: &'a Certificate,
    intermediates: &'a [Arc<Certificate>],
    roots: &'a [Certificate],
) -> Result<Vec<Path<'a>>, Error> {
    let mut incomplete = vec![vec![leaf]];
    let mut complete = Vec::new();
    let mut candidates = 0;

    while let Some(path) = incomplete.pop() {
        let issuer_name = &path[path.len() - 1].issuer_der;
        let has_name = |issuer: &&Certificate| issuer.subject_der == *issuer_name;

        for root in roots.iter().filter(has_name) {
            candidates += 1;
            complete.extend(extended(&path, root));
        }
        for intermediate in intermediates.iter().map(Arc::as_ref).filter(has_name) {
            candidates += 1;
            incomplete.extend(extended(&path, intermediate));
        }

        // The other side chooses the intermediates, and could make the search exponential.
        if candidates > CANDIDATES_MAX {
            return Err(unsupported("has too many possible issuers; use a shorter chain"));
        }
    }

    Ok(complete)
}

/// Returns `path` with `issuer` at its end, unless that would form a loop.
fn extended<'a>(path: &[&'a Certificate], issuer: &'a Certificate) -> Option<Path<'a>> {
    if is_repeated(issuer, path) { None } else { Some([path, &[issuer]].concat()) }
}

/// Returns whether `path` already has this subject, key and alternative names, exactly as in Go.
/// So the search considers every issuer that Go considers, and reaches the limit no later.
fn is_repeated(issuer: &Certificate, path: &[&Certificate]) -> bool {
    let own_names = &issuer.extensions.names_der;
    for link in path {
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

/// Verifies a path, which begins with the leaf. The checks run from the root downwards, so that a
/// forged path costs only one signature.
fn verify_path(path: &[&Certificate], remote: Remote, now: SystemTime) -> Result<(), Error> {
    for index in (1..path.len()).rev() {
        let issuer = path[index];
        let issued = path[index - 1];
        let is_root = index == path.len() - 1;
        verify_algorithms(issuer, issued)?;

        // An unusable root is treated as missing, so that the error points to the CA file.
        let is_unusable_root = is_root && verify_link(issuer, remote, now).is_err();
        let is_authority = can_issue(issuer, is_root) && !is_unusable_root;
        if !is_authority || !issued.signature.is_by(&issuer.key, algorithms().all) {
            return Err(CertificateError::UnknownIssuer.into());
        }

        // The signature proves that this is the real issuer, so its defect is worth reporting.
        verify_link(issuer, remote, now)?;

        let intermediates_below = index - 1;
        if issuer.extensions.path_length.is_some_and(|length| intermediates_below > length) {
            return Err(refused_ca(issuer, "allows fewer intermediate CAs; use a shorter chain"));
        }
    }

    // These checks can be costly, so they follow the signatures.
    verify_name_constraints(path)?;
    verify_policies(path)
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

/// Verifies that each CA allows the alternative names of all certificates below it.
fn verify_name_constraints(path: &[&Certificate]) -> Result<(), Error> {
    for (index, issuer) in path.iter().enumerate() {
        let Some(constraints) = &issuer.extensions.constraints else { continue };

        let mut names = path[..index].iter().flat_map(|link| &link.extensions.names);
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
    let is_common = |policy| issued.iter().all(|link| link.extensions.policies.contains(policy));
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
