//! Type erasure of the broker's publisher.

use futures::future::BoxFuture;

use crate::message::Message;
use crate::publisher::{PublishError, Publisher};

/// Object-safe form of [`Publisher`], so that the relay is compiled once, and not for each broker.
pub(crate) trait AnyPublisher: Send + Sync + 'static {
    fn publish_boxed<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), PublishError>>;
}

impl<P: Publisher> AnyPublisher for P {
    fn publish_boxed<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(self.publish(message))
    }
}
