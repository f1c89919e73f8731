//! The application: books a seat, a room and a payment atomically.

use std::collections::BTreeMap;
use std::time::Duration;

use tonic::transport::Channel;
use unanimo::{BoxError, Client, InteractiveTransaction, TransactionId, Vote};
use unanimo_transport::{BadAddress, Connector as _, TcpConnector};

use crate::ServiceKind;
use crate::wire::hotel_client::HotelClient;
use crate::wire::payment_client::PaymentClient;
use crate::wire::seats_client::SeatsClient;
use crate::wire::{ChargeRequest, TakeRoomRequest, TakeSeatRequest};

/// The time for all attempts of a journey: many times its usual duration, even on a busy machine. If the
/// traveller disappears, the services release the claims within this time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A traveller's order.
#[derive(Clone, Debug)]
pub struct Order {
    /// The traveller's name, which is also the journey's idempotency key.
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
    Failed(TransactionId, String),
    /// The outcome is unknown. The audit accepts the journey if it is booked at all services or at none.
    Unknown {
        /// The traveller's name.
        traveller: String,
        /// The last error.
        error: String,
    },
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

    /// Books a seat and a room, and pays for both. After a lost call or a crash of a service the calls run
    /// again, in a new transaction. At most one of these commits.
    pub async fn book(&self, order: &Order) -> Outcome {
        let journey = self.client.transaction(&order.traveller).timeout(TIMEOUT);
        match journey
            .interact(async |transaction| self.take_everything(transaction, order).await)
            .await
        {
            Ok(unanimo::Outcome::Committed(done)) => Outcome::Booked(done.transaction),
            Ok(unanimo::Outcome::Refused(refused)) => match refused.reason() {
                Ok(service_kind) => Outcome::Refused(refused.transaction, service_kind),
                Err(_) => Outcome::Failed(refused.transaction, refused.to_string()),
            },
            Ok(unanimo::Outcome::Failed(failure)) => Outcome::Failed(failure.transaction, failure.message),
            Err(error) => Outcome::Unknown {
                traveller: order.traveller.clone(),
                error: error.to_string(),
            },
        }
    }

    /// Calls the services sequentially: the price depends on the seat and the room.
    async fn take_everything(
        &self,
        transaction: &InteractiveTransaction,
        order: &Order,
    ) -> Result<Vote, BoxError> {
        let mut seats = SeatsClient::new(transaction.channel(self.seats.clone()));
        let mut hotel = HotelClient::new(transaction.channel(self.hotel.clone()));
        let mut payment = PaymentClient::new(transaction.channel(self.payment.clone()));
        let name = || order.traveller.clone();
        let seat = seats.take_seat(TakeSeatRequest { traveller: name() }).await?;
        let room = hotel.take_room(TakeRoomRequest { traveller: name() }).await?;
        let charge = ChargeRequest {
            traveller: name(),
            card: order.card.clone(),
            amount_cents: seat.get_ref().price_cents + room.get_ref().price_cents,
        };
        payment.charge(charge).await?;
        Ok(Vote::Yes)
    }
}
