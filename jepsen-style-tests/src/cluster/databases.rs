//! The database servers of a cluster's participants.

use std::io;

use super::database::unusable;
use super::{Cluster, ClusterError, Database, DatabaseError, Member};

impl Cluster {
    /// The participants with a database server.
    pub fn with_databases(&self) -> Vec<Member> {
        self.databases.keys().copied().collect()
    }

    /// The database server of a participant, if it has one.
    pub fn database(&self, member: Member) -> Option<&Database> {
        self.databases.get(&member)
    }

    /// Runs `act` on a participant's database server, inside that participant's network. Blocks, and needs a
    /// multi-threaded runtime.
    pub fn at_database<T: Send>(
        &mut self,
        member: Member,
        act: impl FnOnce(&mut Database) -> Result<T, DatabaseError> + Send,
    ) -> Result<T, ClusterError> {
        let Self {
            topology, databases, ..
        } = self;
        let Some(database) = databases.get_mut(&member) else {
            let source = io::Error::other("the participant has no database");
            return Err(unusable(member, source));
        };
        let acted = tokio::task::block_in_place(|| topology.at(member, || Ok(act(database))));
        let acted = acted.map_err(|source| unusable(member, source))?;
        acted.map_err(|source| ClusterError::Database { member, source })
    }

    /// Creates a new database user for the next start of a participant. Returns the name of the previous
    /// user, which still exists.
    pub fn rotate_user(&mut self, member: Member) -> Result<String, ClusterError> {
        let earlier = self.at_database(member, |database| {
            let earlier = database.user();
            database.add_user()?;
            Ok(earlier)
        })?;
        self.set_program(member, false)?;
        Ok(earlier)
    }
}
