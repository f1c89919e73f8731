//! The page that shows a cluster in a browser: one document with its styles and its script, and the data that
//! it asks for.
//!
//! The page has the same access control as the operator commands. Every [node](NodePage) serves it to
//! operators beside its gRPC services, and checks the certificate of the browser. With [`unanimo
//! page`](LocalPage) the browser needs none: the command queries the nodes with its own certificate, and
//! serves the page on loopback at an address that others cannot guess. The metrics port does not authenticate
//! callers, so it does not serve the page.

mod decision_history;
mod feed;
mod local_page;
mod node_page;
mod section;

use std::sync::Arc;

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Bytes;
use unanimo_transport::Connector;

use feed::{AuditSource, Feed};
pub use local_page::{LocalPage, PageError};
pub(crate) use node_page::NodePage;

const DOCUMENT: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");
/// Placeholder for the Content-Security-Policy nonce, which allows only the document's own script and styles.
const NONCE: &str = "NONCE";

const TEXT: &str = "text/plain; charset=utf-8";

/// The page of one cluster.
struct Page {
    feed: Feed,
}

impl Page {
    /// The page of the cluster that these nodes belong to.
    fn new(connector: Arc<dyn Connector>, nodes: Vec<String>, audit: AuditSource) -> Arc<Self> {
        let feed = Feed::new(connector, nodes, audit);
        Arc::new(Self { feed })
    }

    /// The answer to a request for this part of the page.
    async fn respond(&self, part: &str, query: Option<&str>) -> Response<Full<Bytes>> {
        let data = match part {
            "" => return document(),
            "data" => self.feed.read().await,
            "find" => match serde_urlencoded::from_str::<Search>(query.unwrap_or_default()) {
                Ok(Search { text }) => self.feed.search(&text).await,
                Err(_) => return response(StatusCode::BAD_REQUEST, TEXT, "give an id or a key as ?text="),
            },
            _ => return not_found("no such path; open the page itself"),
        };
        match data {
            Ok(data) => response(StatusCode::OK, "application/json", data),
            Err(error) => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, error),
        }
    }
}

#[derive(serde::Deserialize)]
struct Search {
    text: String,
}

fn not_found(hint: &'static str) -> Response<Full<Bytes>> {
    response(StatusCode::NOT_FOUND, TEXT, hint)
}

fn document() -> Response<Full<Bytes>> {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'"
    );
    let document = DOCUMENT
        .replace(NONCE, &nonce)
        .replace("{style}", STYLE)
        .replace("{script}", SCRIPT);
    let mut response = response(StatusCode::OK, "text/html; charset=utf-8", document);
    let policy = HeaderValue::try_from(policy);
    let policy =
        policy.unwrap_or_else(|error| unreachable!("invalid Content-Security-Policy header: {error}"));
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    response
}

/// A response whose headers forbid caching, MIME sniffing, referrers and cross-origin reads.
fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (REFERRER_POLICY, "no-referrer"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (
            HeaderName::from_static("cross-origin-resource-policy"),
            "same-origin",
        ),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
