//! Which servers of a NATS, RabbitMQ or Redis installation a connection tries, and in which order.

use rand::seq::SliceRandom;
use tailpost_config::{HostPort, QueueServers};

#[derive(Clone, Default)]
struct LearntServers {
    announced: Vec<HostPort>,
    is_order_in_doubt: bool,
}

/// The servers of the pipeline file, and then the announced ones.
pub fn known_addresses(servers: &QueueServers) -> Vec<HostPort> {
    let learnt = servers
        .memory
        .with_private_cache(|learnt: &mut LearntServers| learnt.clone());
    let further = learnt
        .announced
        .into_iter()
        .filter(|server| !servers.addresses.contains(server));
    let mut all: Vec<HostPort> = servers.addresses.iter().cloned().chain(further).collect();
    if learnt.is_order_in_doubt {
        all.shuffle(&mut rand::rng());
    }
    all
}

/// Notes the further servers that a cluster has named. They can be asked when the others are gone.
pub(crate) fn set_announced_servers(servers: &QueueServers, announced: Vec<HostPort>) {
    servers
        .memory
        .with_private_cache(|learnt: &mut LearntServers| learnt.announced = announced);
}

/// Notes whether the first server that answers may be unfit. Each connection then begins with a random one.
pub fn set_randomize_first_server(servers: &QueueServers, is_in_doubt: bool) {
    servers
        .memory
        .with_private_cache(|learnt: &mut LearntServers| learnt.is_order_in_doubt = is_in_doubt);
}
