//! Translates the client's errors into causes and remedies.

use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::{Error, ErrorKind};
use unanimo_messages::broker::Failure;

/// Translates an error of a connection attempt.
pub(crate) fn connect_failure(error: &Error, address: &str, user: &str) -> Failure {
    match reply(error) {
        Some((AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED), _)) => Failure::Refused(format!(
            "RabbitMQ at {address} rejected the login of {user}: check the credentials"
        )),
        Some((AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED), text)) => Failure::Refused(format!(
            "RabbitMQ at {address} refuses the virtual host ({text}): create it, or permit it with rabbitmqctl set_permissions"
        )),
        _ => Failure::Unavailable(format!(
            "cannot connect to RabbitMQ at {address} ({error}): check the address, the certificate's issuer (cacertfile), the client's \
             certificate if the server asks for one (certfile, keyfile), and that the server is running"
        )),
    }
}

/// Translates an error of a publish.
pub(crate) fn publish_failure(error: &Error) -> Failure {
    match reply(error) {
        Some((AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED), text)) => Failure::Refused(format!(
            "{text}. Send a smaller message, or raise max_message_size in rabbitmq.conf"
        )),
        // These two errors concern the exchange and the user's permissions, so this message is not at fault.
        Some((AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND), text)) => {
            Failure::Unavailable(format!("{text}. Declare the exchange"))
        }
        Some((AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED), text)) => Failure::Unavailable(format!(
            "{text}. Permit writing to the exchange with rabbitmqctl set_permissions"
        )),
        _ if matches!(error.kind(), ErrorKind::SerialisationError(_)) => {
            Failure::Refused(format!("AMQP cannot carry it ({error})"))
        }
        _ => of_connection(error),
    }
}

/// Translates an error of a subscription.
pub(crate) fn consume_failure(error: &Error, queue: &str) -> Failure {
    match reply(error) {
        Some((AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND), text)) if text.contains("no queue") => {
            Failure::Refused(missing_queue(queue))
        }
        // The server uses the same code for an existing queue whose node is down.
        Some((AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND), text)) => Failure::Unavailable(format!(
            "{text}. Check the queue's node with rabbitmqctl cluster_status"
        )),
        // Two standbys have found the queue without a consumer at the same time.
        Some((AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED), text)) if text.contains("exclusive use") => {
            Failure::Unavailable(format!("{text}: another subscriber is active"))
        }
        Some((AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED), text)) => Failure::Refused(format!(
            "{text}. Permit reading the queue with rabbitmqctl set_permissions"
        )),
        _ if matches!(error.kind(), ErrorKind::ParsingError(_)) => Failure::Unavailable(format!(
            "a message in the queue {queue} has a property or header name that is not UTF-8, and blocks the queue: remove it with \
             another client, and correct its producer"
        )),
        _ => of_connection(error),
    }
}

/// Translates an error that concerns no particular message or queue.
pub(crate) fn of_connection(error: &Error) -> Failure {
    Failure::Unavailable(format!("the connection or channel to RabbitMQ failed ({error})"))
}

/// Describes a queue that is missing although the library declares its queues.
pub(crate) fn missing_queue(queue: &str) -> String {
    format!(
        "there is no queue {queue}: it was deleted, and the next attempt declares it if the user has the permission to configure it"
    )
}

/// The server's reply, if the error contains one.
pub(crate) fn reply(error: &Error) -> Option<(&AMQPErrorKind, &str)> {
    match error.kind() {
        ErrorKind::ProtocolError(error) => Some((error.kind(), error.get_message().as_str())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use lapin::protocol::AMQPError;

    use super::*;

    #[test]
    fn a_queue_whose_node_is_down_is_not_reported_as_missing() {
        let not_found = |text: &str| {
            let reply = AMQPError::new(AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND), text.into());
            consume_failure(&ErrorKind::ProtocolError(reply).into(), "orders")
        };
        let missing = not_found("NOT_FOUND - no queue 'orders' in vhost '/'");
        assert_eq!(missing, Failure::Refused(missing_queue("orders")));
        let text = "NOT_FOUND - home node 'rabbit@one' of durable queue 'orders' in vhost '/' is down or inaccessible";
        let down = not_found(text);
        assert!(
            matches!(&down, Failure::Unavailable(reason) if reason.contains(text)),
            "{down:?}"
        );
    }
}
