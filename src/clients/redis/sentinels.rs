//! Asks the sentinels whether a server is still the primary.
//!
//! After `SENTINEL FAILOVER`, the old primary takes writes for some seconds more and then discards them. At first only
//! the sentinel that leads the fail-over knows of it, so all sentinels are asked.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until, timeout};

use super::connection::{RedisConnection, RedisLogin};
use super::failure::RedisFailure;
use super::nodes::node_in;
use crate::clients::tls;
use crate::config::{HostPort, QueueServers, RedisSentinel};
use crate::model::delivery::DeliveryError;

const PATIENCE: Duration = Duration::from_secs(2);
/// A sentinel that did not answer in time is left out for this long, so that it does not slow each write.
const REST: Duration = Duration::from_secs(30);
/// Within this time, all sentinels learn of a promotion. They tell each other every two seconds.
const SPREADING: Duration = Duration::from_secs(5);
const MOST_SENTINELS: usize = 16;
/// The steps of a fail-over in which a replica may be promoted, while the sentinel still names the old primary.
const PROMOTING: [&str; 3] = ["select_slave", "send_slaveof_noone", "wait_promotion"];

#[derive(Debug)]
pub(super) struct Sentinels {
    servers: QueueServers,
    settings: RedisSentinel,
    links: Mutex<HashMap<HostPort, SentinelLink>>,
    /// The last number of replicas, and the time until which a missing one may be promoted without our knowledge.
    replicas: Mutex<(usize, Instant)>,
}

#[derive(Debug, Default)]
struct SentinelLink {
    idle: Vec<RedisConnection>,
    rests_until: Option<Instant>,
}

struct SentinelView {
    /// Each fail-over raises this number.
    epoch: u64,
    primary: HostPort,
    is_promoting: bool,
}

type Fields = HashMap<String, String>;

impl Sentinels {
    pub(super) fn new(servers: &QueueServers, settings: &RedisSentinel) -> Arc<Self> {
        Arc::new(Self {
            servers: servers.clone(),
            settings: settings.clone(),
            links: Mutex::default(),
            replicas: Mutex::new((0, Instant::now())),
        })
    }

    /// Waits a moment if a replica has left. A sentinel that does not answer us may have promoted it.
    pub(super) async fn note_replicas(&self, count: usize) {
        let sure_at = {
            let (known, sure_at) = &mut *self.replicas.lock().unwrap_or_else(PoisonError::into_inner);
            if count < std::mem::replace(known, count) {
                *sure_at = Instant::now() + SPREADING;
            }
            *sure_at
        };
        if sure_at > Instant::now() {
            sleep_until(sure_at).await;
        }
    }

    /// The primary that has replaced this server; `None` if no sentinel knows of one.
    ///
    /// # Errors
    /// A replica is being promoted, or no sentinel answers.
    pub(super) async fn successor(&self, server: &HostPort) -> Result<Option<HostPort>, RedisFailure> {
        let known = self.servers.known();
        self.links
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|address, _| known.contains(address));
        let asked: Vec<_> = known.iter().map(|address| Box::pin(self.view_of(address))).collect();
        let mut views: Vec<SentinelView> = join_all(asked).await.into_iter().flatten().collect();
        if views.is_empty() {
            self.links.lock().unwrap_or_else(PoisonError::into_inner).clear();
            let text =
                format!("no sentinel confirms that Redis {server} is still the primary. Remedy: start the sentinels");
            return Err(DeliveryError::unavailable(text).into());
        }
        let newest = views.iter().map(|view| view.epoch).max();
        views.retain(|view| Some(view.epoch) == newest);
        if views.iter().any(|view| view.is_promoting) {
            return Err(replaced(server));
        }
        let is_named = views.iter().any(|view| view.primary == *server);
        Ok(views.pop().filter(|_| !is_named).map(|view| view.primary))
    }

    fn link<T>(&self, address: &HostPort, change: impl FnOnce(&mut SentinelLink) -> T) -> T {
        change(
            self.links
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(address.clone())
                .or_default(),
        )
    }

    async fn view_of(&self, address: &HostPort) -> Option<SentinelView> {
        if self.link(address, |link| link.rests_until > Some(Instant::now())) {
            return None;
        }
        let view = timeout(PATIENCE, self.ask(address)).await;
        if view.is_err() {
            self.link(address, |link| {
                *link = SentinelLink {
                    idle: Vec::new(),
                    rests_until: Some(Instant::now() + REST),
                }
            });
        }
        view.ok()?
    }

    async fn ask(&self, address: &HostPort) -> Option<SentinelView> {
        let idle = self.link(address, |link| {
            link.idle.retain_mut(RedisConnection::is_open);
            link.idle.pop()
        });
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.connect(address).await?,
        };
        // In this order, a promotion between the two questions shows in the second answer.
        let state = connection.ask_if_allowed(&self.question("MASTER")).await.ok()?;
        let primary = connection.ask(&self.question("GET-MASTER-ADDR-BY-NAME")).await.ok()?;
        self.link(address, |link| link.idle.push(connection));
        let state: Fields = state
            .and_then(|state| redis::from_redis_value(state).ok())
            .unwrap_or_default();
        Some(SentinelView {
            epoch: state
                .get("config-epoch")
                .and_then(|epoch| epoch.parse().ok())
                .unwrap_or(0),
            primary: node_in(&primary, address)?,
            is_promoting: state
                .get("failover-state")
                .is_some_and(|step| PROMOTING.contains(&step.as_str())),
        })
    }

    /// Also learns the other sentinels, because `url` may name only one.
    async fn connect(&self, address: &HostPort) -> Option<RedisConnection> {
        let tls = tls::for_servers(&self.servers).ok()?;
        let login = RedisLogin {
            tls: tls.as_ref(),
            username: self.settings.username.as_deref(),
            password: self.settings.password.as_ref(),
            database: "",
            timeout: 2 * PATIENCE,
        };
        let mut connection = RedisConnection::connect(address, login).await.ok()?;
        let others = connection.ask_if_allowed(&self.question("SENTINELS")).await.ok()?;
        let others: Vec<Fields> = others
            .and_then(|others| redis::from_redis_value(others).ok())
            .unwrap_or_default();
        let living = others
            .iter()
            .filter(|other| other.get("flags").is_none_or(|flags| !flags.contains("s_down")));
        let living = living.filter_map(|other| {
            Some(HostPort {
                host: other.get("ip")?.clone(),
                port: other.get("port")?.parse().ok()?,
            })
        });
        self.servers
            .announced
            .set(living.take(MOST_SENTINELS).chain([address.clone()]).collect());
        Some(connection)
    }

    fn question(&self, name: &str) -> redis::Cmd {
        let mut question = redis::cmd("SENTINEL");
        question.arg(name).arg(&self.settings.master);
        question
    }
}

pub(super) fn replaced(server: &HostPort) -> RedisFailure {
    let text = format!("the sentinels replace Redis {server} in a fail-over; tailpost writes to the new primary again");
    DeliveryError::unavailable(text).into()
}
