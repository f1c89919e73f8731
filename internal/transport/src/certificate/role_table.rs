//! Maps certificates to roles. Also supports external authorities, whose certificates name no role.

use std::collections::BTreeMap;
use std::str::FromStr as _;

use sha2::{Digest as _, Sha256};
use thiserror::Error;
use unanimo_core::ClusterId;
use unanimo_core::access::{Principal, PrincipalError, Role};
use x509_cert::name::Name;

use super::{Certificate, HolderNames};

/// Maps certificates to roles in one cluster: by an entry of this table, or else by the URI of the
/// certificate.
///
/// The authority that `unanimo cert init` makes writes a URI for each [`Principal`] and needs no entries.
/// Entries are for other authorities, whose certificates have other names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleTable {
    cluster: ClusterId,
    entries: BTreeMap<Holder, Principal>,
}

/// The name by which an entry matches a certificate. The whole name must be equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Holder {
    /// The only URI among the certificate's subject alternative names.
    Uri(String),
    /// The certificate's subject, such as `CN=billing,O=Shop`.
    Subject(String),
}

/// Why an entry of the role table is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadEntry {
    /// The subject is malformed.
    #[error(
        "{0:?} is not a valid subject; write it as `openssl x509 -noout -subject -nameopt RFC2253` does: CN=billing,O=Shop. Write a rare \
         attribute as OID=#HEX, as the refusal of a certificate without a role shows it"
    )]
    BadSubject(String),
    /// The role is malformed.
    #[error(transparent)]
    BadRole(#[from] PrincipalError),
    /// The table has an entry for the same certificates.
    #[error("{0:?} is listed twice")]
    Twice(String),
}

/// A certificate without a role in this cluster.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the certificate of {subject:?} has no role in the cluster {cluster}: {problem}")]
pub struct NoRole {
    subject: String,
    cluster: ClusterId,
    problem: Box<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum Problem {
    #[error("it has no URI, and the configuration lists no role for its subject")]
    NoUri,
    #[error("it has {0} URIs, and only one may name a role")]
    SeveralUris(usize),
    #[error("the configuration lists no role for it, and {0}")]
    OtherUri(PrincipalError),
    #[error("it is for the cluster {0}")]
    OtherCluster(ClusterId),
}

impl RoleTable {
    /// A table without entries.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            entries: BTreeMap::new(),
        }
    }

    /// A table of names, each with its role, such as `("CN=billing,O=Shop", "client/billing")`. A name that
    /// begins with `scheme://` is a URI; any other name is a subject.
    ///
    /// # Errors
    ///
    /// The errors of [`insert`](Self::insert).
    pub(crate) fn of_names<'a>(
        cluster: ClusterId,
        names: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, BadEntry> {
        let mut table = Self::new(cluster);
        for (name, role) in names {
            let holder = match name.split_once("://") {
                Some((scheme, _)) if !scheme.contains('=') => Holder::Uri(name.to_owned()),
                _ => Holder::Subject(name.to_owned()),
            };
            let principal: Principal = format!("spiffe://{}/{role}", table.cluster).parse()?;
            table.insert(holder, principal.role().clone())?;
        }
        Ok(table)
    }

    /// Assigns a role to the certificates with this name.
    ///
    /// # Errors
    ///
    /// The subject or the role is malformed, or the table has an entry for this name.
    pub fn insert(&mut self, holder: Holder, role: Role) -> Result<(), BadEntry> {
        let principal = Principal::new(self.cluster.clone(), role)?;
        let holder = match holder {
            Holder::Subject(subject) => Holder::Subject(normalize_subject(&subject)?),
            uri @ Holder::Uri(_) => uri,
        };
        if self.entries.contains_key(&holder) {
            let (Holder::Uri(name) | Holder::Subject(name)) = holder;
            return Err(BadEntry::Twice(name));
        }
        self.entries.insert(holder, principal);
        Ok(())
    }

    /// The role of a certificate.
    ///
    /// # Errors
    ///
    /// The certificate has no role in this cluster.
    pub fn principal(&self, certificate: &Certificate) -> Result<Principal, NoRole> {
        self.find(certificate).map_err(|problem| NoRole {
            subject: certificate.subject().to_owned(),
            cluster: self.cluster.clone(),
            problem: Box::new(problem),
        })
    }

    /// The role that an entry gives to the certificates with these names, if the table has such an entry.
    pub fn entry(&self, holder: &HolderNames) -> Option<&Principal> {
        let uri = (!holder.uri.is_empty()).then(|| Holder::Uri(holder.uri.clone()));
        let by_uri = uri.and_then(|uri| self.entries.get(&uri));
        by_uri.or_else(|| self.entries.get(&Holder::Subject(holder.subject.clone())))
    }

    /// A hash of the entries, by which nodes compare their tables. It does not depend on their order or
    /// spelling in a file.
    pub fn fingerprint(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        for (holder, principal) in &self.entries {
            let (kind, name) = match holder {
                Holder::Uri(uri) => ("uri", uri),
                Holder::Subject(subject) => ("subject", subject),
            };
            for part in [kind, name, &principal.to_string()] {
                hash.update(Sha256::digest(part));
            }
        }
        hash.finalize().into()
    }

    fn find(&self, certificate: &Certificate) -> Result<Principal, Problem> {
        if let Some(principal) = self.entry(&certificate.holder()) {
            return Ok(principal.clone());
        }
        let principal: Principal = match certificate.uris() {
            [] => return Err(Problem::NoUri),
            [uri] => uri.parse().map_err(Problem::OtherUri)?,
            several => return Err(Problem::SeveralUris(several.len())),
        };
        if *principal.cluster() != self.cluster {
            return Err(Problem::OtherCluster(principal.cluster().clone()));
        }
        Ok(principal)
    }
}

/// The subject as [`Certificate::subject`] spells it.
fn normalize_subject(subject: &str) -> Result<String, BadEntry> {
    let name = Name::from_str(subject).ok().filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| BadEntry::BadSubject(subject.to_owned()))?;
    Ok(name.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
    use unanimo_core::access::RoleKind;

    use super::*;

    /// A self-signed certificate, which suffices because the role table checks no signatures.
    fn certificate(subject: &[(DnType, &str)], uris: &[&str]) -> Certificate {
        let mut params = CertificateParams::new(["node.demo.unanimo".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), *value);
        }
        for uri in uris {
            params
                .subject_alt_names
                .push(SanType::URI((*uri).try_into().unwrap()));
        }
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let read = Certificate::from_der(certificate.der()).unwrap();
        assert_eq!(
            Certificate::from_pem(certificate.pem().as_bytes()),
            Ok(read.clone())
        );
        read
    }

    fn table() -> RoleTable {
        RoleTable::new(ClusterId::new("demo").unwrap())
    }

    fn role(kind: RoleKind, name: &str) -> Role {
        Role::new(kind, name).unwrap()
    }

    #[test]
    fn the_uri_of_a_certificate_names_its_role() {
        let subject = [(DnType::CommonName, "x")];
        for uri in [
            "spiffe://demo/node/1",
            "spiffe://demo/client/billing/may-use/bank-north",
        ] {
            let found = table().principal(&certificate(&subject, &[uri])).unwrap();
            assert_eq!(found.to_string(), uri);
        }
        for (uris, reason) in [
            (&[][..], "it has no URI"),
            (&["spiffe://demo/node/1", "spiffe://demo/node/2"], "it has 2 URIs"),
            (&["spiffe://demo/node/1", "spiffe://demo/node/1"], "it has 2 URIs"),
            (&["spiffe://shop/node/1"], "it is for the cluster shop"),
            (
                &["spiffe://corp.example/ns/shop/sa/billing"],
                "there is no such role",
            ),
        ] {
            let refused = table()
                .principal(&certificate(&subject, uris))
                .unwrap_err()
                .to_string();
            assert!(
                refused.contains(reason) && refused.contains("\"CN=x\""),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_similar_subject_uri_or_cluster_gives_no_role() {
        let entries = [
            ("CN=bank1", "client/bank"),
            ("spiffe://corp/bank1", "client/bank"),
        ];
        let table = RoleTable::of_names(ClusterId::new("bank1").unwrap(), entries).unwrap();
        for name in ["bank1", "bank", "bank2", "bank10", "bank1-admin", "my-bank1"] {
            let other = [(DnType::CommonName, "other")];
            let certificates = [
                certificate(&[(DnType::CommonName, name)], &[]),
                certificate(&other, &[&format!("spiffe://corp/{name}")]),
                certificate(&other, &[&format!("spiffe://{name}/node/1")]),
            ];
            let has_role = certificates.map(|certificate| table.principal(&certificate).is_ok());
            assert_eq!(has_role, [name == "bank1"; 3], "{name}");
        }
    }

    #[test]
    fn an_entry_gives_a_role_to_exactly_one_name() {
        let billing = [
            (DnType::OrganizationName, "Shop, Inc"),
            (DnType::CommonName, "billing"),
        ];
        let workload = "spiffe://corp.example/ns/shop/sa/billing";
        let mut table = table();
        let subject = Holder::Subject("CN=billing,O=Shop\\, Inc".to_owned());
        table
            .insert(subject.clone(), role(RoleKind::Client, "billing"))
            .unwrap();
        let uri = Holder::Uri(workload.to_owned());
        table.insert(uri, role(RoleKind::Participant, "stock")).unwrap();
        let of = |subject: &[(DnType, &str)], uris: &[&str]| {
            let found = table.principal(&certificate(subject, uris));
            found.map(|principal| principal.role().to_string()).ok()
        };
        let found = |role: &str| Some(role.to_owned());
        assert_eq!(of(&billing, &[]), found("client/billing"));
        assert_eq!(
            of(&billing, &["spiffe://a/b", "spiffe://c/d"]),
            found("client/billing")
        );
        assert_eq!(of(&billing[1..], &[workload]), found("participant/stock"));
        // Part of a name does not match, and with two URIs a certificate matches no URI.
        assert_eq!(of(&billing[1..], &[]), None);
        assert_eq!(of(&[(DnType::CommonName, "billing,O=Shop\\, Inc")], &[]), None);
        assert_eq!(of(&[], &[&format!("{workload}/x")]), None);
        assert_eq!(of(&[], &[workload, "spiffe://a/b"]), None);
        // Certificates of the cluster's own authority need no entry.
        assert_eq!(of(&[], &["spiffe://demo/node/1"]), found("node/1"));
        let again = table.clone().insert(subject, role(RoleKind::Node, "1"));
        assert!(matches!(again, Err(BadEntry::Twice(_))), "{again:?}");
    }

    #[test]
    fn of_names_parses_and_validates_entries() {
        let cluster = || ClusterId::new("demo").unwrap();
        let names = [
            ("CN=billing,O=Shop", "client/billing/may-use/stock"),
            ("spiffe://corp/a", "node/1"),
        ];
        let mut expected = table();
        let billing: Principal = "spiffe://demo/client/billing/may-use/stock".parse().unwrap();
        let subject = Holder::Subject("CN=billing,O=Shop".to_owned());
        expected.insert(subject, billing.role().clone()).unwrap();
        let uri = Holder::Uri("spiffe://corp/a".to_owned());
        expected.insert(uri, role(RoleKind::Node, "1")).unwrap();
        assert_eq!(RoleTable::of_names(cluster(), names), Ok(expected));
        for (name, role, reason) in [
            ("billing", "node/1", "\"billing\" is not a valid subject"),
            ("CN=billing", "billing", "no such role"),
            ("CN=billing", "node/one", "a positive integer"),
        ] {
            let refused = RoleTable::of_names(cluster(), [(name, role)]).unwrap_err();
            assert!(refused.to_string().contains(reason), "{refused}");
        }
    }

    #[test]
    fn malformed_subjects_and_certificates_are_refused() {
        for subject in ["", "billing", "/O=Shop/CN=billing", "XY=billing", "CN = billing"] {
            let subject = Holder::Subject(subject.to_owned());
            let refused = table().insert(subject.clone(), role(RoleKind::Node, "1"));
            assert!(
                matches!(refused, Err(BadEntry::BadSubject(_))),
                "{subject:?}: {refused:?}"
            );
        }
        for no_certificate in [
            &b""[..],
            b"-----BEGIN CERTIFICATE-----\n",
            &[0x30, 0x03, 0x02, 0x01, 0x00],
        ] {
            assert!(Certificate::from_der(no_certificate).is_err());
            assert!(Certificate::from_pem(no_certificate).is_err());
        }
    }

    #[test]
    fn the_first_certificate_is_read_after_a_byte_order_mark() {
        let [leaf, intermediate] = [(); 2].map(|()| {
            CertificateParams::default()
                .self_signed(&KeyPair::generate().unwrap())
                .unwrap()
        });
        let chain = format!("\u{feff}{}{}", leaf.pem(), intermediate.pem());
        assert_eq!(
            Certificate::from_pem(chain.as_bytes()),
            Certificate::from_der(leaf.der())
        );
    }
}
