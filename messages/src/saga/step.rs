//! A step of a saga, with the types of its functions erased.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use unanimo_sql::BoxError;

/// The default of [`Step::key_lifetime`]: a day, which is common among external services, less a margin for
/// clocks and slow requests.
const KEY_LIFETIME: Duration = Duration::from_secs(23 * 60 * 60);

/// The result of a step or a compensation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The step has succeeded, and the next one begins.
    Done,
    /// The step is called again after each message to the saga, and at its [deadline](Step::within).
    Waiting,
    /// The step has failed permanently. The changes of this attempt to the database and to the state are
    /// rolled back, and the earlier steps are compensated. If the step has waited, or calls an external
    /// service, it is compensated as well, because an earlier attempt may have had effects. A compensation
    /// cannot fail permanently.
    Failed {
        /// The reason, such as "sold out".
        reason: String,
    },
}

impl Progress {
    /// A failure with this reason.
    pub fn failed(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
        }
    }
}

/// The idempotency keys for a call to an external service, so that a retried call has no further effect. No
/// other saga has the same keys, even if it has the same name and id in another database, or at another time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallKeys {
    /// The key of this call, equal in all attempts. A compensation's key differs from its step's. At most 128
    /// printable ASCII characters.
    pub call: String,
    /// The key with which the step made its call. The compensation uses it to find what to undo, which may be
    /// nothing. Since a request of the step may still be in transit, the called service has to refuse this
    /// key from then on.
    pub step: String,
}

/// The function of a step: an `async` function or closure that takes the connection or the [`CallKeys`], and
/// the state of the saga.
///
/// Unlike `AsyncFn`, this trait can require that the future, which borrows both arguments, is `Send`.
#[diagnostic::on_unimplemented(
    message = "this is not a function for a step of a saga",
    note = "in an SQL transaction it is `async |sql: &mut CONNECTION, state: &mut STATE| -> Result<Progress, BoxError>`, and for a call \
            to an external service `async move |keys: CallKeys, state: &mut STATE| -> Result<Progress, BoxError>`"
)]
pub trait StepFunction<'a, I, S: 'a>: Send {
    /// The future that the function returns.
    type Future: Future<Output = Result<Progress, BoxError>> + Send + 'a;

    /// Calls the function.
    fn run(self, input: I, state: &'a mut S) -> Self::Future;
}

impl<'a, I, S, F, R> StepFunction<'a, I, S> for F
where
    S: 'a,
    F: FnOnce(I, &'a mut S) -> R + Send,
    R: Future<Output = Result<Progress, BoxError>> + Send + 'a,
{
    type Future = R;

    fn run(self, input: I, state: &'a mut S) -> R {
        self(input, state)
    }
}

type StepFuture<'a> = BoxFuture<'a, Result<Progress, BoxError>>;
type TransactionFunction<C, S> = Box<dyn for<'a> Fn(&'a mut C, &'a mut S) -> StepFuture<'a> + Send + Sync>;
type CallFunction<S> = Box<dyn for<'a> Fn(CallKeys, &'a mut S) -> StepFuture<'a> + Send + Sync>;

/// The action of a step or a compensation.
pub(super) enum Action<C, S> {
    /// Changes the service's database.
    Transaction(TransactionFunction<C, S>),
    /// Calls an external service, without an open SQL transaction.
    Call(CallFunction<S>),
}

impl<C: 'static, S: 'static> Action<C, S> {
    fn transaction<F>(run: F) -> Self
    where
        F: for<'a> StepFunction<'a, &'a mut C, S> + Clone + Sync + 'static,
    {
        Self::Transaction(Box::new(move |sql, state| run.clone().run(sql, state).boxed()))
    }

    fn call<F>(run: F) -> Self
    where
        F: for<'a> StepFunction<'a, CallKeys, S> + Clone + Sync + 'static,
    {
        Self::Call(Box::new(move |keys, state| run.clone().run(keys, state).boxed()))
    }
}

/// A step of a saga. Stored sagas refer to it by its name, which has no `/` and no `:`.
///
/// Its functions may be dropped at any `await`, and called again. After an error the step is retried, like a
/// message whose handler fails.
pub struct Step<C, S> {
    pub(super) name: String,
    pub(super) run: Action<C, S>,
    pub(super) compensation: Option<Action<C, S>>,
    pub(super) limit: Option<Duration>,
    pub(super) key_lifetime: Duration,
}

impl<C, S> Step<C, S> {
    pub(super) fn is_call(&self) -> bool {
        matches!(self.run, Action::Call(_))
    }
}

impl<C: 'static, S: 'static> Step<C, S> {
    /// A step that runs in an SQL transaction. Its changes, its messages and the saga's state are committed
    /// together, exactly once.
    pub fn new<F>(name: &str, run: F) -> Self
    where
        F: for<'a> StepFunction<'a, &'a mut C, S> + Clone + Sync + 'static,
    {
        Self::of(name, Action::transaction(run))
    }

    /// A step that calls an external service, without an SQL transaction. It may be called again after it has
    /// succeeded, with the same keys.
    ///
    /// Raise [`handler_timeout`](crate::ConsumerOptions::handler_timeout) if it takes longer than a minute.
    pub fn call<F>(name: &str, run: F) -> Self
    where
        F: for<'a> StepFunction<'a, CallKeys, S> + Clone + Sync + 'static,
    {
        Self::of(name, Action::call(run))
    }

    fn of(name: &str, run: Action<C, S>) -> Self {
        Self {
            name: name.to_owned(),
            run,
            compensation: None,
            limit: None,
            key_lifetime: KEY_LIFETIME,
        }
    }

    /// Sets the compensation, which undoes the step in an SQL transaction if a later step fails. If the step
    /// calls an external service, there may be nothing to undo.
    #[must_use]
    pub fn compensate<F>(self, run: F) -> Self
    where
        F: for<'a> StepFunction<'a, &'a mut C, S> + Clone + Sync + 'static,
    {
        Self {
            compensation: Some(Action::transaction(run)),
            ..self
        }
    }

    /// As [`compensate`](Self::compensate), with a call to an external service.
    #[must_use]
    pub fn compensate_by_call<F>(self, run: F) -> Self
    where
        F: for<'a> StepFunction<'a, CallKeys, S> + Clone + Sync + 'static,
    {
        Self {
            compensation: Some(Action::call(run)),
            ..self
        }
    }

    /// Sets the step's timeout: the saga abandons the step if it still waits or fails after this time. If it
    /// has waited, or calls an external service, it may have had effects, so its own compensation runs first.
    #[must_use]
    pub fn within(self, limit: Duration) -> Self {
        Self {
            limit: Some(limit),
            ..self
        }
    }

    /// Sets for how long the external service remembers an idempotency key, instead of 23 hours. The time
    /// counts from when the saga reaches the step, or its compensation. A later attempt could repeat the
    /// effect of an earlier one, so the saga waits for an operator instead: see
    /// [`Sagas::repeat_call`](super::Sagas::repeat_call). This also holds for a call that has returned
    /// [`Progress::Waiting`]. Use `Duration::MAX` for a call that is safe to repeat at any time, such as one
    /// that only polls.
    #[must_use]
    pub fn key_lifetime(self, key_lifetime: Duration) -> Self {
        Self { key_lifetime, ..self }
    }
}
