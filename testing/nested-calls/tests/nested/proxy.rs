//! An HTTP proxy that repeats calls, and loses replies and headers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};

use crate::service::{Service, Step, hyper_client, serve};

pub(crate) enum Fault {
    /// Sends the call twice, and returns the first reply.
    LateCopy,
    /// Sends the call twice, and returns the second reply.
    Retry,
    /// As `Retry`, to a handler that does this in its first run.
    RetryAfter(Vec<Step>),
    /// Sends the call, and answers with 502.
    LostReply,
    /// Leaves the call's number out.
    NoNumber,
}

/// A proxy in front of `service` that has one fault for each of the first calls.
pub(crate) async fn behind_proxy(service: &Service, faults: impl Into<VecDeque<Fault>>) -> Service {
    let (url, faults) = (service.http.clone(), Arc::new(Mutex::new(faults.into())));
    let answer = move |headers: HeaderMap, body: Bytes| {
        let fault = faults.lock().unwrap().pop_front();
        forward(url, fault, headers, body)
    };
    let http = serve(Router::new().fallback(answer)).await;
    Service {
        http,
        ..service.clone()
    }
}

async fn forward(url: String, fault: Option<Fault>, mut headers: HeaderMap, body: Bytes) -> Response {
    headers.remove("content-length");
    if let Some(Fault::NoNumber) = fault {
        headers.remove("unanimo-call");
    }
    let send = |body: &Bytes| {
        let mut request = Request::post(&url).body(Body::from(body.clone())).unwrap();
        *request.headers_mut() = headers.clone();
        let sent = hyper_client().request(request);
        async { sent.await.unwrap().map(Body::new) }
    };
    let first = match &fault {
        Some(Fault::RetryAfter(plan)) => send(&serde_json::to_vec(plan).unwrap().into()).await,
        _ => send(&body).await,
    };
    match fault {
        None | Some(Fault::NoNumber) => first,
        Some(Fault::LateCopy) => {
            send(&body).await;
            first
        }
        Some(Fault::Retry | Fault::RetryAfter(_)) => send(&body).await,
        Some(Fault::LostReply) => StatusCode::BAD_GATEWAY.into_response(),
    }
}
