//! A client of librdkafka: its login, the state of its connections, and its blocking calls.
//!
//! librdkafka reconnects by itself, but with the password and the certificates that it started with. So
//! publisher and subscriber replace a client that has lost all brokers, or whose login is refused.

use std::error::Error;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::client::OAuthToken;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext};
use tokio::select;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_messages::broker::{AUTHORITIES, CERTIFICATE, Failure, KEY, normalize_pem, password, tls};

use crate::failure::is_transient;
use crate::native;
use crate::options::{KafkaOptions, SaslMechanism};
use crate::token::{CurrentToken, TokenProvider};

/// Timeout of a request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Retry delay of a request while a leader or the group's coordinator is chosen.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a call goes on after all brokers were found down. librdkafka tries one address of a host at a
/// time, so it reports that also for a `localhost` whose broker listens only on IPv4.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The state of a client's connections, which librdkafka reports through callbacks.
pub(crate) struct Health {
    servers: String,
    /// The latest error of any connection.
    cause: Mutex<String>,
    failure: watch::Sender<Option<Failure>>,
}

impl Health {
    /// Why the client has to be replaced, if it has.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.borrow().clone()
    }

    /// Records that a broker has answered.
    pub(crate) fn recover(&self) {
        self.failure.send_if_modified(|failure| {
            failure
                .take_if(|failure| matches!(failure, Failure::Unavailable(_)))
                .is_some()
        });
    }

    /// Runs a call, and ends it early if the client cannot connect.
    pub(crate) async fn guard<T>(&self, call: impl Future<Output = T>) -> Result<T, Failure> {
        select! {
            biased;
            result = call => Ok(result),
            failure = self.failed() => Err(failure),
        }
    }

    async fn failed(&self) -> Failure {
        let mut changes = self.failure.subscribe();
        loop {
            let is_refused = changes
                .wait_for(Option::is_some)
                .await
                .is_ok_and(|failure| matches!(*failure, Some(Failure::Refused(_))));
            if !is_refused {
                sleep(RECONNECT_TIME).await;
            }
            if let Some(failure) = self.failure() {
                return failure;
            }
        }
    }

    fn record(&self, code: Code, reason: &str) {
        // The rest of the text has durations and counts, with which each attempt would be logged as a new
        // cause.
        let reason = reason.split(" (after ").next().unwrap_or_default();
        let (servers, mut cause) = (&self.servers, self.cause.lock());
        let failure = match code {
            Code::BrokerTransportFailure | Code::Resolve | Code::OperationTimedOut => {
                return reason.clone_into(&mut cause);
            }
            Code::AllBrokersDown => Failure::Unavailable(format!(
                "cannot connect to Kafka at {servers} ({cause}): check the addresses, that the brokers are running, and whether they \
                 expect TLS or a login"
            )),
            Code::Authentication | Code::SSL => Failure::Refused(format!(
                "Kafka at {servers} refuses the connection ({reason}): check the credentials, and with TLS the brokers' certificates and \
                 their CA in `certificates`"
            )),
            Code::Fatal => Failure::Refused(format!(
                "the Kafka client has failed ({reason}); starting a new one"
            )),
            _ => return,
        };
        self.failure.send_modify(|known| {
            // A refused login also leaves all brokers down, which says less.
            if !matches!(known, Some(Failure::Refused(_))) {
                *known = Some(failure);
            }
        });
    }
}

/// The callbacks of a client. `E` is what a consumer adds.
pub(crate) struct Context<E> {
    health: Arc<Health>,
    token: Option<CurrentToken>,
    pub(crate) extension: E,
}

impl<E: Send + Sync> ClientContext for Context<E> {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    /// librdkafka logs every failed attempt. Relay and consumer log each cause once, with its remedy.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(target: "librdkafka", facility, "{message}");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        tracing::debug!(target: "librdkafka", %error, "{reason}");
        self.health
            .record(error.rdkafka_error_code().unwrap_or(Code::Unknown), reason);
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        Ok(self
            .token
            .as_ref()
            .ok_or("the client has no token provider")?
            .get())
    }
}

/// A producer or a consumer.
pub(crate) struct Client<T: Send + Sync + 'static> {
    /// None only while the client is dropped.
    native: Option<Arc<T>>,
    pub(crate) health: Arc<Health>,
}

impl<T: Send + Sync + 'static> Client<T> {
    /// Creates a client with the current password and certificates, and with these settings of librdkafka. It
    /// connects in the background.
    pub(crate) async fn new<E: Send + Sync>(
        options: &KafkaOptions,
        settings: &[(&str, &str)],
        extension: E,
    ) -> Result<Self, Failure>
    where
        T: FromClientConfigAndContext<Context<E>>,
    {
        options.check()?;
        let mut config = ClientConfig::new();
        config
            .set(
                "bootstrap.servers",
                options.servers.replace(char::is_whitespace, ""),
            )
            .set("client.id", "unanimo")
            .set("allow.auto.create.topics", "false")
            .set("enable.metrics.push", "false")
            .set("reconnect.backoff.max.ms", "1000")
            .set(
                "api.version.request.timeout.ms",
                REQUEST_TIMEOUT.as_millis().to_string(),
            );
        for (name, value) in settings {
            config.set(*name, *value);
        }
        let token = log_in(options, &mut config).await?;
        let protocol = match (config.get("sasl.mechanism").is_some(), options.tls) {
            (false, false) => "plaintext",
            (false, true) => "ssl",
            (true, false) => "sasl_plaintext",
            (true, true) => "sasl_ssl",
        };
        config.set("security.protocol", protocol);
        if let Some(folder) = options.certificates.as_deref().filter(|_| options.tls) {
            add_certificates(folder, &mut config).await?;
        }
        let health = Arc::new(Health {
            servers: options.servers.clone(),
            cause: Mutex::default(),
            failure: watch::Sender::new(None),
        });
        let context = Context {
            health: Arc::clone(&health),
            token,
            extension,
        };
        native::initialize_openssl();
        let native = config.create_with_context(context).map_err(|error| {
            let reason = match error {
                // The error's own text has the value, which may be a secret.
                KafkaError::ClientConfig(_, _, name, _) => format!("librdkafka refuses the value of {name}"),
                error => error.to_string(),
            };
            Failure::Refused(format!("the Kafka options are invalid ({reason})"))
        })?;
        Ok(Self {
            native: Some(Arc::new(native)),
            health,
        })
    }

    /// Runs a blocking call on a thread of its own, so that no runtime waits for it at its shutdown. Retries
    /// transient errors until [`REQUEST_TIMEOUT`]. The call's second argument says whether its result is
    /// still awaited.
    pub(crate) async fn call<R: Send + 'static>(
        &self,
        call: impl Fn(&T, &dyn Fn() -> bool) -> Result<R, Code> + Send + 'static,
    ) -> Result<R, Code> {
        let (native, deadline) = (Arc::clone(self.native()), Instant::now() + REQUEST_TIMEOUT);
        let (sender, result) = oneshot::channel();
        spawn(move || {
            let is_awaited = || !sender.is_closed();
            let mut result = call(&native, &is_awaited);
            while result.as_ref().is_err_and(|code| is_transient(*code)) && is_awaited() {
                thread::sleep(RETRY_DELAY);
                result = call(&native, &is_awaited);
            }
            let _ = sender.send(result);
        });
        let result = timeout_at(deadline, result).await;
        result
            .map_err(|_| Code::OperationTimedOut)?
            .unwrap_or(Err(Code::Fail))
    }

    fn native(&self) -> &Arc<T> {
        self.native.as_ref().expect("only `drop` takes the client")
    }
}

impl<T: Send + Sync + 'static> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.native()
    }
}

impl<T: Send + Sync + 'static> Drop for Client<T> {
    fn drop(&mut self) {
        // The destructor blocks until librdkafka's threads have ended, and a consumer has left its group.
        let native = self.native.take();
        spawn(move || drop(native));
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = thread::Builder::new().name("kafka".to_owned()).spawn(work) {
        tracing::warn!(%error, "cannot start a thread for the Kafka client");
    }
}

/// Adds the settings of SASL, if the options have a login. Returns the token of OAUTHBEARER.
async fn log_in(options: &KafkaOptions, config: &mut ClientConfig) -> Result<Option<CurrentToken>, Failure> {
    let (mechanism, provider) = match (&options.token_provider, options.mechanism) {
        (Some(provider), _) => ("OAUTHBEARER", Some(provider.clone())),
        (None, SaslMechanism::OAuthBearer) => (
            "OAUTHBEARER",
            options.password_file.clone().map(TokenProvider::from_file),
        ),
        (None, SaslMechanism::Plain) => ("PLAIN", None),
        (None, SaslMechanism::ScramSha256) => ("SCRAM-SHA-256", None),
        (None, SaslMechanism::ScramSha512) => ("SCRAM-SHA-512", None),
    };
    if let Some(provider) = provider {
        config.set("sasl.mechanism", mechanism);
        return CurrentToken::start(provider).await.map(Some);
    }
    if let Some(user) = &options.user {
        let password = password(options.password_file.as_deref()).await?;
        config
            .set("sasl.mechanism", mechanism)
            .set("sasl.username", user)
            .set("sasl.password", password.unwrap_or_default());
    }
    Ok(None)
}

async fn add_certificates(folder: &Path, config: &mut ClientConfig) -> Result<(), Failure> {
    // Validates the files first, so that errors name the file and the problem, as for the other brokers.
    tls(Some(folder)).await?;
    for (setting, file) in [
        ("ssl.ca.pem", AUTHORITIES),
        ("ssl.certificate.pem", CERTIFICATE),
        ("ssl.key.pem", KEY),
    ] {
        if let Ok(content) = tokio::fs::read(folder.join(file)).await {
            config.set(setting, String::from_utf8_lossy(&normalize_pem(&content)));
        }
    }
    Ok(())
}
