//! The key `auth` of a database and of a Kafka sink, and the keys that select AWS credentials.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};
use tailpost_core::client_cache::ClientCache;

use super::http_client::base_url_parser;
use super::tls::define_tls_key;
use crate::dsn::{MongodbDsn, MysqlDsn, PostgresDsn};
use crate::key::{
    ConfigKey, ConfigValueParser, HOUR, SECOND, Section, TypeTagKey, TypeTagVariant, constant_section,
    describe_text_format, duration, file_path, free_form_mapping, free_form_mapping_with_reader, keys, list,
    non_empty_text, secret, text, validated_text,
};
use crate::pipeline::TlsSettings;

keys! {
    /// Selects AWS credentials and a region. What is `None` is found as the AWS tools find it.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AwsIdentity from AwsIdentityKeys {
        /// The AWS region.
        region: Option<String> = aws_region_parser().optional().with_documented_default("`AWS_REGION`, or the profile's region"),
        /// The profile with the [credentials](../connect/managed-services.md#aws-credentials).
        profile: Option<String> = non_empty_text().optional().with_documented_default("`AWS_PROFILE`, or `default`"),
        memory: ClientCache = client_cache_section(),
    }
}

/// Where a database's password comes from. It is fetched again for each connection.
#[derive(Clone)]
pub enum PasswordSource {
    File(PathBuf),
    Command {
        /// The program and its arguments; never empty.
        run: Vec<String>,
        timeout: Duration,
    },
    /// A token for RDS and Aurora.
    AwsIam(AwsIdentity),
}

/// Leaves out a command's arguments, which can be secrets.
impl fmt::Display for PasswordSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the file `{}`", path.display()),
            Self::Command { run, .. } => write!(f, "the command `{}`", run.first().map_or("", String::as_str)),
            Self::AwsIam(_) => f.write_str("AWS IAM"),
        }
    }
}

impl fmt::Debug for PasswordSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The key `auth` of a Kafka sink.
#[derive(Debug, Clone)]
pub enum KafkaAuth {
    Password {
        /// The name of the SASL mechanism, such as `SCRAM-SHA-512`.
        mechanism: &'static str,
        username: String,
        password: SecretString,
    },
    Token(KafkaLogin),
}

/// Where the tokens for Kafka's `OAUTHBEARER` come from.
#[derive(Debug, Clone, PartialEq)]
pub enum KafkaLogin {
    Oauth(Box<OauthClient>),
    /// Tokens for Amazon MSK.
    AwsIam(AwsIdentity),
}

pub(in crate::pipeline) fn aws_identity_section() -> Section<AwsIdentity> {
    AwsIdentityKeys::section().map_to_settings()
}

pub(in crate::pipeline) fn client_cache_section() -> Section<ClientCache> {
    Section::new(Vec::new(), |reader, _| Ok(reader.environment.new_client_cache()))
}

fn aws_region_parser() -> ConfigValueParser<String> {
    validated_text(
        describe_text_format("text", "^[a-z0-9-]+$"),
        "a region such as `eu-west-1`",
        |name| {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            !name.is_empty() && name.bytes().all(is_allowed)
        },
    )
}

keys! {
    struct PasswordFileKeys {
        /// The file with the password; a final line break is ignored.
        path: PathBuf = file_path().required(),
    }
}

keys! {
    struct PasswordCommandKeys {
        /// The program that prints the password, and its arguments. No shell is used.
        run: Vec<String> = list("list of texts", secret("text")).reject_empty_list("a program and its arguments").required(),
        /// How long the program may take.
        timeout: Duration = duration(SECOND..=HOUR).with_default("30s"),
    }
}

fn define_password_source_key() -> ConfigKey<Option<PasswordSource>> {
    let file = PasswordFileKeys::section().and_then(|_, _, keys| keys.path.value.map(PasswordSource::File));
    let command = PasswordCommandKeys::section().and_then(|_, _, keys| {
        let (run, timeout) = (keys.run.value?, keys.timeout.value?);
        Ok(PasswordSource::Command { run, timeout })
    });
    let types = TypeTagKey {
        what: "authentication",
        meaning: "Where the password comes from.",
        choices: vec![
            TypeTagVariant::new(&["file"], file),
            TypeTagVariant::new(&["command"], command),
            TypeTagVariant::new(&["aws-iam"], aws_identity_section().map(PasswordSource::AwsIam)),
        ],
        unsupported: &[],
        guess: |_| None,
    };
    let meaning = "Fetches a password or [token](../connect/managed-services.md#tokens) for each connection, instead \
                   of the one in `dsn`.";
    types.into_mapping_parser().optional().with_description(meaning)
}

keys! {
    struct PostgresLoginKeys(given: ConfigKey<PostgresDsn>) {
        dsn: PostgresDsn = given,
        auth: Option<PasswordSource> = define_password_source_key(),
    }
}

keys! {
    struct MysqlLoginKeys(given: ConfigKey<MysqlDsn>) {
        dsn: MysqlDsn = given,
        auth: Option<PasswordSource> = define_password_source_key(),
    }
}

keys! {
    struct MongodbLoginKeys(given: ConfigKey<MongodbDsn>) {
        dsn: MongodbDsn = given,
        auth: Option<PasswordSource> = define_password_source_key(),
    }
}

/// Adds the key `auth` to the key `dsn`.
pub(in crate::pipeline) fn mongodb_dsn_and_auth_section(dsn: ConfigKey<MongodbDsn>) -> Section<MongodbDsn> {
    MongodbLoginKeys::section(dsn).and_then(|reader, _, mut keys| {
        let dsn = keys.dsn.value?;
        let is_token = matches!(keys.auth.value, Ok(Some(PasswordSource::AwsIam(_))));
        let auth = &mut keys.auth;
        auth.reject_if_set_but_not_allowed(
            !is_token,
            reader,
            "`aws-iam` is not supported for MongoDB: write `file` or `command`",
        );
        auth.reject_if_set_but_not_allowed(!dsn.has_password, reader, TWO_PASSWORDS);
        auth.reject_if_set_but_not_allowed(dsn.user.is_some(), reader, "needs a user in `dsn`");
        let auth = keys.auth.value?;
        Ok(MongodbDsn { auth, ..dsn })
    })
}

const TWO_PASSWORDS: &str = "clashes with the password in `dsn`: remove one of the two";

/// Adds the key `auth` to the key `dsn`.
pub(in crate::pipeline) fn postgres_dsn_and_auth_section(dsn: ConfigKey<PostgresDsn>) -> Section<PostgresDsn> {
    PostgresLoginKeys::section(dsn).and_then(|reader, _, mut keys| {
        let dsn = keys.dsn.value?;
        keys.auth
            .reject_if_set_but_not_allowed(dsn.config.get_password().is_none(), reader, TWO_PASSWORDS);
        let auth = keys.auth.value?;
        let memory = reader.environment.new_client_cache();
        Ok(PostgresDsn { auth, memory, ..dsn }.with_pgpassword_fallback(reader.environment))
    })
}

/// Adds the key `auth` to the key `dsn`.
pub(in crate::pipeline) fn mysql_dsn_and_auth_section(dsn: ConfigKey<MysqlDsn>) -> Section<MysqlDsn> {
    MysqlLoginKeys::section(dsn).and_then(|reader, _, mut keys| {
        let dsn = keys.dsn.value?;
        keys.auth
            .reject_if_set_but_not_allowed(dsn.password.is_none(), reader, TWO_PASSWORDS);
        let auth = keys.auth.value?;
        Ok(MysqlDsn { auth, ..dsn })
    })
}

keys! {
    /// The settings for OAuth's grant type `client_credentials`.
    #[derive(Debug, Clone)]
    pub struct OauthClient from OauthKeys(sasl_extensions: Section<Vec<(String, String)>>) {
        /// The identity provider's token endpoint.
        token_url: Url = base_url_parser("an http or https URL", "the URL contains credentials: use `client_secret`").required(),
        /// The client's id.
        client_id: String = non_empty_text().required(),
        /// The client's secret.
        client_secret: SecretString = secret("text").map(SecretString::from).with_missing_key_hint("the secret").required(),
        /// The scopes to ask for, separated by spaces.
        scope: Option<String> = non_empty_text().optional(),
        /// More parameters of the token request, such as `audience`.
        parameters: Vec<(String, String)> = free_form_mapping("`{name: text}`", text()).or_empty(),
        extensions: Vec<(String, String)> = sasl_extensions,
        tls: TlsSettings = define_tls_key(),
    }
}

/// The OAuth keys of an HTTP client, which has no SASL extensions.
pub(in crate::pipeline) fn oauth_section() -> Section<OauthClient> {
    OauthKeys::section(constant_section(Vec::new())).map_to_settings()
}

impl PartialEq for OauthClient {
    fn eq(&self, other: &Self) -> bool {
        (&self.token_url, &self.client_id, &self.scope, &self.tls)
            == (&other.token_url, &other.client_id, &other.scope, &other.tls)
            && (&self.parameters, &self.extensions) == (&other.parameters, &other.extensions)
            && self.client_secret.expose_secret() == other.client_secret.expose_secret()
    }
}

/// RFC 7628 sets these rules.
fn sasl_extensions_parser() -> ConfigValueParser<Vec<(String, String)>> {
    free_form_mapping_with_reader("`{name: text}`", non_empty_text(), |reader, field, name, values| {
        let value = values.read(reader, field)?;
        let is_name = !["", "auth"].contains(&name) && name.bytes().all(|byte| byte.is_ascii_alphabetic());
        if is_name && value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            Ok((name.to_owned(), value))
        } else {
            Err(reader.refuse_value(
                field,
                "expected a name of letters that is not `auth`, and a value of printable ASCII characters",
            ))
        }
    })
}

keys! {
    struct KafkaPasswordKeys {
        /// The user name.
        username: String = non_empty_text().required(),
        /// The password.
        password: SecretString = secret("text").map(SecretString::from).with_missing_key_hint("the password").required(),
    }
}

fn kafka_password_section(mechanism: &'static str) -> Section<KafkaAuth> {
    KafkaPasswordKeys::section().and_then(move |_, _, keys| {
        Ok(KafkaAuth::Password {
            mechanism,
            username: keys.username.value?,
            password: keys.password.value?,
        })
    })
}

pub(in crate::pipeline) fn define_kafka_login_key() -> ConfigKey<Option<Box<KafkaAuth>>> {
    let extensions = sasl_extensions_parser()
        .or_empty()
        .named("extensions")
        .with_description("SASL extensions, such as Confluent Cloud's `logicalCluster` and `identityPoolId`.");
    let oauth = OauthKeys::section(Section::from_key(extensions))
        .map_to_settings()
        .map(Box::new)
        .map(KafkaLogin::Oauth);
    let types = TypeTagKey {
        what: "authentication",
        meaning: "The SASL mechanism for a password, or where the [tokens](../connect/kafka.md#tokens) come from.",
        choices: vec![
            TypeTagVariant::new(&["scram-sha-512"], kafka_password_section("SCRAM-SHA-512")),
            TypeTagVariant::new(&["scram-sha-256"], kafka_password_section("SCRAM-SHA-256")),
            TypeTagVariant::new(&["plain"], kafka_password_section("PLAIN")),
            TypeTagVariant::new(&["oauth"], oauth.map(KafkaAuth::Token)),
            TypeTagVariant::new(
                &["aws-iam"],
                aws_identity_section().map(KafkaLogin::AwsIam).map(KafkaAuth::Token),
            ),
        ],
        unsupported: &[],
        guess: |_| None,
    };
    let meaning = "The [authentication](../connect/kafka.md).";
    types
        .into_mapping_parser()
        .map(Box::new)
        .optional()
        .with_description(meaning)
}
