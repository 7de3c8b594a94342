//! The client's side of SCRAM (RFC 5802 and RFC 7677), for PostgreSQL and Kafka.
//!
//! `postgres-protocol` refuses more than 100,000 iterations and hashes on the caller's thread. Hardened servers ask for 600,000.

use std::str;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hashlink::LruCache;
use hmac::{Hmac, KeyInit, Mac};
use openssl::hash::MessageDigest;
use openssl::pkcs5::pbkdf2_hmac;
pub(crate) use postgres_protocol::authentication::sasl::{
    SCRAM_SHA_256 as PLAIN_MECHANISM, SCRAM_SHA_256_PLUS as PLUS_MECHANISM,
};
use sha2::{Digest, Sha256, Sha512};
use tailpost_core::client_cache::ClientCache;
use tailpost_core::report::Failure;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

/// The limit on hash iterations, which take a few seconds at this count. The server sets the count before it is
/// authenticated, and hashing cannot be cancelled.
const MAX_ITERATIONS: u64 = 10_000_000;

/// The number of salted passwords that are kept.
const KEPT_KEYS: usize = 256;

/// The salted passwords of earlier log-ins, by a hash of password, salt and iterations. The server sends the same salt
/// until the password changes, so all connections of a role can share one slow derivation (RFC 5802, section 5.1).
struct SaltedPasswords(LruCache<Vec<u8>, Arc<SaltedPassword>>);

impl Default for SaltedPasswords {
    fn default() -> Self {
        Self(LruCache::new(KEPT_KEYS))
    }
}

/// Empty until the first of the log-ins that need it has derived it.
type SaltedPassword = OnceCell<Vec<u8>>;

/// A SCRAM exchange failed. A wrong password is not such an error: the server reports that itself.
#[derive(Debug, thiserror::Error, Failure)]
pub enum ScramError {
    #[error("the server's SCRAM challenge asks for {found} iterations, expected at most {MAX_ITERATIONS}")]
    #[remedy("lower scram_iterations, then set the role's password again")]
    TooManyIterations { found: u64 },
    #[error("the server's SCRAM challenge has no valid {field}")]
    #[remedy("check that the address leads to the right server")]
    Challenge { field: &'static str },
    #[error("the server did not prove that it knows the role's credentials")]
    #[remedy("check that the address leads to the right server")]
    NoProof,
    #[error("the server ended the SCRAM exchange with the error `{reason}`: see the server's error log")]
    Refused { reason: String },
    #[error("cannot derive the SCRAM key from the password")]
    Derivation(#[source] Box<dyn std::error::Error + Send + Sync>),
}

#[derive(Debug, Clone, Copy)]
pub enum ScramHash {
    Sha256,
    Sha512,
}

impl ScramHash {
    fn digest(self, message: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(message).to_vec(),
            Self::Sha512 => Sha512::digest(message).to_vec(),
        }
    }

    fn hmac(self, key: &[u8], message: &[u8]) -> Result<Vec<u8>, ScramError> {
        fn sign<M: Mac + KeyInit>(key: &[u8], message: &[u8]) -> Result<Vec<u8>, ScramError> {
            let mac = M::new_from_slice(key).map_err(key_derivation_error)?;
            Ok(mac.chain_update(message).finalize().into_bytes().to_vec())
        }
        match self {
            Self::Sha256 => sign::<Hmac<Sha256>>(key, message),
            Self::Sha512 => sign::<Hmac<Sha512>>(key, message),
        }
    }
}

/// How the exchange is bound to the TLS channel.
pub(crate) enum ScramChannelBinding {
    Unused,
    /// The server offered no channel binding. Saying so lets the server detect an attacker who removed its offer.
    NotOffered,
    /// The hash of the server's certificate.
    EndPoint(Vec<u8>),
}

impl ScramChannelBinding {
    pub(crate) fn mechanism(&self) -> &'static str {
        match self {
            Self::EndPoint(_) => PLUS_MECHANISM,
            Self::Unused | Self::NotOffered => PLAIN_MECHANISM,
        }
    }

    fn gs2_header(&self) -> &'static str {
        match self {
            Self::Unused => "n,,",
            Self::NotOffered => "y,,",
            Self::EndPoint(_) => "p=tls-server-end-point,,",
        }
    }

    fn to_base64(&self) -> String {
        let mut bytes = self.gs2_header().as_bytes().to_vec();
        if let Self::EndPoint(hash) = self {
            bytes.extend_from_slice(hash);
        }
        STANDARD.encode(bytes)
    }
}

/// The state of a SCRAM exchange before the server's challenge arrives.
pub struct ScramExchange {
    /// Empty for PostgreSQL, which takes the user from the start-up message.
    user: String,
    hash: ScramHash,
    password: Vec<u8>,
    nonce: String,
    binding: ScramChannelBinding,
}

impl ScramExchange {
    pub(crate) fn new(password: &[u8], binding: ScramChannelBinding) -> Self {
        // As in libpq, a password that SASLprep refuses is used as it is.
        let prepared = str::from_utf8(password)
            .ok()
            .and_then(|text| stringprep::saslprep(text).ok());
        Self {
            user: String::new(),
            hash: ScramHash::Sha256,
            password: prepared.as_deref().map_or(password, str::as_bytes).to_vec(),
            nonce: STANDARD.encode(rand::random::<[u8; 18]>()),
            binding,
        }
    }

    /// Kafka applies no SASLprep to a password.
    pub fn for_kafka(user: &str, password: &str, hash: ScramHash) -> Self {
        Self {
            user: user.replace('=', "=3D").replace(',', "=2C"),
            hash,
            password: password.into(),
            ..Self::new(b"", ScramChannelBinding::Unused)
        }
    }

    pub fn first_message(&self) -> String {
        format!("{}{}", self.binding.gs2_header(), self.first_message_without_header())
    }

    fn first_message_without_header(&self) -> String {
        format!("n={},r={}", self.user, self.nonce)
    }

    /// Returns the client's last message, and the proof that the server must send in return.
    pub async fn answer_challenge(
        self,
        challenge: &[u8],
        memory: &ClientCache,
    ) -> Result<(String, ServerProof), ScramError> {
        let challenge = str::from_utf8(challenge).map_err(|_| ScramError::Challenge { field: "text" })?;
        let (nonce, salt, iterations) = parse_challenge(challenge, &self.nonce)?;
        let without_proof = format!("c={},r={nonce}", self.binding.to_base64());
        let transcript = format!("{},{challenge},{without_proof}", self.first_message_without_header());
        let hash = self.hash;
        let salted = cached_salted_password(hash, self.password, salt, iterations, memory).await?;

        let client_key = hash.hmac(&salted, b"Client Key")?;
        let signature = hash.hmac(&hash.digest(&client_key), transcript.as_bytes())?;
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(key, byte)| key ^ byte).collect();
        let server_key = hash.hmac(&salted, b"Server Key")?;
        Ok((
            format!("{without_proof},p={}", STANDARD.encode(proof)),
            ServerProof(hash.hmac(&server_key, transcript.as_bytes())?),
        ))
    }
}

/// The signature that only a holder of the role's credentials can make.
pub struct ServerProof(Vec<u8>);

impl ServerProof {
    pub fn verify(self, message: &[u8]) -> Result<(), ScramError> {
        let message = String::from_utf8_lossy(message);
        let first = message.split(',').next().unwrap_or_default();
        if let Some(reason) = first.strip_prefix("e=") {
            return Err(ScramError::Refused {
                reason: reason.to_owned(),
            });
        }
        let signature = first.strip_prefix("v=").and_then(|text| STANDARD.decode(text).ok());
        let is_right =
            signature.is_some_and(|found| found.len() == self.0.len() && openssl::memcmp::eq(&found, &self.0));
        is_right.then_some(()).ok_or(ScramError::NoProof)
    }
}

/// Returns the joint nonce, the salt and the count of iterations.
fn parse_challenge<'c>(challenge: &'c str, our_nonce: &str) -> Result<(&'c str, Vec<u8>, usize), ScramError> {
    let mut attributes = challenge.split(',');
    let mut next = |prefix| attributes.next()?.strip_prefix(prefix);
    let invalid = |field| ScramError::Challenge { field };
    let nonce = next("r=").filter(|nonce| nonce.starts_with(our_nonce));
    let nonce = nonce.ok_or(invalid("nonce"))?;
    let salt = next("s=").and_then(|text| STANDARD.decode(text).ok());
    let salt = salt.ok_or(invalid("salt"))?;
    let found = next("i=").and_then(|text| text.parse::<u64>().ok());
    let found = found.filter(|count| *count > 0).ok_or(invalid("iteration count"))?;
    let iterations = usize::try_from(found).ok().filter(|_| found <= MAX_ITERATIONS);
    Ok((nonce, salt, iterations.ok_or(ScramError::TooManyIterations { found })?))
}

async fn cached_salted_password(
    hash: ScramHash,
    password: Vec<u8>,
    salt: Vec<u8>,
    iterations: usize,
    memory: &ClientCache,
) -> Result<Vec<u8>, ScramError> {
    let inputs = hash.hmac(&password, &[&salt[..], &iterations.to_be_bytes()].concat())?;
    let kept = memory.with_shared_cache(|SaltedPasswords(salted)| {
        let kept: Arc<SaltedPassword> = salted.get(&inputs).cloned().unwrap_or_default();
        salted.insert(inputs, Arc::clone(&kept));
        kept
    });
    kept.get_or_try_init(|| derive_salted_password(hash, password, salt, iterations))
        .await
        .cloned()
}

/// Hashes on a thread of its own, so that the streams of other pipelines continue.
async fn derive_salted_password(
    hash: ScramHash,
    password: Vec<u8>,
    salt: Vec<u8>,
    iterations: usize,
) -> Result<Vec<u8>, ScramError> {
    let hashing = spawn_blocking(move || {
        let digest = match hash {
            ScramHash::Sha256 => MessageDigest::sha256(),
            ScramHash::Sha512 => MessageDigest::sha512(),
        };
        let mut key = vec![0; digest.size()];
        pbkdf2_hmac(&password, &salt, iterations, digest, &mut key).map(|()| key)
    });
    hashing
        .await
        .map_err(key_derivation_error)?
        .map_err(key_derivation_error)
}

fn key_derivation_error(error: impl std::error::Error + Send + Sync + 'static) -> ScramError {
    ScramError::Derivation(Box::new(error))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::postgres::PostgresClientError;

    /// The example of RFC 7677, section 3.
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

    async fn answer(challenge: &str) -> Result<(String, ServerProof), ScramError> {
        let exchange = ScramExchange {
            user: "user".to_owned(),
            nonce: "rOprNGfwEbeRWgbNEkqO".to_owned(),
            // SASLprep removes the soft hyphen.
            ..ScramExchange::new("pen\u{ad}cil".as_bytes(), ScramChannelBinding::Unused)
        };
        exchange
            .answer_challenge(challenge.as_bytes(), &ClientCache::default())
            .await
    }

    #[tokio::test]
    async fn the_exchange_matches_the_rfc_example_and_a_wrong_server_signature_is_refused() {
        for (signature, is_right) in [
            ("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", true),
            ("v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", false),
            ("v=", false),
            ("e=other-error", false),
            ("", false),
        ] {
            let (message, proof) = answer(&format!("r={NONCE},s={SALT},i=4096")).await.unwrap();
            assert_eq!(
                message,
                format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
            );
            assert_eq!(proof.verify(signature.as_bytes()).is_ok(), is_right, "{signature}");
        }
    }

    #[tokio::test]
    async fn the_error_for_a_bad_challenge_names_the_field_and_does_not_blame_the_password() {
        for (challenge, named) in [
            (format!("r=other,s={SALT},i=4096"), "nonce"),
            (format!("r={NONCE},s=!,i=4096"), "salt"),
            (format!("r={NONCE},s={SALT},i=0"), "iteration count"),
            (format!("r={NONCE},s={SALT}"), "iteration count"),
            (format!("r={NONCE},s={SALT},i=10000001"), "lower scram_iterations"),
        ] {
            let error = answer(&challenge).await.err().unwrap();
            let line = PostgresClientError::from(error).diagnosis().line();
            assert!(line.contains(named) && !line.contains("check the password"), "{line}");
        }
    }

    /// The only thread for blocking work is busy, so an answer could only have been computed on the runtime's own
    /// thread.
    #[test]
    fn a_high_scram_iteration_count_does_not_block_the_async_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let (release, released) = std::sync::mpsc::sync_channel(1);
        runtime.spawn_blocking(move || released.recv());
        runtime.block_on(async move {
            let challenge = format!("r={NONCE},s={SALT},i=600000");
            let answering = answer(&challenge);
            tokio::pin!(answering);
            tokio::select! {
                biased;
                _ = &mut answering => panic!("the hashing ran on the runtime's thread"),
                () = std::future::ready(()) => release.send(()).unwrap(),
            }
            assert!(answering.await.is_ok());
        });
    }

    #[tokio::test]
    async fn a_cached_key_is_reused_only_for_the_same_password_salt_and_iterations() {
        let memory = ClientCache::default();
        let inputs = [
            ("a", "s", 2),
            ("b", "s", 2),
            ("a", "t", 2),
            ("a", "s", 3),
            ("a", "s", 2),
        ];
        for (password, salt, iterations) in inputs {
            let kept = cached_salted_password(ScramHash::Sha256, password.into(), salt.into(), iterations, &memory)
                .await
                .unwrap();
            assert_eq!(
                kept,
                derive_salted_password(ScramHash::Sha256, password.into(), salt.into(), iterations)
                    .await
                    .unwrap()
            );
        }
    }
}
