//! Explains why librdkafka refuses a setting, or why a broker refuses a transaction.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_config as config;
use tailpost_config::small_file::describe_read_error;

use crate::kafka::provider::KafkaProvider;

/// Explains why a client cannot be created, without quoting the values of its settings.
pub fn explain_client_error(error: &KafkaError, kafka: &config::KafkaConfig) -> String {
    match error {
        KafkaError::ClientConfig(_, description, name, _) => format!("{name}: {}", redact_setting_value(description)),
        KafkaError::ClientCreation(description) => {
            explain_unreadable_file(description, kafka).unwrap_or_else(|| description.clone())
        }
        other => other.to_string(),
    }
}

/// Names the file that `description` is about, if it cannot be opened. OpenSSL's own error does not.
pub(crate) fn explain_unreadable_file(description: &str, kafka: &config::KafkaConfig) -> Option<String> {
    let (name, path) = kafka
        .client_properties()
        .into_iter()
        .find(|(name, _)| name.ends_with(".location") && description.contains(name))?;
    let error = std::fs::File::open(path).err()?;
    // Do not print a value that looks like a key: people paste keys in place of their paths.
    let shown = if path.len() > 150 || path.contains("-----") {
        "its value"
    } else {
        path
    };
    Some(format!(
        "{name}: {shown} cannot be read as a file: {}",
        describe_read_error(error.kind())
    ))
}

/// Replaces librdkafka's error text if it quotes the setting's value, which may be a secret.
pub(crate) fn redact_setting_value(description: &str) -> &str {
    if description.contains("Invalid value") {
        "invalid value"
    } else {
        description
    }
}

/// Advice for the operator on a refused request; `None` if the error code is not a refusal.
pub fn advice_for_rejection(code: RDKafkaErrorCode, transactional_id: &str, service: KafkaProvider) -> Option<String> {
    use RDKafkaErrorCode as Code;
    let is_event_hubs = service == KafkaProvider::EventHubs;
    match code {
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed if is_event_hubs => {
            Some(service.write_permission_remedy().to_owned())
        }
        Code::UnsupportedFeature | Code::UnsupportedVersion if is_event_hubs => Some(
            "use the Premium or Dedicated tier of Event Hubs, or keep the checkpoint in a file, without exactly_once"
                .to_owned(),
        ),
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed if service == KafkaProvider::Msk => {
            Some(service.write_permission_remedy().to_owned())
        }
        Code::TransactionalIdAuthorizationFailed if service == KafkaProvider::Msk => Some(format!(
            "allow the user to use the transactional id `{transactional_id}` (ACL WRITE and DESCRIBE; with IAM, the \
             actions kafka-cluster:DescribeTransactionalId and kafka-cluster:AlterTransactionalId)"
        )),
        Code::TransactionalIdAuthorizationFailed => Some(format!(
            "allow the user to use the transactional id (ACL WRITE and DESCRIBE on TransactionalId \
             `{transactional_id}`)"
        )),
        Code::TopicAuthorizationFailed => {
            Some("allow the user to write to every topic that receives events or checkpoints (ACL WRITE)".to_owned())
        }
        Code::ClusterAuthorizationFailed => {
            Some("allow the user to write idempotently (ACL IDEMPOTENT_WRITE on the cluster)".to_owned())
        }
        Code::InvalidTransactionTimeout => Some(format!(
            "the broker's transaction.max.timeout.ms is less than tailpost's transaction.timeout.ms: {}",
            service.transaction_timeout_remedy()
        )),
        Code::UnsupportedFeature | Code::UnsupportedVersion => {
            Some("the broker does not support transactions: use Kafka 0.11 or later".to_owned())
        }
        _ => None,
    }
}
