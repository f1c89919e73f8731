//! Access control: the [`Role`] of a caller, and the policy that says which role may make which [`Call`], and for whom.
//!
//! A certificate names one [`Principal`], a role in a cluster, as a URI. `unanimo-proto` reads certificates, and the services refuse calls.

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
