//! Recognises a managed Kafka service by its brokers' names, and words each remedy for that service.

use rdkafka::metadata::{Metadata, MetadataBroker};
use tailpost_config::pipeline::is_event_hubs_host;

/// The provider that runs the Kafka cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KafkaProvider {
    /// No known service: the operator can change every setting of the brokers.
    SelfManaged,
    Msk,
    ConfluentCloud,
    EventHubs,
}

impl KafkaProvider {
    /// Recognises the service by the addresses in the pipeline file. Used until a broker has answered.
    pub fn from_addresses(brokers: &str) -> Self {
        Self::from_hosts(brokers.split(',').map(|address| {
            let address = address.trim();
            address.rsplit_once(':').map_or(address, |(host, _port)| host)
        }))
    }

    /// Recognises the service by the brokers' advertised names, which works behind a DNS alias too. `None` if the
    /// metadata lists no broker.
    pub(crate) fn from_metadata(metadata: &Metadata) -> Option<Self> {
        let brokers = metadata.brokers();
        (!brokers.is_empty()).then(|| Self::from_hosts(brokers.iter().map(MetadataBroker::host)))
    }

    fn from_hosts<'a>(mut hosts: impl Iterator<Item = &'a str>) -> Self {
        hosts.find_map(Self::from_host).unwrap_or(Self::SelfManaged)
    }

    fn from_host(host: &str) -> Option<Self> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        if host.ends_with(".confluent.cloud") {
            return Some(Self::ConfluentCloud);
        }
        if is_event_hubs_host(&host) {
            return Some(Self::EventHubs);
        }
        // EC2 machines and load balancers share the domain. MSK has its own label in front of the region.
        let in_aws = host.trim_end_matches(".cn").strip_suffix(".amazonaws.com")?;
        matches!(in_aws.rsplit('.').nth(1)?, "kafka" | "kafka-serverless").then_some(Self::Msk)
    }

    /// The service's name for messages; `None` for a self-managed cluster.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Self::SelfManaged => None,
            Self::Msk => Some("Amazon MSK"),
            Self::ConfluentCloud => Some("Confluent Cloud"),
            Self::EventHubs => Some("Azure Event Hubs"),
        }
    }

    pub(crate) fn login_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => {
                "check the type, username and password in the sink's `auth` (or sasl.mechanism, sasl.username and \
                 sasl.password in client_conf)"
            }
            Self::Msk => {
                "set the sink's `auth` to the type scram-sha-512, with the username and password of a secret that is \
                 associated with the MSK cluster; or log in with IAM by `auth: {type: aws-iam}`"
            }
            Self::ConfluentCloud => {
                "set the sink's `auth` to the type plain, with an API key of this Confluent Cloud cluster as the username, and \
                 its secret as the password"
            }
            Self::EventHubs => {
                "set the sink's `auth` to the type plain, with $ConnectionString as the username, and the connection string \
                 of the Event Hubs namespace as the password"
            }
        }
    }

    pub fn advertised_address_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => "correct advertised.listeners of the brokers, or name another listener in `brokers`",
            Self::Msk => {
                "open this port in the security group of the MSK cluster, and connect from its VPC or turn on its public access"
            }
            Self::ConfluentCloud => {
                "make sure that DNS resolves each broker's name and the firewall allows the connection; with private \
                 networking, Confluent Cloud needs wildcard DNS records"
            }
            Self::EventHubs => {
                "allow this machine in the network settings of the Event Hubs namespace, and open port 9093"
            }
        }
    }

    pub fn write_permission_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => {
                "allow the user to write to the topic (ACL WRITE, and IDEMPOTENT_WRITE on older brokers)"
            }
            Self::Msk => {
                "allow the user to write to the topic (ACL WRITE; with IAM, the actions kafka-cluster:WriteData and \
                 kafka-cluster:WriteDataIdempotently)"
            }
            Self::ConfluentCloud => {
                "give the owner of the API key the role DeveloperWrite or the ACL WRITE on the topic"
            }
            Self::EventHubs => "add the Send claim to the shared access policy of Event Hubs",
        }
    }

    pub fn message_size_limit_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged | Self::Msk => "raise max.message.bytes of the topic",
            Self::ConfluentCloud => {
                "raise max.message.bytes of the topic, as far as the Confluent Cloud cluster type allows"
            }
            Self::EventHubs => "use an Event Hubs tier that accepts larger events",
        }
    }

    pub fn request_size_limit_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => "raise socket.request.max.bytes of the brokers",
            Self::Msk => "raise socket.request.max.bytes in the MSK configuration",
            Self::ConfluentCloud => {
                "give the event up and write a smaller one, since Confluent Cloud has no setting for this limit"
            }
            Self::EventHubs => {
                "if your Event Hubs tier accepts larger events, set message.max.bytes in client_conf to the tier's limit"
            }
        }
    }

    pub(crate) fn replica_shortage_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => {
                "start the brokers that have the other replicas, or lower min.insync.replicas of the topic"
            }
            Self::Msk => {
                "wait until MSK has restarted its brokers, or lower min.insync.replicas of the topic or in the MSK configuration"
            }
            Self::ConfluentCloud => {
                "wait until Confluent Cloud has restored the replicas, or set min.insync.replicas of the topic to 1"
            }
            Self::EventHubs => "wait: Event Hubs manages the replicas, and has no setting for them",
        }
    }

    pub(crate) fn transaction_timeout_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => {
                "raise transaction.max.timeout.ms on the brokers, or lower transaction.timeout.ms in client_conf"
            }
            Self::Msk => {
                "raise transaction.max.timeout.ms in the MSK configuration, or lower transaction.timeout.ms in client_conf"
            }
            Self::ConfluentCloud | Self::EventHubs => {
                "lower transaction.timeout.ms in client_conf, because this managed service does not let you raise \
                 its limit"
            }
        }
    }

    pub(crate) fn compacted_topic_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged | Self::Msk => "create it by hand with cleanup.policy=compact",
            Self::ConfluentCloud => {
                "create it by hand with cleanup.policy=compact, or set replication_factor in the checkpoint settings \
                 to 3, which Confluent Cloud requires"
            }
            Self::EventHubs => "create an event hub of this name with the cleanup policy Compact",
        }
    }

    /// The advice of `tailpost check` for a topic that does not exist and that the pipeline does not create.
    pub fn missing_topic_remedy(self) -> &'static str {
        match self {
            Self::SelfManaged => {
                "create the topic, set create_topics, or turn on auto.create.topics.enable on the brokers"
            }
            Self::Msk => {
                "create the topic, set create_topics, or set auto.create.topics.enable=true in the MSK configuration"
            }
            Self::ConfluentCloud => {
                "create the topic in Confluent Cloud, or set create_topics with replication_factor 3"
            }
            Self::EventHubs => "create an event hub of this name in the namespace",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::KafkaProvider::{ConfluentCloud, EventHubs, Msk, SelfManaged};
    use super::*;

    #[test]
    fn a_service_is_recognised_by_a_broker_name() {
        for (host, service) in [
            ("b-1.shop.ab12cd.c2.kafka.eu-west-1.amazonaws.com", Msk),
            ("b-2-public.shop.ab12cd.c2.kafka.cn-north-1.amazonaws.com.cn", Msk),
            ("boot-ab12cd.c2.kafka-serverless.us-east-1.amazonaws.com", Msk),
            ("b3-pkc-ab12c.us-east-1.aws.confluent.cloud", ConfluentCloud),
            (
                "lkc-ab12c-0001.use1-az1.ab12c.us-east-1.aws.glb.confluent.cloud.",
                ConfluentCloud,
            ),
            ("Shop.ServiceBus.Windows.Net", EventHubs),
            ("shop.servicebus.chinacloudapi.cn", EventHubs),
            ("ec2-192-0-2-1.eu-west-1.compute.amazonaws.com", SelfManaged),
            ("kafka.ab12cd.elb.eu-west-1.amazonaws.com", SelfManaged),
            ("kafka.confluent.cloud.example.org", SelfManaged),
            ("myconfluent.cloud", SelfManaged),
            ("amazonaws.com", SelfManaged),
            ("", SelfManaged),
        ] {
            assert_eq!(KafkaProvider::from_hosts([host].into_iter()), service, "{host}");
        }
    }

    #[test]
    fn a_service_is_recognised_from_addresses_with_a_port_or_a_protocol() {
        for (brokers, service) in [
            ("kafka:9092, SASL_SSL://shop.servicebus.windows.net:9093", EventHubs),
            ("pkc-ab12c.us-east-1.aws.confluent.cloud", ConfluentCloud),
            ("[::1]:9092,127.0.0.1:9092", SelfManaged),
        ] {
            assert_eq!(KafkaProvider::from_addresses(brokers), service, "{brokers}");
        }
    }

    #[test]
    fn error_advice_for_managed_kafka_mentions_no_broker_setting_that_users_cannot_change() {
        for service in [ConfluentCloud, EventHubs] {
            let remedies = [
                service.advertised_address_remedy(),
                service.request_size_limit_remedy(),
                service.transaction_timeout_remedy(),
                service.missing_topic_remedy(),
            ]
            .join("\n");
            for setting in [
                "advertised.listeners",
                "socket.request",
                "transaction.max",
                "auto.create",
            ] {
                assert!(!remedies.contains(setting), "{remedies}");
            }
        }
    }
}
