//! The search for a valid path, and the limits on its work.

use std::sync::Arc;
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    NameConstraints,
};

use crate::{Certificate, Remote};

/// A subject with its own key.
struct Party {
    params: CertificateParams,
    key: KeyPair,
}

impl Party {
    fn leaf(hosts: Vec<String>) -> Self {
        let mut params = CertificateParams::new(hosts).unwrap();
        params.use_authority_key_identifier_extension = true;
        Self { params, key: KeyPair::generate().unwrap() }
    }

    fn ca(name: &str) -> Self {
        let mut party = Self::leaf(Vec::new());
        party.params.distinguished_name.push(DnType::CommonName, name);
        party.params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        party
    }

    /// Excludes the domain `b` this many times.
    fn excluding(mut self, times: usize) -> Self {
        let excluded_subtrees = vec![GeneralSubtree::DnsName("b".to_owned()); times];
        let constraints = NameConstraints { permitted_subtrees: Vec::new(), excluded_subtrees };
        self.params.name_constraints = Some(constraints);
        self
    }

    fn signed_by(&self, issuer: &Self) -> Certificate {
        let issuer = Issuer::from_params(&issuer.params, &issuer.key);
        Certificate::parse(self.params.signed_by(&self.key, &issuer).unwrap().der()).unwrap()
    }

    fn self_signed(&self) -> Certificate {
        self.signed_by(self)
    }
}

fn verify(chain: &[Certificate], roots: &[Certificate]) -> Result<(), String> {
    let chain: Vec<_> = chain.iter().cloned().map(Arc::new).collect();
    Remote::Client.verify(&chain, roots, SystemTime::now()).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused(chain: &[Certificate], roots: &[Certificate], reason: &str) {
    let error = verify(chain, roots).unwrap_err();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn a_client_may_append_several_cas_of_one_name() {
    let roots = [(); 4].map(|()| Party::ca("root"));
    let middles = [(); 4].map(|()| Party::ca("middle"));
    let ca_file = roots.each_ref().map(Party::self_signed);
    let mut bundle = ca_file.to_vec();
    bundle.extend(middles.iter().zip(&roots).map(|(middle, root)| middle.signed_by(root)));

    for issuer in roots.iter().chain(&middles) {
        let mut chain = vec![Party::leaf(Vec::new()).signed_by(issuer)];
        chain.extend_from_slice(&bundle);
        assert_eq!(verify(&chain, &ca_file), Ok(()));
    }
}

#[test]
fn a_tangle_without_a_valid_path_ends_the_search() {
    let mut chain = vec![Party::leaf(Vec::new()).signed_by(&Party::ca("root"))];
    chain.extend((0..20).map(|_| Party::ca("root").self_signed()));
    assert_refused(&chain, &[Party::ca("root").self_signed()], "too many possible issuers");
}

#[test]
fn a_refused_path_does_not_hide_a_valid_one() {
    let root = Party::ca("root");
    let middle = Party::ca("middle");
    let roots = [root.self_signed()];
    let leaf = Party::leaf(vec!["b".to_owned()]).signed_by(&middle);
    let unconstrained = middle.signed_by(&root);

    let mut chain = vec![leaf, middle.excluding(1).signed_by(&root)];
    assert_refused(&chain, &roots, "forbid");

    chain.push(unconstrained);
    assert_eq!(verify(&chain, &roots), Ok(()));
}

#[test]
fn all_paths_share_one_limit_on_comparisons() {
    let root = Party::ca("root");
    let roots = [root.self_signed()];
    let mut middle = Party::ca("middle").excluding(300);
    let strict = middle.signed_by(&root);

    // Each path needs more than a third of the limit, and only the last one allows the name `b`.
    let mut hosts = vec!["a".to_owned(); 299];
    hosts.push("b".to_owned());
    let leaf = Party::leaf(hosts).signed_by(&middle);
    let constraints = middle.params.name_constraints.as_mut().unwrap();
    constraints.excluded_subtrees.fill(GeneralSubtree::DnsName("c".to_owned()));
    let lenient = middle.signed_by(&root);

    let mut chain = vec![leaf, strict.clone(), lenient];
    assert_eq!(verify(&chain, &roots), Ok(()));

    chain.insert(1, strict);
    assert_refused(&chain, &roots, "forbid");
}

#[test]
fn many_or_long_names_exceed_the_limit_on_comparisons() {
    let root = Party::ca("root").excluding(1000);
    let roots = [root.self_signed()];
    let chain_with = |hosts| [Party::leaf(hosts).signed_by(&root)];

    assert_eq!(verify(&chain_with(vec!["a".to_owned(); 200]), &roots), Ok(()));
    for hosts in [vec!["a".to_owned(); 300], vec!["a".repeat(20_000)]] {
        assert_refused(&chain_with(hosts), &roots, "too many comparisons");
    }
}
