//! Keeps Kafka clients supplied with tokens for SASL `OAUTHBEARER`.
//!
//! librdkafka asks for a token only while a client is polled, and a client that waits for metadata is not. So one thread
//! for each login fetches the tokens ahead of time, and hands them to all clients with that login.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

use tailpost_config as config;
use tailpost_config::KafkaLogin;
use tailpost_config::backoff::Backoff;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tokio::runtime::Builder;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::known_brokers::KnownBrokers;
use super::native::token::{HasNativeClient, KafkaToken, LivingClients, RegisteredClient};
use crate::aws;
use crate::certificate_renewal::CertificateFileStamps;
use crate::http::oauth;
use crate::kafka::brokers::BootstrapBrokers;

const FIRST_WAIT: Duration = Duration::from_millis(250);
const MAX_WAIT: Duration = Duration::from_secs(10);
/// The shortest time between two tokens while the brokers refuse them.
const TOKEN_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// For how long after an expired token was replaced a broker's refusal may still be about that token.
const LATE_REFUSAL: Duration = Duration::from_secs(30);

/// The feeds of all logins.
#[derive(Default)]
struct TokenRenewers(Vec<Weak<TokenRenewer>>);

/// A Kafka client that gets tokens for as long as it lives, if its sink has `auth`. It also gets forgotten brokers back.
pub struct TokenRenewingClient<T> {
    client: RegisteredClient<T>,
    /// librdkafka reads these files only once.
    pub certificates: CertificateFileStamps,
    _feed: Option<Arc<TokenRenewer>>,
    _brokers: Arc<KnownBrokers>,
}

impl<T: HasNativeClient> TokenRenewingClient<T> {
    pub fn new(client: T, kafka: &config::KafkaConfig) -> Self {
        let feed = TokenFeed::join(kafka).map(|TokenFeed(feed)| feed);
        let mut client = RegisteredClient::new(client);
        if let Some(state) = feed.as_deref().map(TokenRenewer::lock_state) {
            state.clients.add(&mut client);
            if let Some(token) = state.token_or_permanent_error() {
                client.set_token_or_failure(token);
            }
        }
        let brokers = KnownBrokers::find_or_start(&BootstrapBrokers::from_config(kafka));
        brokers.clients.add(&mut client);
        Self {
            client,
            certificates: CertificateFileStamps::from_kafka_config(kafka),
            _feed: feed,
            _brokers: brokers,
        }
    }
}

impl<T> Deref for TokenRenewingClient<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.client.client()
    }
}

/// Keeps a login's tokens coming for as long as it lives.
pub struct TokenFeed(Arc<TokenRenewer>);

impl TokenFeed {
    /// `None` unless the sink logs in with tokens.
    pub fn join(kafka: &config::KafkaConfig) -> Option<Self> {
        let login = kafka.token_login()?;
        Some(Self(kafka.memory.with_shared_cache(|feeds| {
            TokenRenewer::find_or_start(feeds, &kafka.brokers, login)
        })))
    }

    /// The client's first message of RFC 7628, once there is a valid token. Cancel safe.
    ///
    /// # Errors
    /// The token's issuer refuses the login for good.
    pub async fn wait_for_login_message(&self) -> Result<String, Diagnosis> {
        loop {
            if let Some(token) = self.0.lock_state().token_or_permanent_error() {
                let KafkaToken { value, extensions, .. } = token.map_err(Diagnosis::clone)?;
                let extensions = String::from_iter(
                    extensions
                        .iter()
                        .flat_map(|(name, value)| [name.as_str(), "=", value, "\x01"]),
                );
                return Ok(format!("n,,\x01auth=Bearer {value}\x01{extensions}\x01"));
            }
            sleep(FIRST_WAIT).await;
        }
    }
}

/// Why the clients of these brokers have no valid token, if a failure to fetch one is the cause.
pub(crate) fn token_fetch_error(brokers: &BootstrapBrokers) -> Option<DeliveryError> {
    token_renewers_for(brokers).iter().find_map(|feed| {
        let state = feed.lock_state();
        state.failure.clone().filter(|_| state.valid_token().is_none())
    })
}

/// Whether a broker's refusal may be about a token that has expired, which the next token mends.
pub(crate) fn token_may_have_expired(brokers: &BootstrapBrokers) -> bool {
    token_renewers_for(brokers)
        .iter()
        .any(|feed| feed.lock_state().token_may_have_expired())
}

/// Asks for new tokens, because these brokers have refused a login.
pub(crate) fn request_new_tokens(brokers: &BootstrapBrokers) {
    for feed in token_renewers_for(brokers) {
        feed.lock_state().is_refused = true;
        if let KafkaLogin::AwsIam(identity) = &feed.login {
            aws::force_credential_renewal(identity);
        }
    }
}

/// Whether a client logs in to these brokers with tokens.
pub(crate) fn uses_token_login(brokers: &BootstrapBrokers) -> bool {
    !token_renewers_for(brokers).is_empty()
}

fn token_renewers_for(brokers: &BootstrapBrokers) -> Vec<Arc<TokenRenewer>> {
    let feeds = brokers.memory.with_shared_cache(|TokenRenewers(feeds)| feeds.clone());
    let alive = feeds.iter().filter_map(Weak::upgrade);
    alive.filter(|feed| feed.brokers == **brokers).collect()
}

/// The tokens of one login. Its thread ends when the last client is gone.
struct TokenRenewer {
    brokers: String,
    login: KafkaLogin,
    state: Mutex<TokenRenewerState>,
    _stop: DropGuard,
}

#[derive(Default)]
struct TokenRenewerState {
    clients: LivingClients,
    token: Option<KafkaToken>,
    /// The failure of the last attempt to fetch a token.
    failure: Option<DeliveryError>,
    /// When a token was last replaced only at its end, or after a failed attempt.
    replaced_late: Option<Instant>,
    /// Whether a broker has refused the present token.
    is_refused: bool,
}

impl TokenRenewerState {
    fn valid_token(&self) -> Option<&KafkaToken> {
        self.token.as_ref().filter(|token| token.end > SystemTime::now())
    }

    /// A token that could not be renewed counts too. In its last seconds, a client logs in again and again, and the
    /// broker refuses that.
    fn token_may_have_expired(&self) -> bool {
        let was_late = self.replaced_late.is_some_and(|at| at.elapsed() < LATE_REFUSAL);
        self.valid_token().is_none() || self.failure.is_some() || was_late
    }

    /// The token for the clients. Without a valid token, a final refusal becomes their error.
    fn token_or_permanent_error(&self) -> Option<Result<&KafkaToken, &Diagnosis>> {
        let refusal = self
            .failure
            .as_ref()
            .filter(|error| error.kind == DeliveryErrorKind::Refused);
        self.valid_token().map(Ok).or(refusal.map(|error| Err(&error.text)))
    }

    fn store_fetch_result(&mut self, fetched: Result<KafkaToken, DeliveryError>) {
        match fetched {
            Ok(token) => {
                // The provider counts whole seconds, so its token can end a second before ours.
                let is_late = |old: &KafkaToken| old.end < SystemTime::now() + Duration::from_secs(1);
                let old = self.token.replace(token);
                if old.is_some_and(|old| is_late(&old) || self.failure.is_some()) {
                    self.replaced_late = Some(Instant::now());
                }
                if self.failure.take().is_some() {
                    tracing::info!("got a token for Kafka again");
                }
            }
            Err(error) => {
                let text = diagnosis!("cannot get a token for Kafka: {}", error.text);
                if self.failure.as_ref().is_none_or(|known| known.text != text) {
                    log_failure!(warn, error = text, "the authentication to Kafka has no new token");
                }
                self.failure = Some(DeliveryError { text, ..error });
            }
        }
        if let Some(token) = self.token_or_permanent_error() {
            self.clients.set_token_or_failure(token);
        }
    }
}

impl TokenRenewer {
    fn find_or_start(TokenRenewers(feeds): &mut TokenRenewers, brokers: &str, login: &KafkaLogin) -> Arc<Self> {
        feeds.retain(|feed| feed.strong_count() > 0);
        let mut alive = feeds.iter().filter_map(Weak::upgrade);
        if let Some(feed) = alive.find(|feed| feed.brokers == brokers && feed.login == *login) {
            return feed;
        }
        let stop = CancellationToken::new();
        let feed = Arc::new(Self {
            brokers: brokers.to_owned(),
            login: login.clone(),
            state: Mutex::default(),
            _stop: stop.clone().drop_guard(),
        });
        feeds.push(Arc::downgrade(&feed));
        // Clients are also made and used where no runtime is, or where it is blocked.
        let renewing = stop.run_until_cancelled_owned(keep_token_renewed(Arc::downgrade(&feed), login.clone()));
        let thread = std::thread::Builder::new().name("kafka-tokens".to_owned());
        let known = Arc::downgrade(&feed);
        let started = thread.spawn(move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(renewing).unwrap_or_default(),
            Err(error) => known
                .upgrade()
                .into_iter()
                .for_each(|feed| feed.record_thread_start_failure(&error)),
        });
        if let Err(error) = started {
            feed.record_thread_start_failure(&error);
        }
        feed
    }

    fn record_thread_start_failure(&self, error: &std::io::Error) {
        let text = format!("cannot start the thread that fetches tokens: {error}");
        self.lock_state().store_fetch_result(Err(DeliveryError::refused(text)));
    }

    fn lock_state(&self) -> MutexGuard<'_, TokenRenewerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fetches a new token whenever half of the last one's life is over, or a broker has refused it.
async fn keep_token_renewed(feed: Weak<TokenRenewer>, login: KafkaLogin) {
    let (mut backoff, mut encodes) = (Backoff::with_doubling_delay(FIRST_WAIT, MAX_WAIT), false);
    loop {
        let asked = SystemTime::now();
        let (fetched, extensions) = match &login {
            KafkaLogin::Oauth(client) => (
                Box::pin(oauth::fetch_token(client, &mut encodes)).await,
                client.extensions.clone(),
            ),
            KafkaLogin::AwsIam(identity) => (Box::pin(aws::tokens::create_msk_token(identity)).await, Vec::new()),
        };
        let next = match &fetched {
            Ok((_, life)) => asked + *life / 2,
            Err(_) => SystemTime::now() + backoff.next_delay(),
        };
        if fetched.is_ok() {
            backoff.reset();
        }
        let token = fetched.map(|(value, life)| KafkaToken {
            value,
            end: asked + life,
            extensions,
        });
        match feed.upgrade() {
            Some(feed) => feed.lock_state().store_fetch_result(token),
            None => return,
        }
        // Tokens end by the wall clock, which also moves while the machine is suspended.
        while let Ok(rest) = next.duration_since(SystemTime::now()) {
            sleep(rest.min(TOKEN_RETRY_INTERVAL)).await;
            if feed
                .upgrade()
                .is_some_and(|feed| std::mem::take(&mut feed.lock_state().is_refused))
            {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_counts_as_possibly_expired_during_and_just_after_a_failed_renewal() {
        let token = || KafkaToken {
            value: "token".to_owned(),
            end: SystemTime::now() + Duration::from_secs(3600),
            extensions: Vec::new(),
        };
        let mut state = TokenRenewerState::default();
        state.store_fetch_result(Ok(token()));
        state.store_fetch_result(Ok(token()));
        assert!(!state.token_may_have_expired());
        state.store_fetch_result(Err(DeliveryError::unavailable("away".to_owned())));
        assert!(state.token_may_have_expired());
        state.store_fetch_result(Ok(token()));
        assert!(state.token_may_have_expired());
    }
}
