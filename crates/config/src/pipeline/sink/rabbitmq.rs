//! The settings of a sink of type `rabbitmq`.

use super::encoding::EncodableParts;
use super::queue::{self, RequestSizes, ServerUrlSyntax};
use crate::key::{ConfigValueParser, Section, boolean, describe_text_format, keys, validated_text};
use crate::pipeline::template::template_with_metadata_parser;
use crate::pipeline::{QueueServers, QueueTarget, SinkConfig};
use crate::syntax::template::{Template, TemplatePart};

const URLS: ServerUrlSyntax = ServerUrlSyntax {
    plain: ("amqp", 5672),
    secure: ("amqps", 5671),
    allows_path: |vhost| vhost.len() <= 255,
    expected: "`amqp://host:5672/vhost` or `amqps://host:5671/vhost`, comma separated",
    meaning: "The servers, as `amqp://host:5672/vhost` or `amqps://host:5671/vhost`, with commas between them.",
};

const SIZES: RequestSizes = RequestSizes {
    batch: 256,
    largest_batch: 10_000,
    concurrency: 8,
};

keys! {
    #[derive(Debug, Clone)]
    pub struct RabbitmqConfig from RabbitmqKeys {
        servers: QueueServers = queue::servers_section(URLS),
        // The template for the exchange, whose name has no slash.
        /// The exchange, which must exist.
        exchange: Template = exchange_parser().with_computed_default(|_| Template::empty()).with_documented_default("the default exchange"),
        /// The content type for records without the header `content-type`.
        content_type: String = validated_text(describe_text_format("text", "^.{1,255}$"), "a content type of 1 to 255 bytes", |text| {
            (1..=255).contains(&text.len())
        })
        .with_default("application/json"),
        /// Whether a durable queue writes the messages to disk before it confirms them.
        persistent: bool = boolean().with_default(true),
        max_in_flight_per_key: usize = queue::define_max_in_flight_per_key(SIZES),
    }
}

pub(super) fn rabbitmq_section() -> Section<SinkConfig> {
    let rabbitmq = RabbitmqKeys::section().map_to_settings().map(QueueTarget::Rabbitmq);
    queue::queue_sink_section(rabbitmq, "routing_key", SIZES, EncodableParts::Value)
}

fn exchange_parser() -> ConfigValueParser<Template> {
    template_with_metadata_parser().and_then(|reader, field, template| {
        let has_slash = |part: &TemplatePart| matches!(part, TemplatePart::Literal(text) if text.contains('/'));
        if template.parts().iter().any(has_slash) {
            Err(reader.refuse_value(field, "the exchange's name has a slash: expected a name without `/`"))
        } else {
            Ok(template)
        }
    })
}
