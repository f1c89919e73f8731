//! The certificate authority of a cluster: its folder, and the X.509 fields of the certificates that it
//! signs.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType, date_time_ymd,
};
use unanimo_core::access::{Principal, Role, RoleKind};
use unanimo_core::{Address, ClusterId};
use unanimo_transport::certificate::Certificate;

use super::error::CertError;
use super::files::{Readers, exists, make_folder, rename, write};

/// The folder of the authority, a sibling of the certificates' folders.
pub(super) const AUTHORITY: &str = "authority";
/// File name of the authority's certificate, both in the authority's folder and in each role's folder.
pub(super) const AUTHORITY_CERTIFICATE: &str = "ca.crt";
const AUTHORITY_KEY: &str = "ca.key";
/// Temporary folder in which a new authority is written. It cannot collide with a role's folder, because role
/// names start with a letter or digit.
const UNFINISHED: &str = ".authority";

/// The common name of every authority. No other common name has a space, so no certificate has the subject of
/// its authority: OpenSSL would treat such a certificate as self-signed.
const COMMON_NAME: &str = "unanimo authority";
const DAY: Duration = Duration::from_secs(86_400);
/// Ten years.
const AUTHORITY_DAYS: u32 = 3650;
/// How far certificates are backdated, because clocks differ: by up to 14 hours if a clock is set to the time
/// of another zone.
const BACKDATING: Duration = DAY;

/// The key and the certificate that sign a cluster's certificates.
pub(super) struct Authority {
    cluster: ClusterId,
    issuer: Issuer<'static, KeyPair>,
    /// The authority's certificate in PEM.
    pem: String,
    /// The authority's expiry, which caps the validity of the certificates that it signs.
    expires: SystemTime,
}

/// A new certificate with its key.
pub(super) struct IssuedCertificate {
    pub(super) principal: Principal,
    /// PEM-encoded, as are the next two fields.
    pub(super) certificate: String,
    pub(super) key: String,
    pub(super) authority: String,
    /// The last day of validity, as year, month and day.
    pub(super) last_day: String,
}

impl Authority {
    /// Makes a new authority in a folder that has none.
    pub(super) fn create(parent: &Path, cluster: ClusterId) -> Result<Self, CertError> {
        let (unfinished, folder) = (parent.join(UNFINISHED), parent.join(AUTHORITY));
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = authority_params(&cluster);
        let expires = SystemTime::now() + DAY * AUTHORITY_DAYS;
        set_validity(&mut params, expires);
        let pem = params.self_signed(&key)?.pem();
        make_folder(parent, Readers::All)?;
        make_folder(&unfinished, Readers::Owner)?;
        let key_file = unfinished.join(AUTHORITY_KEY);
        write(&key_file, &key.serialize_pem(), Readers::Owner)?;
        write(&unfinished.join(AUTHORITY_CERTIFICATE), &pem, Readers::All)?;
        rename(&unfinished, &folder).map_err(|error| CertError::writing(&folder, error))?;
        Ok(Self {
            cluster,
            issuer: Issuer::new(params, key),
            pem,
            expires,
        })
    }

    /// Reads the authority in this folder.
    pub(super) fn open(folder: &Path) -> Result<Self, CertError> {
        let own = folder.join(AUTHORITY);
        if !exists(&own)? {
            let folder = folder.to_owned();
            return Err(CertError::NoAuthority { folder });
        }
        let (file, key_file) = (own.join(AUTHORITY_CERTIFICATE), own.join(AUTHORITY_KEY));
        let read = |file: &PathBuf| fs::read_to_string(file).map_err(|error| CertError::reading(file, error));
        let (pem, key) = (read(&file)?, read(&key_file)?);
        let bad = |file: &PathBuf, problem: String| CertError::BadAuthority {
            file: file.clone(),
            problem,
        };
        let certificate =
            Certificate::from_pem(pem.as_bytes()).map_err(|error| bad(&file, error.to_string()))?;
        let cluster = certificate
            .subject()
            .strip_prefix(&format!("CN={COMMON_NAME},O="));
        let cluster = cluster.and_then(|cluster| ClusterId::new(cluster).ok());
        let cluster = cluster.ok_or_else(|| {
            let remedy = "it was not created by `unanimo cert init`; use the tools of its authority, and see docs/operations/security.md";
            bad(&file, remedy.to_owned())
        })?;
        // Discards the parser's error, because it could quote the private key.
        let key = KeyPair::from_pem(&key).map_err(|_| {
            let problem = "it has no private key in PEM; restore it from a copy";
            bad(&key_file, problem.to_owned())
        })?;
        if key.subject_public_key_info() != certificate.public_key() {
            let problem = format!(
                "it is not the key of {}; restore both from the same backup",
                file.display()
            );
            return Err(bad(&key_file, problem));
        }
        if certificate.expires() <= SystemTime::now() {
            let problem = "it has expired; make a new authority in another --folder, and follow docs/operations/security.md";
            return Err(bad(&file, problem.to_owned()));
        }
        Ok(Self {
            issuer: Issuer::new(authority_params(&cluster), key),
            cluster,
            pem,
            expires: certificate.expires(),
        })
    }

    pub(super) fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// Makes a certificate that is valid for `days` days, or until the authority expires. `hosts` are DNS
    /// names and IP addresses.
    pub(super) fn issue(
        &self,
        role: Role,
        hosts: &[String],
        days: u16,
    ) -> Result<IssuedCertificate, CertError> {
        let principal = Principal::new(self.cluster.clone(), role)?;
        let mut params = leaf_params(&principal, hosts)?;
        set_validity(
            &mut params,
            self.expires.min(SystemTime::now() + DAY * u32::from(days)),
        );
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(IssuedCertificate {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
            authority: self.pem.clone(),
            last_day: params.not_after.date().to_string(),
            principal,
        })
    }
}

/// The parameters of an authority's certificate. `Authority::open` recreates them, so they depend only on the
/// name of the cluster.
fn authority_params(cluster: &ClusterId) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(cluster, COMMON_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn leaf_params(principal: &Principal, hosts: &[String]) -> Result<CertificateParams, CertError> {
    let (cluster, role) = (principal.cluster(), principal.role());
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = subject(cluster, &common_name(role));
    let uri = SanType::URI(principal.to_string().try_into()?);
    params.subject_alt_names.insert(0, uri);
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match role.kind() {
        RoleKind::Node | RoleKind::Participant => {
            vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ]
        }
        RoleKind::Client | RoleKind::Operator => vec![ExtendedKeyUsagePurpose::ClientAuth],
    };
    Ok(params)
}

/// The common name of a certificate, and the name of its folder. Except for nodes, it omits the kind of role,
/// because X.509 allows only 64 characters.
pub(super) fn common_name(role: &Role) -> String {
    match role {
        Role::Node(id) => format!("node-{id}"),
        Role::Participant(name) => name.to_string(),
        Role::Client { name, .. } => name.to_string(),
        Role::Operator(name) => name.to_string(),
    }
}

fn subject(cluster: &ClusterId, common_name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, cluster.as_str());
    subject.push(DnType::CommonName, common_name);
    subject
}

fn set_validity(params: &mut CertificateParams, expires: SystemTime) {
    let epoch = date_time_ymd(1970, 1, 1);
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = epoch + since_epoch(SystemTime::now() - BACKDATING);
    params.not_after = epoch + since_epoch(expires);
}

/// Stands for the node's id in `--host`.
const NODE: &str = "{node}";

/// The value of `--host`: a DNS name or an IP address, which may contain the node's id.
#[derive(Clone, Debug)]
pub(super) struct HostPattern(String);

impl HostPattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let host = text.trim().trim_start_matches('[').trim_end_matches(']');
        let pattern = Self(host.to_owned());
        let example = pattern.of_node(1);
        let address = match example.parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:1"),
            Err(_) => format!("{example}:1"),
        };
        match address.parse::<Address>() {
            Ok(address) if !address.is_unspecified() && !example.contains('/') => Ok(pattern),
            Ok(_) | Err(_) => Err(format!(
                "use the name or IP address at which callers reach the node, without a port, such as node-{NODE}.internal"
            )),
        }
    }

    pub(super) fn of_node(&self, node: u64) -> String {
        self.0.replace(NODE, &node.to_string())
    }
}

/// All hosts of a node's certificate: the given ones, loopback, and the name that all nodes of the cluster
/// share.
///
/// Unanimo's own processes check only the role, but browsers, curl and gRPC clients in other languages
/// compare the host that they dial.
pub(super) fn hosts_of_node(cluster: &ClusterId, given: Vec<String>) -> Vec<String> {
    let always = [
        "localhost".to_owned(),
        Ipv4Addr::LOCALHOST.to_string(),
        Ipv6Addr::LOCALHOST.to_string(),
        format!("node.{cluster}.unanimo"),
    ];
    let mut hosts = Vec::new();
    for host in given.into_iter().chain(always) {
        // A certificate has neither the interface of a link-local address nor the final dot of a name.
        let host = host.split('%').next().unwrap_or_default().trim_end_matches('.');
        let host = host
            .parse()
            .map_or_else(|_| host.to_ascii_lowercase(), |ip: IpAddr| ip.to_string());
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}
