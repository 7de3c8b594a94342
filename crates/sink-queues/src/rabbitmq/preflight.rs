//! The checks of `tailpost check` for RabbitMQ. AMQP cannot show bindings, so only the default exchange's queues are
//! checked.

use std::collections::BTreeSet;

use lapin::ExchangeKind;
use lapin::options::{ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use tailpost_config::RabbitmqConfig;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use super::SHORT;
use super::connection::AmqpConnection;

pub(crate) async fn check_rabbitmq_sink(
    config: &RabbitmqConfig,
    routing_keys: &BTreeSet<String>,
) -> Result<Vec<Finding>, DeliveryError> {
    let connection = AmqpConnection::connect(&config.servers).await?;
    let name = format!("RabbitMQ {}", config.servers);
    let text = "accepts the credentials; the queues' length limits, TTL and durability are not visible";
    let mut findings = vec![Finding::good(&name, text)];
    findings.extend(non_persistent_warning(config));
    let exchange = Some(&config.exchange).filter(|exchange| exchange.is_constant());
    let names = match exchange.map(ToString::to_string) {
        Some(exchange) if exchange.is_empty() => routing_keys.iter().map(|queue| ("queue", queue.clone())).collect(),
        Some(exchange) => vec![("exchange", exchange)],
        None => Vec::new(),
    };
    for (kind, name) in names {
        let metadata = format!("{kind} {name}");
        if name.len() > SHORT {
            findings.push(Finding::bad(
                metadata,
                format!("the name is too long: expected at most {SHORT} bytes"),
            ));
            continue;
        }
        findings.push(match check_queue_or_exchange_exists(&connection, kind, &name).await {
            Ok(()) => Finding::good(metadata, "exists"),
            Err(error) if error.to_string().contains("NOT_FOUND") => {
                Finding::bad(metadata, diagnosis!("does not exist").with_remedy("create it"))
            }
            Err(error) => Finding::warning(metadata, format!("cannot ask whether it exists: {error}")),
        });
    }
    Ok(findings)
}

pub(crate) fn non_persistent_warning(config: &RabbitmqConfig) -> Option<Finding> {
    let text =
        diagnosis!("`persistent: false`: a restart of the server loses the messages").with_remedy("remove that key");
    (!config.persistent).then(|| Finding::warning(format!("RabbitMQ {}", config.servers), text))
}

/// A passive declaration creates nothing.
async fn check_queue_or_exchange_exists(connection: &AmqpConnection, kind: &str, name: &str) -> lapin::Result<()> {
    let channel = connection.take_or_open_channel().await?;
    if kind == "queue" {
        let options = QueueDeclareOptions {
            passive: true,
            ..QueueDeclareOptions::default()
        };
        return channel
            .queue_declare(name.into(), options, FieldTable::default())
            .await
            .map(drop);
    }
    let options = ExchangeDeclareOptions {
        passive: true,
        ..ExchangeDeclareOptions::default()
    };
    channel
        .exchange_declare(name.into(), ExchangeKind::Direct, options, FieldTable::default())
        .await
}
