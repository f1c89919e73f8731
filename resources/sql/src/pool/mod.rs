//! A bounded connection pool, for every database and driver.
//!
//! Only [`Lease::release`] returns a connection to the pool. A lease that is dropped closes its connection,
//! and the server rolls back. Otherwise the next user could get a connection with an open SQL transaction, or
//! with the reply to a cancelled statement still pending.
//!
//! The pool knows nothing of SQL. A [`Dialer`] opens and probes its connections, and may wrap them with the
//! state of their sessions.

mod idle_connections;
mod login_watch;
mod seniority;
mod spare_connections;

use std::error::Error;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use unanimo_values::TransactionId;

use idle_connections::IdleConnections;
pub use idle_connections::pool_size;
use login_watch::LoginWatch;
use seniority::{Place, SeniorityQueue};
use spare_connections::SpareConnections;

/// Opens and probes the connections of a [`Pool`].
pub trait Dialer: Send + Sync {
    /// A connection, with whatever has to be remembered about its session. Dropping it closes the connection.
    type Connection: Send + 'static;
    /// Why a login has failed.
    type Error: Error + Send;

    /// Logs in, and sets up the session.
    fn connect(&self) -> impl Future<Output = Result<Self::Connection, Self::Error>> + Send;

    /// Decides whether a new connection may replace one that was closed. The session of a closed connection
    /// may still wait at the server, so replacing connections without a limit could use up the server's.
    fn admit_replacement(
        &self,
        _connection: &mut Self::Connection,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }

    /// Whether an idle connection is known to be unusable, without asking the server.
    fn is_closed(_connection: &Self::Connection) -> bool {
        false
    }

    /// Whether the server answers on an idle connection.
    fn ping(connection: &mut Self::Connection) -> impl Future<Output = bool> + Send;

    /// Whether the server has refused a login because too many connections are open.
    fn is_connection_limit(_error: &Self::Error) -> bool {
        false
    }
}

/// A connection pool, whose limit includes the connections in use.
pub struct Pool<D: Dialer> {
    dialer: D,
    size: usize,
    /// Shared by a pool and its siblings.
    spare: Arc<SpareConnections>,
    /// Whether its siblings may close its idle connections at the server's connection limit.
    is_spare: bool,
    /// The total number of connections opened, including closed ones.
    opened: AtomicUsize,
    logins: LoginWatch,
    permits: Arc<Semaphore>,
    seniority: SeniorityQueue,
    idle: Arc<IdleConnections<IdleConnection<D::Connection>>>,
}

struct IdleConnection<C> {
    connection: C,
    /// Whether the connection was never leased.
    is_new: bool,
}

/// A connection in use. Dropping it closes the connection.
pub struct Lease<C> {
    pooled: C,
    /// Whether this is the first lease of the connection.
    pub is_new: bool,
    /// Whether the connection was idle in the pool, in which case the server may have closed it.
    pub was_idle: bool,
    idle_time: Duration,
    idle: Arc<IdleConnections<IdleConnection<C>>>,
    permit: Arc<Permit>,
}

/// The right to use one connection of a [`Pool`], until it is dropped.
pub struct Permit {
    _slot: OwnedSemaphorePermit,
    _place: Option<Place>,
}

impl<D: Dialer> Pool<D> {
    /// A pool of at most `size` connections, which it opens on demand.
    pub fn new(dialer: D, size: usize) -> Self {
        Self::sharing(dialer, size, Arc::default())
    }

    /// Another pool for the same server. At the server's connection limit it closes the idle connections of
    /// its siblings [with low priority](Self::with_low_priority).
    pub fn sibling<E: Dialer>(&self, dialer: E, size: usize) -> Pool<E> {
        Pool::sharing(dialer, size, Arc::clone(&self.spare))
    }

    fn sharing(dialer: D, size: usize, spare: Arc<SpareConnections>) -> Self {
        let size = pool_size(size);
        Self {
            dialer,
            size,
            spare,
            is_spare: false,
            opened: AtomicUsize::new(0),
            logins: LoginWatch::default(),
            permits: Arc::new(Semaphore::new(size)),
            seniority: SeniorityQueue::new(size),
            idle: Arc::default(),
        }
    }

    /// Lets the siblings close this pool's idle connections when the server's connection limit keeps them
    /// from logging in.
    #[must_use]
    pub fn with_low_priority(mut self) -> Self {
        self.spare.add(&self.idle);
        self.is_spare = true;
        self
    }

    /// The source of its connections.
    pub fn dialer(&self) -> &D {
        &self.dialer
    }

    /// Maximum connections.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Adds a connection that was never leased.
    pub fn add(&self, connection: D::Connection) {
        self.opened.fetch_add(1, Ordering::Relaxed);
        self.idle.push(IdleConnection {
            connection,
            is_new: true,
        });
    }

    /// Opens a connection in advance.
    ///
    /// # Errors
    ///
    /// The login has failed.
    pub async fn open(&self) -> Result<(), D::Error> {
        let connected = self.dialer.connect().await;
        self.add(connected.inspect_err(|error| self.make_room(error))?);
        Ok(())
    }

    /// Waits until fewer than `size` connections are in use. None if the deadline passes first.
    pub async fn permit(&self, deadline: Instant) -> Option<Permit> {
        self.permit_for(None, deadline).await
    }

    /// Like [`permit`](Self::permit). An `interactive` transaction keeps the connection while it waits for
    /// other services, so those are served by age: two pools then do not wait for each other.
    pub async fn permit_for(&self, interactive: Option<TransactionId>, deadline: Instant) -> Option<Permit> {
        let acquiring = async {
            let place = match interactive {
                Some(transaction) => Some(self.seniority.enter(transaction).await),
                None => None,
            };
            let slot = Arc::clone(&self.permits).acquire_owned().await.ok()?;
            Some(Permit {
                _slot: slot,
                _place: place,
            })
        };
        timeout_at(deadline, acquiring).await.ok()?
    }

    /// Returns an idle connection or opens one. `probe_timeout` limits the check of an idle connection, and
    /// the caller the whole call.
    ///
    /// # Errors
    ///
    /// The login has failed, and no connection in use was released soon after.
    pub async fn lease(
        &self,
        permit: Permit,
        probe_timeout: Duration,
    ) -> Result<Lease<D::Connection>, D::Error> {
        let is_closed = |idle: &IdleConnection<D::Connection>| D::is_closed(&idle.connection);
        let probe = |mut idle: IdleConnection<D::Connection>| async move {
            D::ping(&mut idle.connection).await.then_some(idle)
        };
        let (taken, idle_time) = match self.idle.take(probe_timeout, is_closed, probe).await {
            Some((idle, time)) => (idle, Some(time)),
            // Boxed, because the future of a login is large, and every statement would copy it.
            None => match Box::pin(self.connect()).await {
                Ok(connection) => (connection, None),
                Err(error) => {
                    let released = self.idle.take_released(probe_timeout, is_closed).await;
                    let released = released.ok_or(error).inspect_err(|error| self.make_room(error))?;
                    (released, Some(Duration::ZERO))
                }
            },
        };
        Ok(Lease {
            pooled: taken.connection,
            is_new: taken.is_new,
            was_idle: idle_time.is_some(),
            idle_time: idle_time.unwrap_or_default(),
            idle: Arc::clone(&self.idle),
            permit: Arc::new(permit),
        })
    }

    async fn connect(&self) -> Result<IdleConnection<D::Connection>, D::Error> {
        let mut connection = self.logins.record(self.dialer.connect()).await?;
        if self.opened.fetch_add(1, Ordering::Relaxed) >= self.size {
            self.dialer.admit_replacement(&mut connection).await?;
        }
        Ok(IdleConnection {
            connection,
            is_new: true,
        })
    }

    /// Closes the spare connections if the connection limit has left the caller without a connection. The
    /// caller logs in at its next retry, because the server ends sessions asynchronously.
    fn make_room(&self, error: &D::Error) {
        if !self.is_spare && D::is_connection_limit(error) {
            self.spare.close();
        }
    }

    /// Probes with a login if the pool has no connection, and its latest login has failed.
    ///
    /// # Errors
    ///
    /// The probe has failed: the pool is locked out.
    pub async fn check_login(&self) -> Result<(), D::Error> {
        let checked = self.logins.check(&self.idle, self.dialer.connect()).await;
        checked.inspect_err(|error| self.make_room(error))
    }

    /// Whether a connection is idle.
    pub fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Closes the idle connections.
    pub fn clear(&self) {
        self.idle.clear();
    }

    /// Whether the pool's size is the only reason that it cannot open another connection. After a failed
    /// login, closing a connection would not help.
    pub fn is_exhausted(&self) -> bool {
        (self.permits.available_permits() == 0 || self.seniority.is_full()) && !self.logins.has_failed()
    }
}

impl<C> Lease<C> {
    /// Returns the connection to the pool. It must have neither an open transaction nor a pending reply.
    pub fn release(self) {
        self.idle.push(IdleConnection {
            connection: self.pooled,
            is_new: false,
        });
        // Released last, so that the next user finds the connection.
        drop(self.permit);
    }

    /// Takes the connection out of the pool.
    pub fn into_inner(self) -> C {
        self.pooled
    }

    /// How long the connection was idle before this lease.
    pub fn idle_time(&self) -> Duration {
        self.idle_time
    }

    /// Keeps the connection's slot in the pool taken, even after this lease is dropped.
    pub fn permit(&self) -> Arc<Permit> {
        Arc::clone(&self.permit)
    }
}

impl<C> Deref for Lease<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.pooled
    }
}

impl<C> DerefMut for Lease<C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.pooled
    }
}
