//! The paths and methods, and the gRPC call that each stands for.

use http::Method;
use unanimo_core::{TransactionId, access};

use super::Problem;
use crate::metrics;

/// The placeholder for a transaction's id in a path.
const ID: &str = "{id}";

/// An operation of the OpenAPI file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Submit,
    LookUpKey,
    Begin,
    LookUpId,
    Commit,
    Abort,
    Description,
}

impl Route {
    /// A literal path precedes a pattern that matches it, too.
    const ALL: [Self; 7] = [
        Self::Submit,
        Self::LookUpKey,
        Self::Begin,
        Self::LookUpId,
        Self::Commit,
        Self::Abort,
        Self::Description,
    ];

    fn method_and_pattern(self) -> (&'static str, &'static str) {
        match self {
            Self::Submit => ("POST", "/v1/transactions"),
            Self::LookUpKey => ("GET", "/v1/transactions"),
            Self::Begin => ("POST", "/v1/transactions/begin"),
            Self::LookUpId => ("GET", "/v1/transactions/{id}"),
            Self::Commit => ("POST", "/v1/transactions/{id}/commit"),
            Self::Abort => ("POST", "/v1/transactions/{id}/abort"),
            Self::Description => ("GET", "/v1/openapi.yaml"),
        }
    }

    pub(super) fn find(method: &Method, path: &str) -> Result<Self, Problem> {
        let all = Self::ALL.map(Self::method_and_pattern);
        let Some(&(_, pattern)) = all.iter().find(|(_, pattern)| matches(pattern, path)) else {
            let routes = all.map(|(method, pattern)| format!("{method} {pattern}"));
            return Err(Problem::unknown_path(&routes.join(", ")));
        };
        let is_asked = |route: &Self| route.method_and_pattern() == (method.as_str(), pattern);
        Self::ALL.into_iter().find(is_asked).ok_or_else(|| {
            let here = all.iter().filter(|route| route.1 == pattern);
            Problem::unknown_method(here.map(|route| route.0).collect::<Vec<_>>().join(", "))
        })
    }

    /// The id in a path of this route.
    pub(super) fn id_in(self, path: &str) -> Result<TransactionId, Problem> {
        let mut segments = self.method_and_pattern().1.split('/').zip(path.split('/'));
        let id = segments.find(|(pattern, _)| *pattern == ID).unwrap_or_default().1;
        id.parse().map_err(Problem::malformed)
    }

    /// The entry of the access policy.
    pub(super) fn permission(self) -> access::Call {
        match self {
            Self::Submit => access::Call::Submit,
            Self::LookUpKey | Self::LookUpId => access::Call::GetOutcome,
            Self::Begin => access::Call::Begin,
            Self::Commit => access::Call::Commit,
            Self::Abort => access::Call::Abort,
            Self::Description => access::Call::Reflection,
        }
    }

    /// The label of its refusals in the metrics.
    pub(super) fn metric(self) -> Option<metrics::Call> {
        match self {
            Self::Submit => Some(metrics::Call::Submit),
            Self::LookUpKey | Self::LookUpId => Some(metrics::Call::GetOutcome),
            Self::Begin => Some(metrics::Call::Begin),
            Self::Commit => Some(metrics::Call::Commit),
            Self::Abort => Some(metrics::Call::Abort),
            Self::Description => None,
        }
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let is_next = |expected| {
        segments
            .next()
            .is_some_and(|segment| segment == expected || expected == ID)
    };
    pattern.split('/').all(is_next) && segments.next().is_none()
}
