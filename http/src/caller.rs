//! Identifies the sender of a request.

use std::sync::Arc;

use http::request::Parts;

/// Identifies callers. Each caller has its own keys, so two callers may choose the same key.
#[derive(Clone)]
pub struct Caller(Kind);

#[derive(Clone)]
enum Kind {
    Anonymous,
    Named(Arc<NameFunction>),
}

type NameFunction = dyn Fn(&Parts) -> Option<String> + Send + Sync;

impl Caller {
    /// Identifies callers by name. The name has to be authenticated, for example by an outer layer that adds
    /// it as an extension. A request without a name is refused.
    ///
    /// ```
    /// # use unanimo_http::Caller;
    /// #[derive(Clone)]
    /// struct Account(String);
    ///
    /// let caller = Caller::new(|request| Some(request.extensions.get::<Account>()?.0.clone()));
    /// ```
    pub fn new(name: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Kind::Named(Arc::new(name)))
    }

    /// All callers share one key space, so a caller that guesses the key and the content of another caller's
    /// request gets its response. Use this only with random keys, or if callers trust each other.
    pub fn anonymous() -> Self {
        Self(Kind::Anonymous)
    }

    /// The caller's name: empty if callers are anonymous, and `None` if a name is required but the request
    /// has none.
    pub(crate) fn name(&self, request: &Parts) -> Option<String> {
        match &self.0 {
            Kind::Anonymous => Some(String::new()),
            Kind::Named(name) => name(request).filter(|name| !name.is_empty()),
        }
    }
}
