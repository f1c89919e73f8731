//! Refuses calls that the caller's role does not allow, before their message is read. The handlers check the
//! participants and the node that the message names, with [`check_participants`] and [`check_node`].
//!
//! A refused operator command is recorded in the audit trail without its arguments, because this layer does
//! not read the message.
//!
//! A follower adds the caller's principal to the calls that it forwards. Only nodes may name another caller.
//!
//! In plain text nothing identifies a caller, and a node on loopback trusts every program of its machine. A
//! browser is such a program, and runs the scripts of any site. It speaks HTTP/1.1 there, so this layer
//! refuses gRPC over HTTP/1.1, and requests for a host name that is not loopback (DNS rebinding).

use std::sync::{Arc, Once};
use std::task::{Context, Poll};

use futures::future::{Either, Ready, ready};
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Extensions, Status};
use tower::{Layer, Service};
use unanimo_core::access::{Call, Forbidden, Principal, Role, RoleKind};
use unanimo_core::table::HolderId;
use unanimo_core::{Address, ClientId, ParticipantId};
use unanimo_proto::identity::{Caller, check_identity, identity_from_metadata};
use unanimo_proto::{forbidden, is_grpc, tls_required};
use unanimo_transport::certificate::{HolderNames, RoleTable};
use unanimo_transport::{Peer, PlainText};

use super::caller::{FORWARDED, ORIGIN, forwarded_holder, rename, set_holder};
use super::status::no_leader;
use crate::config::Config;
use crate::driver::{CommandFailure, Driver};
use crate::metrics;

/// Metadata of a forwarded call: the principal in the certificate of its caller. Missing if the caller used
/// plain text.
const CALLER: &str = "unanimo-caller";
/// The serial number of that certificate.
const CALLER_SERIAL: &str = "unanimo-caller-serial";
/// The only service whose calls nodes forward.
const FORWARDED_SERVICE: &str = "/unanimo.v1.Coordinator/";

/// Enforces the policy of [`unanimo_core::access`] for every call with a certificate.
#[derive(Clone)]
pub(crate) struct AccessLayer {
    plain_text: PlainText,
    /// Whether callers in plain text may reach this node from other machines, and so under any host name.
    allows_any_host: bool,
    roles: Arc<RoleTable>,
    driver: Driver,
}

impl AccessLayer {
    pub(crate) fn new(config: &Config, driver: Driver) -> Self {
        let listens_beyond_loopback = config.listen.parse::<Address>().is_ok_and(|at| !at.is_loopback());
        Self {
            plain_text: config.tls.plain_text(),
            allows_any_host: config.allow_plain_text && listens_beyond_loopback,
            roles: Arc::new(config.roles.clone()),
            driver,
        }
    }

    /// Admits a gRPC call, or a request for the page.
    fn admit<Q>(&self, request: &mut Request<Q>) -> Result<(), Status> {
        let call = Call::of_path(request.uri().path());
        self.admit_as(call, request)?;
        let Some(call) = call.filter(|call| *call != Call::Page) else {
            return Ok(());
        };
        let caller = principal(request.extensions());
        let refusal = if is_http1(request) {
            "only gRPC clients may make this call, and they use HTTP/2; nothing was started"
        } else if caller.is_some() && !is_grpc(request.headers()) {
            // Prevents cross-site request forgery: a browser presents an operator's certificate no matter which
            // site makes the request, but lets a site set this content type only after a CORS preflight.
            "only gRPC clients may make this call, and the content type is not application/grpc; nothing was started"
        } else {
            return Ok(());
        };
        metrics::count_forbidden(Some(call), caller.map(|caller| caller.role().kind()));
        if caller.is_some() {
            self.audit(call, caller, CommandFailure::Forbidden(refusal));
        }
        Err(forbidden(refusal))
    }

    /// Checks the caller of a request that makes this call, and leaves it in the request's [`Peer`]. `call` is
    /// None for an unknown path.
    pub(super) fn admit_as<Q>(&self, call: Option<Call>, request: &mut Request<Q>) -> Result<(), Status> {
        // Only connections of a simulated network have no peer.
        let Some(mut peer) = Peer::of(request.extensions()).cloned() else {
            return Ok(());
        };
        let caller_serial = request.headers_mut().remove(CALLER_SERIAL);
        let may_be_forwarded = request.uri().path().starts_with(FORWARDED_SERVICE);
        let mut principal = caller(&peer, may_be_forwarded, request.headers_mut())?;
        let is_revoked = |serial: &str| self.driver.is_revoked(serial);
        let mut has_revoked_serial = peer.serial().is_some_and(is_revoked);
        if request.headers().contains_key(FORWARDED) {
            if has_revoked_serial {
                // The revoked certificate is that of the forwarding node, so the client may retry at another
                // node.
                metrics::count_forbidden(call, Some(RoleKind::Node));
                return Err(no_leader());
            }
            // Checks the original caller's certificate again, because the forwarding node may not have
            // applied the revocation yet.
            let serial = caller_serial.as_ref().and_then(|serial| serial.to_str().ok());
            has_revoked_serial = serial.is_some_and(is_revoked);
            // The holder of the connection is the forwarding node, which must not stand for its callers.
            let holder = principal
                .as_ref()
                .and_then(|_| forwarded_holder(request.headers()));
            if let Some(holder) = &holder {
                principal = principal.map(|caller| rename(caller, holder, &self.roles));
            }
            peer = peer.with_holder(holder.map(Arc::new));
        }
        // The open connections of a revoked certificate are closed asynchronously. Until they are, this check
        // refuses their calls.
        if has_revoked_serial {
            let refusal = "an operator has revoked the certificate of the caller: make another one with `unanimo cert`; nothing was \
                           started";
            let kind = principal.as_ref().map(|principal| principal.role().kind());
            metrics::count_forbidden(call, kind);
            if let Some(call) = call {
                self.audit(call, principal.as_ref(), CommandFailure::Forbidden(refusal));
            }
            return Err(forbidden(refusal));
        }
        match (&principal, call) {
            (Some(principal), Some(call)) => self.check(call, principal)?,
            // An unknown method, which the router answers with `UNIMPLEMENTED`.
            (Some(_), None) => {}
            (None, _) if self.plain_text == PlainText::Allowed => self.check_host(call, request)?,
            // Forwarded by a node that still accepts plain text, while the cluster migrates to TLS.
            (None, _) if peer.principal().is_some() => warn_of_plain_text_forwarding(&peer),
            (None, call) => {
                metrics::count_forbidden(call, None);
                if let Some(call) = call {
                    let refusal = CommandFailure::NoCertificate("this node accepts TLS only");
                    self.audit(call, None, refusal);
                }
                return Err(tls_required(
                    "this node accepts TLS only, and the call came in plain text; nothing was started. Give the caller a \
                     certificate: `unanimo --certificates`, `Client::connect_with`, `ParticipantOptions::with_credentials`",
                ));
            }
        }
        request.extensions_mut().insert(peer.on_behalf_of(principal));
        Ok(())
    }

    /// Checks the role of a caller with a certificate.
    fn check(&self, call: Call, principal: &Principal) -> Result<(), Status> {
        call.check(principal.role()).map_err(|error| {
            let refusal = error.to_string();
            self.audit(call, Some(principal), CommandFailure::Forbidden(&refusal));
            refuse(error)
        })
    }

    /// Refuses a plain-text request for another host. A site can point its own name at loopback, and a browser
    /// then lets the site read this node's answers.
    fn check_host<Q>(&self, call: Option<Call>, request: &Request<Q>) -> Result<(), Status> {
        if self.allows_any_host || !is_http1(request) || request.headers().get(HOST).is_none_or(is_loopback) {
            return Ok(());
        }
        metrics::count_forbidden(call, None);
        Err(forbidden(
            "in plain text this node answers only for the hosts localhost, 127.0.0.1 and [::1], and the Host header names another; \
             nothing was started",
        ))
    }

    fn audit(&self, call: Call, caller: Option<&Principal>, refusal: CommandFailure<'_>) {
        if call.is_command() {
            drop(self.driver.audit(name(caller), call.to_string(), Some(refusal)));
        }
    }
}

/// Warns once that another node forwards plain-text calls, which bypass the role checks.
fn warn_of_plain_text_forwarding(node: &Peer) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        let node = name(node.principal());
        tracing::warn!(
            node,
            "a node forwards calls in plain text, so any program that reaches it can use the cluster. Once all callers have \
             certificates, remove tls = \"offered\" there"
        );
    });
}

/// The caller's principal; for a forwarded call, that of the original caller. None if that caller used plain
/// text.
fn caller(peer: &Peer, may_be_forwarded: bool, headers: &mut HeaderMap) -> Result<Option<Principal>, Status> {
    let named = headers.remove(CALLER);
    let Some(principal) = peer.principal() else {
        return Ok(None);
    };
    if principal.role().kind() != RoleKind::Node || !may_be_forwarded {
        // Only nodes may claim that they have forwarded a call, or name its origin.
        headers.remove(FORWARDED);
        headers.remove(ORIGIN);
        return Ok(Some(principal.clone()));
    }
    if !headers.contains_key(FORWARDED) {
        return Ok(Some(principal.clone()));
    }
    let Some(named) = named else { return Ok(None) };
    let named = String::from_utf8_lossy(named.as_bytes()).parse();
    named
        .map(Some)
        .map_err(|error| forbidden(format!("{CALLER}: {error}")))
}

/// The principal of a call that the layer has admitted. None in plain text.
fn principal(extensions: &Extensions) -> Option<&Principal> {
    Peer::of(extensions).and_then(Peer::principal)
}

/// The client that a call comes from. None in plain text.
pub(super) fn client(extensions: &Extensions) -> Option<&ClientId> {
    match principal(extensions)?.role() {
        Role::Client { name, .. } => Some(name),
        Role::Node(_) | Role::Participant(_) | Role::Operator(_) => None,
    }
}

/// The holder of the caller's certificate. None in plain text.
pub(super) fn holder(extensions: &Extensions) -> Option<HolderId> {
    Peer::of(extensions)?.holder().map(HolderNames::id)
}

/// The caller for the audit trail.
pub(super) fn caller_name(extensions: &Extensions) -> String {
    name(principal(extensions))
}

pub(super) fn is_node(extensions: &Extensions) -> bool {
    principal(extensions).is_some_and(|caller| caller.role().kind() == RoleKind::Node)
}

fn is_http1<Q>(request: &Request<Q>) -> bool {
    request.version() < Version::HTTP_2
}

/// Whether a `Host` header, with or without a port, names loopback.
fn is_loopback(host: &HeaderValue) -> bool {
    Authority::try_from(host.as_bytes()).is_ok_and(|authority| {
        let address = format!("{}:80", authority.host()).parse::<Address>();
        address.is_ok_and(|address| address.is_loopback())
    })
}

fn name(caller: Option<&Principal>) -> String {
    caller.map_or("plain text".to_owned(), |caller| caller.role().to_string())
}

/// Adds the original caller's principal, and the names and the serial number of its certificate, to a
/// forwarded call.
pub(super) fn set_caller(metadata: &mut MetadataMap, extensions: &Extensions) -> Result<(), Status> {
    if let Some(principal) = principal(extensions) {
        let named = principal.to_string().parse();
        let named =
            named.map_err(|_| Status::internal("the caller's principal is not a valid metadata value"))?;
        metadata.insert(CALLER, named);
    }
    if let Some(holder) = Peer::of(extensions).and_then(Peer::holder) {
        set_holder(metadata, holder);
    }
    let serial = Peer::of(extensions).and_then(Peer::serial);
    if let Some(serial) = serial.and_then(|serial| serial.parse().ok()) {
        metadata.insert(CALLER_SERIAL, serial);
    }
    Ok(())
}

/// Refuses a call if the caller's role does not cover all participants that the call names.
pub(super) fn check_participants<'a>(
    call: Call,
    extensions: &Extensions,
    participants: impl IntoIterator<Item = &'a ParticipantId>,
) -> Result<(), Status> {
    match principal(extensions) {
        Some(principal) => call
            .check_participants(principal.role(), participants)
            .map_err(refuse),
        None => Ok(()),
    }
}

/// Whether the caller may read the results and typed refusals of a participant.
pub(super) fn may_read_values(extensions: &Extensions, participant: &ParticipantId) -> bool {
    let is_restricted = client(extensions).is_some() || is_participant(extensions);
    !is_restricted || check_participants(Call::Submit, extensions, [participant]).is_ok()
}

/// Refuses the lookup of a key to a participant, which may ask only whether a transaction is decided.
pub(super) fn check_may_use_keys(extensions: &Extensions) -> Result<(), Status> {
    match is_participant(extensions) {
        true => check_participants(Call::Submit, extensions, []),
        false => Ok(()),
    }
}

fn is_participant(extensions: &Extensions) -> bool {
    principal(extensions).is_some_and(|principal| principal.role().kind() == RoleKind::Participant)
}

/// Refuses a call if the caller's role does not cover the node that the call names.
pub(super) fn check_node(call: Call, extensions: &Extensions, node: u64) -> Result<(), Status> {
    match principal(extensions) {
        Some(principal) => call.check_node(principal.role(), node).map_err(refuse),
        None => Ok(()),
    }
}

/// Refuses a node that tries to add itself to the cluster. A node may only correct its own address.
pub(super) fn refuse_new_member(refusal: String) -> Status {
    metrics::count_forbidden(Some(Call::AddNode), Some(RoleKind::Node));
    forbidden(refusal)
}

fn refuse(error: Forbidden) -> Status {
    metrics::count_forbidden(Some(error.call()), Some(error.caller().kind()));
    forbidden(error.to_string())
}

impl<S> Layer<S> for AccessLayer {
    type Service = AccessService<S>;

    fn layer(&self, inner: S) -> AccessService<S> {
        AccessService {
            inner,
            access: self.clone(),
        }
    }
}

/// A service behind an [`AccessLayer`].
#[derive(Clone)]
pub(crate) struct AccessService<S> {
    inner: S,
    access: AccessLayer,
}

impl<S, Q, A> Service<Request<Q>> for AccessService<S>
where
    S: Service<Request<Q>, Response = Response<A>>,
    A: Default,
{
    type Response = Response<A>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<A>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Q>) -> Self::Future {
        match self.access.admit(&mut request) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(refused) => {
                let mut response: Response<A> = refused.into_http();
                // Browsers do not read the gRPC status.
                if is_http1(&request) || Call::of_path(request.uri().path()) == Some(Call::Page) {
                    *response.status_mut() = StatusCode::FORBIDDEN;
                }
                Either::Right(ready(Ok(response)))
            }
        }
    }
}

/// Refuses the calls of initiators and participants that are meant for another cluster of the same name.
#[derive(Clone)]
pub(crate) struct IdentityCheck {
    driver: Driver,
}

impl IdentityCheck {
    pub(crate) fn new(driver: Driver) -> Self {
        Self { driver }
    }
}

impl Interceptor for IdentityCheck {
    fn call(&mut self, request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let settings = self.driver.settings();
        check_identity(settings, request.metadata()).map_err(|error| {
            // A follower may lag, and not have applied the cluster's identity or the latest
            // `accept-participants` yet.
            let participant = identity_from_metadata(request.metadata(), Caller::Participant);
            let may_lag = settings.is_none() || participant.is_ok_and(|named| named.is_some());
            if may_lag && !self.driver.is_ready() {
                no_leader()
            } else {
                error
            }
        })?;
        Ok(request)
    }
}
