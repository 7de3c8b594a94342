//! Builds the sink from the options of Debezium Server's sinks for NATS JetStream, RabbitMQ, SQS, SNS and Redis.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::ConnectorDatabase;
use super::settings::GivenOption;
use super::sink::{PATH, set_tables};
use super::work::ConversionState;
use crate::convert::yaml::{YamlMapping, YamlNode};

/// The conversion of one sink's options.
struct QueueOptions<'a> {
    work: &'a mut ConversionState,
    /// The start of the options' names, such as `sink.redis.`.
    prefix: String,
    config: YamlMapping,
    processors: &'a mut [YamlMapping],
}

/// Builds the sink; `None` if the configuration has no sink for a queue. `ordinary` is as for [`super::sink::sink`].
pub(super) fn sink(
    work: &mut ConversionState,
    processors: &mut [YamlMapping],
    ordinary: Option<(&GivenOption, ConnectorDatabase)>,
) -> Option<YamlMapping> {
    let given = work.settings.get("sink.type")?.clone();
    let theirs = given.value.to_lowercase();
    let (kind, topic_key, convert): (_, _, fn(&mut QueueOptions<'_>)) = match theirs.as_str() {
        "nats-jetstream" => ("nats", "subject", nats),
        "rabbitmq" => ("rabbitmq", "routing_key", rabbitmq),
        "sqs" => ("sqs", "queue", sqs),
        "sns" => ("sns", "topic", sns),
        "redis" => ("redis", "stream", redis),
        _ => return None,
    };
    work.take("sink.type");
    work.taken(&given.option, "spec.sinks[].type");
    let mut options = QueueOptions {
        work,
        prefix: format!("sink.{theirs}."),
        config: YamlMapping::default(),
        processors,
    };
    options.config.set("id", YamlNode::text(kind), "");
    convert(&mut options);
    let QueueOptions {
        work,
        prefix,
        mut config,
        ..
    } = options;
    for (name, given) in work.settings.take_under(&prefix) {
        match ["retr", "timeout", "async", "batch", "buffer", "memory", "heartbeat"]
            .iter()
            .any(|word| name.to_lowercase().contains(word))
        {
            true => work.not_needed(
                &given.option,
                "tailpost batches by itself, and retries until the target takes the event",
            ),
            false => work.unknown(&given.option),
        }
    }
    if let Some((prefix, database)) = ordinary {
        set_tables(work, &mut config, topic_key, prefix, database);
    }
    let mut sink = YamlMapping::default();
    sink.set("type", YamlNode::text(kind), "");
    sink.set("config", YamlNode::Mapping(config), "");
    Some(sink)
}

impl QueueOptions<'_> {
    fn take(&mut self, name: &str) -> Option<GivenOption> {
        self.work.take(&format!("{}{name}", self.prefix))
    }

    fn full_name(&self, name: &str) -> String {
        format!("debezium.{}{name}", self.prefix)
    }

    fn place(&mut self, key: &str, node: YamlNode, option: &str) {
        self.work.place(&mut self.config, PATH, key, node, option);
    }

    /// Copies an option's value to a key.
    fn copy(&mut self, name: &str, key: &str) {
        if let Some(given) = self.take(name) {
            let value = self.work.value(&given);
            self.place(key, YamlNode::text(value), &given.option);
        }
    }

    fn copy_secret(&mut self, name: &str, key: &str) {
        if let Some(given) = self.take(name) {
            let placeholder = self.work.secret(&given);
            self.config.set(key, YamlNode::text(placeholder), &given.option);
        }
    }

    /// Takes an option that becomes a part of `key`.
    fn part(&mut self, name: &str, key: &str) -> Option<String> {
        let given = self.take(name)?;
        self.work.taken(&given.option, &format!("{PATH}.{key}"));
        Some(self.work.value(&given))
    }

    fn is_on(&mut self, name: &str, key: &str) -> bool {
        self.part(name, key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Reports each of these options that is set.
    fn report(&mut self, names: &[&str], report: impl Fn(&mut ConversionState, &str)) {
        for name in names {
            if let Some(given) = self.take(name) {
                report(self.work, &given.option);
            }
        }
    }

    /// Takes the routes out of the processors, so that the sink's own keys decide where an event goes. Returns the
    /// template that gives the same topics, if there is one.
    fn take_routes(&mut self) -> Option<String> {
        let routes: Vec<YamlNode> = self
            .processors
            .iter_mut()
            .filter_map(|processor| processor.remove("route"))
            .collect();
        let template = |route: &YamlNode| match route {
            YamlNode::Mapping(route)
                if route
                    .text_of("regex")
                    .is_none_or(|regex| regex == "(?<routedByValue>.*)") =>
            {
                let field = format!("${{{}}}", route.text_of("by")?);
                let replacement = route.text_of("replacement").unwrap_or("outbox.event.${routedByValue}");
                Some(replacement.replace("${routedByValue}", &field))
            }
            _ => None,
        };
        let first = template(routes.first()?)?;
        routes
            .iter()
            .all(|route| template(route).as_ref() == Some(&first))
            .then_some(first)
    }

    /// Puts the event routers' topics into a key of the sink, after `before`.
    fn topics_into(&mut self, key: &str, before: &str, topics: Option<String>, option: &str) {
        match topics {
            Some(topics) => self.place(key, YamlNode::text(format!("{before}{topics}")), option),
            None => self.work.not_possible(
                option,
                format!("the topics come from a regular expression or from several routers: write them as a template into {PATH}.{key}"),
            ),
        }
    }
}

fn nats(options: &mut QueueOptions<'_>) {
    match options.take("url") {
        Some(given) if given.value.contains('@') => {
            let url = options.work.secret(&given);
            options.config.set("url", YamlNode::text(url), &given.option);
        }
        Some(given) => {
            let url = options.work.value(&given);
            options.place("url", YamlNode::text(url), &given.option);
        }
        None => {
            let url = options.work.ask(
                &options.full_name("url"),
                "NATS_URL",
                "the configuration names no server",
            );
            options.config.set("url", YamlNode::text(url), "");
        }
    }
    options.copy("auth.user", "username");
    options.copy_secret("auth.password", "password");
    options.report(&["auth.jwt", "auth.seed"], |work, option| {
        work.not_possible(
            option,
            format!("put the JWT and the seed into a .creds file, and name it in {PATH}.credentials_file"),
        );
    });
    options.report(
        &["auth.tls.keystore", "auth.tls.keystore.password", "auth.tls.password"],
        |work, option| {
            work.not_possible(
                option,
                format!("export the certificates as PEM files, and name them in {PATH}.tls"),
            );
        },
    );
    options.report(
        &["create-stream", "stream-name", "subjects", "storage"],
        |work, option| {
            work.not_needed(
                option,
                "tailpost creates no stream, and sends to the stream that Debezium Server has created",
            );
        },
    );
    options.work.different(
        "debezium.sink.type",
        "each message has the event's id in `Nats-Msg-Id`, so the stream drops an event that comes twice",
    );
}

fn rabbitmq(options: &mut QueueOptions<'_>) {
    let host = options
        .part("connection.host", "url")
        .unwrap_or_else(|| "localhost".to_owned());
    let is_secure = options.is_on("connection.ssl.enabled", "url");
    let port = options
        .part("connection.port", "url")
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    let vhost = match options.part("connection.virtual.host", "url") {
        Some(vhost) if vhost.contains("${") => format!("/{vhost}"),
        Some(vhost) if vhost != "/" => format!("/{}", utf8_percent_encode(&vhost, NON_ALPHANUMERIC)),
        _ => String::new(),
    };
    let url = format!("{}://{host}{port}{vhost}", if is_secure { "amqps" } else { "amqp" });
    options
        .config
        .set("url", YamlNode::text(url), options.full_name("connection.host"));
    options.copy("connection.username", "username");
    options.copy_secret("connection.password", "password");
    rabbitmq_routing(options);
    if options.part("deliveryMode", "persistent").as_deref() == Some("1") {
        options
            .config
            .set("persistent", YamlNode::flag(false), options.full_name("deliveryMode"));
    }
    options.report(&["autoCreateRoutingKey", "routingKeyDurable"], |work, option| {
        work.different(
            option,
            "tailpost creates no queue: create the queue for a new routing key yourself",
        );
    });
    options.report(&["null.value"], |work, option| {
        work.different(option, "a null value becomes an empty body")
    });
    options.work.different(
        "debezium.sink.type",
        "a message that no queue takes is retried, and is never dropped: bind a queue for each routing key, or set \
         `errors.rejected: skip`",
    );
}

/// Debezium Server uses the topic as the exchange unless one is set, and has a fixed routing key by default.
fn rabbitmq_routing(options: &mut QueueOptions<'_>) {
    let source = options
        .part("routingKey.source", "routing_key")
        .map(|source| source.to_lowercase());
    let is_topic = options.is_on("routingKeyFromTopicName", "routing_key") || source.as_deref() == Some("topic");
    let (exchange, fixed_key) = (options.take("exchange"), options.take("routingKey"));
    let template =
        |work: &mut ConversionState, given: &GivenOption| work.template(given, |text| text.replace('$', "$$"));
    let keeps_routes = is_topic && exchange.is_some();
    let topics = if keeps_routes { None } else { options.take_routes() };
    match exchange {
        Some(given) => {
            let exchange = template(options.work, &given);
            options.place("exchange", YamlNode::text(exchange), &given.option);
        }
        None => options.topics_into(
            "exchange",
            "",
            topics.clone(),
            &format!("{}, by default", options.full_name("exchange")),
        ),
    }
    let by_source = options.full_name("routingKey.source");
    match (is_topic, source.as_deref(), fixed_key) {
        (true, _, unused) => {
            if let Some(given) = unused {
                options.work.not_needed(&given.option, "the topic is the routing key");
            }
            if !keeps_routes {
                options.topics_into("routing_key", "", topics, &by_source);
            }
        }
        (false, Some("key"), _) => {
            options.work.not_possible(
                &by_source,
                format!("write the key's column as a template into {PATH}.routing_key"),
            );
        }
        (false, _, Some(given)) => {
            let key = template(options.work, &given);
            options.place("routing_key", YamlNode::text(key), &given.option);
        }
        (false, _, None) => options.config.set(
            "routing_key",
            YamlNode::text(""),
            format!("{}, by default", options.full_name("routingKey")),
        ),
    }
}

fn aws(options: &mut QueueOptions<'_>) {
    options.copy("region", "region");
    options.copy("endpoint", "endpoint");
    options.copy("credentials.profile", "profile");
    let groups = [
        "fifo.message.group.id",
        "fifo.message.dedup.id.header",
        "message.group.id.header",
        "message.group.id.default",
        "message.group.id.enabled",
    ];
    options.report(&groups, |work, option| {
        work.different(option, "with FIFO, the group is the record's key and the deduplication id is the event's id; `ordering: source` gives one group");
    });
}

/// Sets the account, and returns the name, which is the last part of a queue's URL or a topic's ARN.
fn account_and_name(options: &mut QueueOptions<'_>, given: &GivenOption, separator: char) -> Option<String> {
    let mut parts = given.value.rsplit(separator);
    let (name, account) = (parts.next()?, parts.next()?);
    (account.len() == 12 && !name.contains('$')).then(|| {
        options.config.set("account", YamlNode::text(account), &given.option);
        name.to_owned()
    })
}

fn sqs(options: &mut QueueOptions<'_>) {
    aws(options);
    options.take_routes();
    let option = options.full_name("queue.url");
    let queue = match options
        .take("queue.url")
        .and_then(|given| account_and_name(options, &given, '/'))
    {
        Some(queue) => return options.place("queue", YamlNode::text(queue), &option),
        None => options
            .work
            .ask(&option, "SQS_QUEUE", "tailpost needs the queue's name"),
    };
    options
        .config
        .set("queue", YamlNode::text(queue.replace("${", "${env:")), "");
}

fn sns(options: &mut QueueOptions<'_>) {
    aws(options);
    let (prefix, fixed) = (options.take("topic.arn.prefix"), options.take("topic.arn"));
    if let (Some(_), Some(unused)) = (&prefix, &fixed) {
        options
            .work
            .not_needed(&unused.option, "topic.arn.prefix overrides this option");
    }
    let (is_prefix, given) = (prefix.is_some(), prefix.or(fixed));
    let name = given.as_ref().and_then(|given| account_and_name(options, given, ':'));
    let option = given.map_or_else(|| options.full_name("topic.arn"), |given| given.option);
    match name {
        Some(name) if is_prefix && name.is_empty() => options.work.taken(&option, &format!("{PATH}.account")),
        Some(name) if is_prefix => {
            let topics = options.take_routes();
            options.topics_into("topic", &name, topics, &option);
        }
        Some(name) => {
            options.take_routes();
            options.place("topic", YamlNode::text(name), &option);
        }
        None => {
            let account = options.work.ask(
                &option,
                "AWS_ACCOUNT",
                "tailpost needs the account, and topics' names instead of ARNs",
            );
            options.config.set("account", YamlNode::text(account), "");
        }
    }
}

fn redis(options: &mut QueueOptions<'_>) {
    let address = options.part("address", "url").unwrap_or_else(|| {
        options.work.ask(
            &options.full_name("address"),
            "REDIS_ADDRESS",
            "the configuration names no server",
        )
    });
    let scheme = if options.is_on("ssl.enabled", "url") {
        "rediss"
    } else {
        "redis"
    };
    let database = options
        .part("db.index", "url")
        .map(|index| format!("/{index}"))
        .unwrap_or_default();
    let urls: Vec<String> = address
        .split(',')
        .map(|address| format!("{scheme}://{}{database}", address.trim()))
        .collect();
    options
        .config
        .set("url", YamlNode::text(urls.join(",")), options.full_name("address"));
    options.copy("user", "username");
    options.copy_secret("password", "password");
    if options.is_on("cluster.enabled", "cluster") {
        options
            .config
            .set("cluster", YamlNode::flag(true), options.full_name("cluster.enabled"));
    }
    if options.is_on("wait.enabled", "wait_for_replicas") {
        options.config.set(
            "wait_for_replicas",
            YamlNode::number(1),
            options.full_name("wait.enabled"),
        );
    }
    match options.take("message.format") {
        Some(given) if given.is("extended") => options.work.different(
            &given.option,
            "an entry has the fields `key` and `value` too, but the names of its headers are not in capital letters",
        ),
        Some(given) => options.place("entry", YamlNode::text("compact"), &given.option),
        None => options.config.set(
            "entry",
            YamlNode::text("compact"),
            format!("{}, by default", options.full_name("message.format")),
        ),
    }
    options.report(&["null.key", "null.value"], |work, option| {
        work.different(option, "a compact entry has `default` for a null key or value");
    });
    for (_, given) in options.work.settings.take_under(&format!("{}ssl.", options.prefix)) {
        let remedy = format!(
            "tailpost always verifies the server: name PEM files in {PATH}.tls if the system's certificates do not fit"
        );
        options.work.different(&given.option, remedy);
    }
}
