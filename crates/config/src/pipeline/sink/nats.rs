//! The settings of a sink of type `nats`.

use std::path::PathBuf;

use secrecy::SecretString;

use super::encoding::EncodableParts;
use super::queue::{self, RequestSizes, ServerUrlSyntax};
use crate::key::{Section, boolean, describe_text_format, file_path, integer, keys, secret, validated_text};
use crate::pipeline::{QueueServers, QueueTarget, SinkConfig};
use crate::reader::{ConfigField, ConfigReader, ReadResult};

#[derive(Debug, Clone)]
pub enum NatsLogin {
    Token(SecretString),
    /// The seed of a user's NKey.
    Nkey(SecretString),
    /// A file with a user's JWT and seed. It is read for each connection.
    CredentialsFile(PathBuf),
}

const URLS: ServerUrlSyntax = ServerUrlSyntax {
    plain: ("nats", 4222),
    secure: ("tls", 4222),
    allows_path: str::is_empty,
    expected: "`nats://host:4222` or `tls://host:4222`, comma separated",
    meaning: "The servers, as `nats://host:4222` or `tls://host:4222`, with commas between them.",
};

const SIZES: RequestSizes = RequestSizes {
    batch: 256,
    largest_batch: 10_000,
    concurrency: 8,
};

keys! {
    #[derive(Debug, Clone)]
    pub struct NatsConfig from NatsKeys {
        servers: QueueServers = queue::servers_section(URLS),
        // A way to log in other than user name and password.
        login: Option<NatsLogin> = LoginKeys::section().and_then(choose_login),
        /// With `false`, tailpost uses core NATS, which [loses](../connect/queues.md#guarantees) a message if no
        /// subscriber is connected.
        jetstream: bool = boolean().with_default(true),
        /// The stream that must store the messages.
        stream: Option<String> = validated_text(describe_text_format("text", r"^[^\s.*>/\\]+$"), STREAM, is_valid_stream_name).optional(),
        // The text before the event's id in `Nats-Msg-Id`.
        id_prefix: String = queue::define_dedup_id_prefix_key(),
        on_no_reader: queue::OnNoReader = queue::define_on_no_reader_key(),
        /// The most events of [one ordering key](../connect/queues.md#a-busy-key) that are sent together, in order.
        max_in_flight_per_key: usize = integer(1..=1000).with_default(1000),
        /// Sends a key's events together also to a single server before 2.12.4. Set it only if the stream will never
        /// have a mirror, and its account has no storage limit.
        runs_on_old_server: bool = boolean().with_default(false),
    }
}

keys! {
    struct LoginKeys {
        /// The token to log in with.
        token: Option<SecretString> = secret("text").map(SecretString::from).optional(),
        /// The seed of the user's NKey, which begins with `SU`.
        nkey_seed: Option<SecretString> = secret("text").map(SecretString::from).optional(),
        /// The user's `.creds` file, which is read for each connection.
        credentials_file: Option<PathBuf> = file_path().optional(),
    }
}

const STREAM: &str = "a stream's name, without spaces, `.`, `*`, `>` or slashes";
const ONE_LOGIN: &str = "is a second way to log in: set only one of a user name, `token`, `nkey_seed` and \
                         `credentials_file`";

fn is_valid_stream_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c))
}

pub(super) fn nats_section() -> Section<SinkConfig> {
    let nats = NatsKeys::section().with_cross_key_check(|reader, _, keys| {
        let has_user = matches!(&keys.servers.value, Ok(servers) if servers.username.is_some());
        keys.login.reject_if_set_but_not_allowed(!has_user, reader, ONE_LOGIN);
        let (jetstream, unused) = (
            keys.jetstream.value.unwrap_or(true),
            "has no effect with `jetstream: false`",
        );
        keys.stream.reject_if_set_but_not_allowed(jetstream, reader, unused);
        keys.runs_on_old_server
            .reject_if_set_but_not_allowed(jetstream, reader, unused);
        let has_runs = !matches!(keys.max_in_flight_per_key.value, Ok(1));
        keys.runs_on_old_server.reject_if_set_but_not_allowed(
            has_runs,
            reader,
            "has no effect with `max_in_flight_per_key: 1`",
        );
    });
    queue::queue_sink_section(
        nats.map_to_settings().map(QueueTarget::Nats),
        "subject",
        SIZES,
        EncodableParts::Value,
    )
}

fn choose_login(
    reader: &mut ConfigReader<'_>,
    _: &ConfigField<'_>,
    mut keys: LoginKeys,
) -> ReadResult<Option<NatsLogin>> {
    let is_first = !keys.token.is_set() && !keys.nkey_seed.is_set();
    keys.nkey_seed
        .reject_if_set_but_not_allowed(!keys.token.is_set(), reader, ONE_LOGIN);
    keys.credentials_file
        .reject_if_set_but_not_allowed(is_first, reader, ONE_LOGIN);
    let logins = [
        keys.token.value?.map(NatsLogin::Token),
        keys.nkey_seed.value?.map(NatsLogin::Nkey),
        keys.credentials_file.value?.map(NatsLogin::CredentialsFile),
    ];
    Ok(logins.into_iter().flatten().next())
}
