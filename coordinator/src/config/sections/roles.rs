//! The section `[[roles]]` of the configuration file, for authorities whose certificates name no role.

use serde::{Deserialize, Serialize};
use unanimo_core::access::{AllowedMembers, Role, RoleKind};
use unanimo_core::{ClientId, ClusterId, ParticipantId};
use unanimo_transport::certificate::{Holder, RoleTable};

use crate::config::findings::Findings;

/// The role of the certificates that another authority issues to one holder.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct RoleEntry {
    uri: Option<String>,
    subject: Option<String>,
    role: Option<String>,
    name: Option<String>,
    may_use: Option<Vec<String>>,
}

/// The table of the valid entries. None if the cluster's name is missing or invalid.
pub(in crate::config) fn role_table(
    cluster: Option<&ClusterId>,
    entries: Vec<RoleEntry>,
    findings: &mut Findings,
) -> Option<RoleTable> {
    let mut table = cluster.cloned().map(RoleTable::new);
    for (entry, number) in entries.into_iter().zip(1..) {
        let key = format!("roles[{number}]");
        // A malformed value was reported and removed from the entry, so further errors would mislead.
        if findings.has_problem_with(&key) {
            continue;
        }
        let read = findings.check(&key, entry.read());
        if let (Some((holder, role)), Some(table)) = (read, &mut table) {
            findings.check(&key, table.insert(holder, role));
        }
    }
    table
}

impl RoleEntry {
    fn read(self) -> Result<(Holder, Role), String> {
        let holder = match (self.uri, self.subject) {
            (Some(uri), None) => Holder::Uri(uri),
            (None, Some(subject)) => Holder::Subject(subject),
            (None, None) | (Some(_), Some(_)) => return Err("give it either a uri or a subject".to_owned()),
        };
        let (Some(role), Some(name)) = (self.role, self.name) else {
            return Err("set a role and a name".to_owned());
        };
        let kinds = RoleKind::ALL.map(RoleKind::as_str).join(", ");
        let kind = RoleKind::parse(&role);
        let kind = kind.ok_or_else(|| format!("role {role:?} is not one of {kinds}"))?;
        let role = match (kind, self.may_use) {
            (kind, None) => Role::new(kind, &name).map_err(|error| error.to_string())?,
            (RoleKind::Client, Some(participants)) => {
                let participants = participants.iter().map(|name| ParticipantId::new(name));
                let participants = participants.collect::<Result<_, _>>();
                Role::Client {
                    name: ClientId::new(&name).map_err(|error| error.to_string())?,
                    may_use: AllowedMembers::Only(participants.map_err(|error| error.to_string())?),
                }
            }
            (kind, Some(_)) => return Err(format!("may_use is for clients, not for a {kind}")),
        };
        Ok((holder, role))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<RoleTable, String> {
        #[derive(Deserialize)]
        struct Section {
            roles: Vec<RoleEntry>,
        }
        let section: Section = toml::from_str(text).unwrap();
        let (cluster, mut findings) = (ClusterId::new("demo").unwrap(), Findings::default());
        let table = role_table(Some(&cluster), section.roles, &mut findings);
        match findings.into_texts().as_slice() {
            [] => Ok(table.unwrap()),
            problems => Err(problems.join("\n")),
        }
    }

    #[test]
    fn an_entry_needs_one_holder_and_a_valid_role() {
        let subject = "[[roles]]\nsubject = \"CN=billing,O=Shop\"\n";
        let uri = "[[roles]]\nuri = \"spiffe://corp/sa/a\"\n";
        for (text, reason) in [
            (
                format!("{subject}role = \"client\"\nname = \"billing\"\nmay_use = [\"a\"]"),
                None,
            ),
            (format!("{uri}role = \"node\"\nname = \"1\""), None),
            (
                format!("{uri}role = \"node\"\nname = \"1\"\n{subject}role = \"root\"\nname = \"a\""),
                Some("key roles[2]: role \"root\" is not one of node, participant, client, operator"),
            ),
            (
                format!("{uri}role = \"node\"\nname = \"one\""),
                Some("key roles[1]: a node id must be a positive integer"),
            ),
            (
                format!("{uri}role = \"client\"\nname = \"A\""),
                Some("client name \"A\""),
            ),
            (
                format!("{uri}role = \"client\"\nname = \"a\"\nmay_use = []"),
                Some("leave it out"),
            ),
            (
                format!("{uri}role = \"participant\"\nname = \"a\"\nmay_use = [\"a\"]"),
                Some("may_use is for clients, not for a participant"),
            ),
            (
                format!("{uri}subject = \"CN=a\"\nrole = \"node\"\nname = \"1\""),
                Some("either a uri or a subject"),
            ),
            (
                "[[roles]]\nrole = \"node\"\nname = \"1\"".to_owned(),
                Some("either a uri or a subject"),
            ),
            (format!("{uri}role = \"node\""), Some("a role and a name")),
            (
                "[[roles]]\nsubject = \"billing\"\nrole = \"node\"\nname = \"1\"".to_owned(),
                Some("\"billing\" is not a valid subject"),
            ),
        ] {
            match (read(&text), reason) {
                (Ok(_), None) => {}
                (Err(error), Some(reason)) if error.contains(reason) => {}
                (other, _) => panic!("{text}: {other:?}"),
            }
        }
    }
}
