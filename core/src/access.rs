//! Access control: the [`Role`] of a caller, and the policy that defines which role may make which [`Call`],
//! and with which names.
//!
//! A certificate contains one [`Principal`]: a URI that names a role in a cluster. This module has only the
//! rules: `unanimo-transport` reads the certificates, and the services enforce the policy.

mod call;
mod policy;
mod principal;
mod role;
mod serial;

pub use call::Call;
pub use policy::{Access, Forbidden, Server, WrongServer};
pub use principal::{Principal, PrincipalError};
pub use role::{AllowedMembers, Role, RoleError, RoleKind};
pub use serial::{SerialError, SerialNumber};
