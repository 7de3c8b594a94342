//! Logins whose secret is not in the pipeline file, but is fetched when it is needed.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};

use super::Ssl;
use crate::model::client_memory::ClientMemory;

/// Selects AWS credentials and a region. What is `None` is found as the AWS tools find it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwsIdentity {
    pub region: Option<String>,
    pub profile: Option<String>,
    pub memory: ClientMemory,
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

/// Where the tokens for Kafka's `OAUTHBEARER` come from.
#[derive(Debug, Clone, PartialEq)]
pub enum KafkaLogin {
    Oauth(Box<OauthClient>),
    /// Tokens for Amazon MSK.
    AwsIam(AwsIdentity),
}

/// The settings for OAuth's grant type `client_credentials`.
#[derive(Debug, Clone)]
pub struct OauthClient {
    pub token_url: Url,
    pub client_id: String,
    pub client_secret: SecretString,
    pub scope: Option<String>,
    /// More parameters of the request for a token.
    pub parameters: Vec<(String, String)>,
    /// SASL extensions, which go to the brokers with the token.
    pub extensions: Vec<(String, String)>,
    pub tls: Ssl,
}

impl PartialEq for OauthClient {
    fn eq(&self, other: &Self) -> bool {
        (&self.token_url, &self.client_id, &self.scope, &self.tls)
            == (&other.token_url, &other.client_id, &other.scope, &other.tls)
            && (&self.parameters, &self.extensions) == (&other.parameters, &other.extensions)
            && self.client_secret.expose_secret() == other.client_secret.expose_secret()
    }
}
