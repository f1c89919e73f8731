//! Watches the body of a reply, because a call can still fail after its headers have arrived.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http_body::{Body, Frame, SizeHint};
use unanimo_core::{CallNumber, error_chain};
use unanimo_proto::Doom;

use super::Calls;

/// The body of a reply within a transaction. If it breaks off, or ends with gRPC's error status, the call has
/// failed.
pub struct ReplyBody<B> {
    inner: Pin<Box<B>>,
    calls: Arc<Calls>,
    call: CallNumber,
}

impl<B> ReplyBody<B> {
    pub(super) fn new(inner: B, calls: Arc<Calls>, call: CallNumber) -> Self {
        let inner = Box::pin(inner);
        Self { inner, calls, call }
    }
}

impl<B> std::fmt::Debug for ReplyBody<B> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplyBody")
            .field("call", &self.call)
            .finish_non_exhaustive()
    }
}

impl<B: Body<Error: Into<Box<dyn Error + Send + Sync>>>> Body for ReplyBody<B> {
    type Data = B::Data;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        let frame = ready!(self.inner.as_mut().poll_frame(cx)).map(|frame| frame.map_err(Into::into));
        match frame
            .as_ref()
            .map(|frame| frame.as_ref().map(Frame::trailers_ref))
        {
            Some(Ok(Some(trailers))) => {
                self.calls
                    .with_reports(|reports| reports.note_trailers(&self.call, trailers));
            }
            Some(Err(error)) => {
                let last_error = error_chain(&**error);
                self.calls
                    .with_reports(|reports| reports.note_doom(Doom::Unanswered { last_error }));
            }
            Some(Ok(None)) | None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
