//! The application: books a seat, a room and a payment atomically.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::Status;
use tonic::transport::Channel;
use unanimo_client::{Client, Decision, InteractiveTransaction, TransactionId};
use unanimo_transport::{BadAddress, Connector as _, TcpConnector};

use crate::ServiceKind;
use crate::wire::hotel_client::HotelClient;
use crate::wire::payment_client::PaymentClient;
use crate::wire::seats_client::SeatsClient;
use crate::wire::{ChargeRequest, TakeRoomRequest, TakeSeatRequest};

/// Time limit of a journey's interactive transaction: many times its usual duration, even on a busy machine.
/// If the traveller disappears, the services release the claims after this time.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one call to a service.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of a commit.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A traveller's order.
#[derive(Clone, Debug)]
pub struct Order {
    /// The traveller's name.
    pub traveller: String,
    /// The card to charge.
    pub card: String,
}

/// The outcome of an order.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Everything is booked.
    Booked(TransactionId),
    /// A service refused, and nothing is booked.
    Refused(TransactionId, ServiceKind),
    /// The journey failed for another reason, and nothing is booked.
    Failed(Option<TransactionId>, String),
    /// The outcome is unknown. The audit accepts the journey if it is booked at all services or at none.
    Unknown(TransactionId, String),
}

/// Books journeys. Cheap to clone.
#[derive(Clone)]
pub struct BookingClient {
    client: Client,
    seats: Channel,
    hotel: Channel,
    payment: Channel,
}

impl BookingClient {
    /// A client of the services at these addresses. Connects when first used.
    pub fn new(client: Client, addresses: &BTreeMap<ServiceKind, String>) -> Result<Self, BadAddress> {
        let channel = |service_kind| TcpConnector::default().channel(&addresses[&service_kind]);
        Ok(Self {
            client,
            seats: channel(ServiceKind::Seats)?,
            hotel: channel(ServiceKind::Hotel)?,
            payment: channel(ServiceKind::Payment)?,
        })
    }

    /// Books a seat and a room, and pays for both.
    pub async fn book(&self, order: &Order) -> Outcome {
        let transaction = match self.client.begin(TRANSACTION_TIMEOUT).await {
            Ok(transaction) => transaction,
            Err(error) => return Outcome::Failed(None, error.to_string()),
        };
        match self.take_everything(&transaction, order).await {
            Ok(()) => commit(transaction).await,
            Err((service_kind, status)) => abort_after_error(transaction, service_kind, &status).await,
        }
    }

    /// Calls the services sequentially: the price depends on the seat and the room.
    async fn take_everything(
        &self,
        transaction: &InteractiveTransaction,
        order: &Order,
    ) -> Result<(), (ServiceKind, Status)> {
        let seat = SeatsClient::new(transaction.channel(self.seats.clone()))
            .take_seat(with_timeout(TakeSeatRequest {
                traveller: order.traveller.clone(),
            }))
            .await
            .map_err(|status| (ServiceKind::Seats, status))?
            .into_inner();
        let room = HotelClient::new(transaction.channel(self.hotel.clone()))
            .take_room(with_timeout(TakeRoomRequest {
                traveller: order.traveller.clone(),
            }))
            .await
            .map_err(|status| (ServiceKind::Hotel, status))?
            .into_inner();
        PaymentClient::new(transaction.channel(self.payment.clone()))
            .charge(with_timeout(ChargeRequest {
                traveller: order.traveller.clone(),
                card: order.card.clone(),
                amount_cents: seat.price_cents + room.price_cents,
            }))
            .await
            .map_err(|status| (ServiceKind::Payment, status))?;
        Ok(())
    }
}

fn with_timeout<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

async fn commit(transaction: InteractiveTransaction) -> Outcome {
    let id = transaction.transaction();
    match transaction.commit(TIMEOUT).await {
        Ok(Decision::Commit) => Outcome::Booked(id),
        Ok(Decision::Abort(reason)) => Outcome::Failed(Some(id), reason.to_string()),
        Err(error) if error.is_definite() => Outcome::Failed(Some(id), error.to_string()),
        Err(error) => Outcome::Unknown(id, error.to_string()),
    }
}

async fn abort_after_error(
    transaction: InteractiveTransaction,
    service_kind: ServiceKind,
    status: &Status,
) -> Outcome {
    let id = transaction.transaction();
    // A refusal is an ordinary result; any other error is a fault.
    let refused = status.code() == tonic::Code::FailedPrecondition;
    match transaction.abort(TIMEOUT).await {
        Ok(Decision::Abort(_)) | Err(_) if refused => Outcome::Refused(id, service_kind),
        Ok(Decision::Abort(_)) | Err(_) => Outcome::Failed(Some(id), format!("{service_kind}: {status}")),
        Ok(Decision::Commit) => Outcome::Unknown(id, "committed without a request".to_owned()),
    }
}
