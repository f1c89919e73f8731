//! SPIFFE IDs, by which certificates name a role in a cluster.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::{AllowedMembers, Role, RoleError, RoleKind};
use crate::{ClientId, ClusterId, IdError, Members, ParticipantId};

const SCHEME: &str = "spiffe://";
/// Separates the name of a client from the participants that it may use.
const MAY_USE: &str = "may-use";
/// The longest SPIFFE ID, in bytes.
const MAX_BYTES: usize = 2048;
/// Maximum length of the URI that an error quotes.
const SHOWN_CHARACTERS: usize = 300;

/// A role in a cluster, written as a SPIFFE ID: `spiffe://demo/node/1`,
/// `spiffe://demo/participant/bank-north`, `spiffe://demo/operator/alice`, `spiffe://demo/client/billing`.
///
/// The URI of a restricted client also lists the participants that it may use:
/// `spiffe://demo/client/billing/may-use/bank-north`. The list is part of this URI because SPIFFE allows only
/// one URI in a certificate. In this form every tool shows the restriction, every certificate authority can
/// issue it, and a version that does not know the syntax refuses the certificate instead of ignoring the
/// restriction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Principal {
    cluster: ClusterId,
    role: Role,
}

/// An invalid URI, or a role that cannot be written as a URI.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{uri:?} names no role: {problem}; use spiffe://CLUSTER/node/1, spiffe://CLUSTER/participant/NAME, \
     spiffe://CLUSTER/client/NAME or spiffe://CLUSTER/operator/NAME"
)]
pub struct PrincipalError {
    /// The given text, shortened.
    uri: String,
    problem: PrincipalProblem,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
enum PrincipalProblem {
    #[error("it does not begin with {SCHEME}")]
    Scheme,
    #[error("it has {0} bytes, but a SPIFFE ID may have at most {MAX_BYTES}, so name fewer participants")]
    TooLong(usize),
    #[error("no participants follow {MAY_USE}; leave it out to allow all")]
    NoParticipants,
    #[error("there is no such role")]
    BadPath,
    #[error("{0}")]
    BadName(#[from] IdError),
    #[error("{0}")]
    BadRole(#[from] RoleError),
}

impl Principal {
    /// This role in this cluster.
    ///
    /// # Errors
    ///
    /// The URI is too long, because the client lists many participants; or the role is invalid: node 0, or a
    /// client with an empty list.
    pub fn new(cluster: ClusterId, role: Role) -> Result<Self, PrincipalError> {
        let principal = Self { cluster, role };
        let uri = principal.to_string();
        let checked = match &principal.role {
            _ if uri.len() > MAX_BYTES => Err(PrincipalProblem::TooLong(uri.len())),
            Role::Node(0) => Err(RoleError::BadNode.into()),
            Role::Client {
                may_use: AllowedMembers::Only(participants),
                ..
            } if participants.is_empty() => Err(PrincipalProblem::NoParticipants),
            _ => Ok(()),
        };
        checked.map_err(|problem| PrincipalError::new(&uri, problem))?;
        Ok(principal)
    }

    /// The cluster in which the role is valid.
    pub fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// The role of the certificate's holder.
    pub fn role(&self) -> &Role {
        &self.role
    }
}

impl PrincipalError {
    fn new(uri: &str, problem: PrincipalProblem) -> Self {
        let uri = uri.chars().take(SHOWN_CHARACTERS).collect();
        Self { uri, problem }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.cluster, self.role)?;
        if let Role::Client {
            may_use: AllowedMembers::Only(participants),
            ..
        } = &self.role
        {
            write!(f, "/{MAY_USE}")?;
            for participant in participants {
                write!(f, "/{participant}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Principal {
    type Err = PrincipalError;

    fn from_str(uri: &str) -> Result<Self, PrincipalError> {
        let (cluster, role) = parse(uri).map_err(|problem| PrincipalError::new(uri, problem))?;
        Self::new(cluster, role)
    }
}

fn parse(uri: &str) -> Result<(ClusterId, Role), PrincipalProblem> {
    if uri.len() > MAX_BYTES {
        return Err(PrincipalProblem::TooLong(uri.len()));
    }
    let rest = uri.strip_prefix(SCHEME).ok_or(PrincipalProblem::Scheme)?;
    let (cluster, path) = rest.split_once('/').ok_or(PrincipalProblem::BadPath)?;
    let cluster = ClusterId::new(cluster)?;
    let (kind, name) = path.split_once('/').ok_or(PrincipalProblem::BadPath)?;
    let role = match RoleKind::parse(kind).ok_or(PrincipalProblem::BadPath)? {
        RoleKind::Client => parse_client(name)?,
        kind => Role::new(kind, name)?,
    };
    Ok((cluster, role))
}

fn parse_client(text: &str) -> Result<Role, PrincipalProblem> {
    let Some((name, limit)) = text.split_once('/') else {
        return Ok(Role::new(RoleKind::Client, text)?);
    };
    let participants = match limit.split_once('/') {
        Some((MAY_USE, participants)) => participants,
        None if limit == MAY_USE => return Err(PrincipalProblem::NoParticipants),
        _ => return Err(PrincipalProblem::BadPath),
    };
    let participants = participants.split('/').map(ParticipantId::new);
    Ok(Role::Client {
        name: ClientId::new(name)?,
        may_use: AllowedMembers::Only(participants.collect::<Result<Members, IdError>>()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_role_has_one_uri() {
        let longest = "x".repeat(64);
        for uri in [
            "spiffe://demo/node/1",
            "spiffe://demo/node/18446744073709551615",
            "spiffe://demo/participant/bank-north",
            "spiffe://my_shop.eu-1/client/billing",
            "spiffe://demo/client/billing/may-use/bank-north",
            "spiffe://demo/client/billing/may-use/bank-north/bank-south",
            "spiffe://demo/client/may-use/may-use/may-use",
            "spiffe://demo/operator/alice",
            &format!("spiffe://{longest}/participant/{longest}"),
        ] {
            let principal: Principal = uri.parse().unwrap();
            assert_eq!(principal.to_string(), uri);
            let rebuilt = Principal::new(principal.cluster().clone(), principal.role().clone());
            assert_eq!(rebuilt, Ok(principal));
        }
        let unsorted: Principal = "spiffe://demo/client/a/may-use/c/b/c".parse().unwrap();
        assert_eq!(unsorted.to_string(), "spiffe://demo/client/a/may-use/b/c");
        assert_eq!(unsorted.role().to_string(), "client/a");
    }

    #[test]
    fn other_uris_are_refused_with_the_reason_and_an_example() {
        for (uri, reason) in [
            ("", "does not begin with spiffe://"),
            ("https://demo/node/1", "does not begin with spiffe://"),
            ("SPIFFE://demo/node/1", "does not begin with spiffe://"),
            ("spiffe://demo", "no such role"),
            ("spiffe://demo/", "no such role"),
            ("spiffe://demo/node", "no such role"),
            ("spiffe://demo/root/1", "no such role"),
            ("spiffe://demo/Node/1", "no such role"),
            ("spiffe://demo//node/1", "no such role"),
            ("spiffe://Demo/node/1", "cluster name \"Demo\""),
            ("spiffe://demo:7101/node/1", "cluster name \"demo:7101\""),
            ("spiffe:///node/1", "cluster name \"\""),
            ("spiffe://demo/node/0", "positive integer"),
            ("spiffe://demo/node/+1", "positive integer"),
            ("spiffe://demo/node/01", "positive integer"),
            ("spiffe://demo/node/one", "positive integer"),
            ("spiffe://demo/node/1/", "positive integer"),
            ("spiffe://demo/participant/", "participant name \"\""),
            ("spiffe://demo/participant/a/b", "participant name \"a/b\""),
            ("spiffe://demo/participant/a%2Fb", "participant name \"a%2Fb\""),
            ("spiffe://demo/operator/Alice", "operator name \"Alice\""),
            ("spiffe://demo/client/a/may-use", "no participants follow"),
            ("spiffe://demo/client/a/may-use/", "participant name \"\""),
            ("spiffe://demo/client/a/may-use/b/", "participant name \"\""),
            ("spiffe://demo/client/a/may-not-use/b", "no such role"),
            ("spiffe://demo/client/a?may-use=b", "client name \"<not shown"),
        ] {
            let error = uri.parse::<Principal>().unwrap_err().to_string();
            assert!(error.contains(reason) && error.contains(uri), "{uri}: {error}");
            assert!(error.contains("use spiffe://CLUSTER/node/1"), "{error}");
        }
        let long = format!("spiffe://demo/client/a/may-use/{}", "b/".repeat(100_000));
        let error = long.parse::<Principal>().unwrap_err().to_string();
        assert!(error.contains("at most 2048") && error.len() < 1000, "{error}");
    }

    #[test]
    fn a_role_that_no_uri_can_name_is_refused() {
        let cluster = ClusterId::new("demo").unwrap();
        let client = |participants: Members| Role::Client {
            name: ClientId::new("billing").unwrap(),
            may_use: AllowedMembers::Only(participants),
        };
        let many = (0..64).map(|number| ParticipantId::new(&format!("{number:064}")).unwrap());
        for (role, reason) in [
            (Role::Node(0), "positive integer"),
            (client(Members::new()), "leave it out to allow all"),
            (client(many.collect()), "name fewer participants"),
        ] {
            let error = Principal::new(cluster.clone(), role).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
