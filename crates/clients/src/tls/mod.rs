//! TLS client settings for rustls that follow libpq's `sslmode` and MySQL's `ssl-mode`.
//!
//! | sslmode (ssl-mode) | the server's certificate |
//! |---|---|
//! | prefer (preferred), require (required) | not looked at, unless root certificates are named: then as verify-ca |
//! | verify-ca | must chain to the named root certificates |
//! | verify-full (verify-identity) | must chain to those or else to the system's, and must name the host |
//!
//! A self-signed server certificate is accepted if it is itself one of the configured root certificates. libpq accepts
//! such a server too. webpki alone would refuse a CA certificate that a server presents as its own.

mod legacy;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tailpost_config::small_file::read_small_file;
use tailpost_config::{QueueServers, SslMode, TlsSettings};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::Failure;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// Why a TLS client could not be set up.
#[derive(Debug, thiserror::Error, Failure)]
pub enum TlsSetupError {
    #[error("cannot read the {what} file `{}`", path.display())]
    Read {
        what: &'static str,
        path: PathBuf,
        source: rustls::pki_types::pem::Error,
    },
    #[error("the {what} file `{}` contains no certificate: expected PEM format", path.display())]
    Empty { what: &'static str, path: PathBuf },
    #[error("this system has no root certificates")]
    #[remedy("set {option} to the file with the server's CA certificate")]
    NoSystemRoots { option: &'static str },
    #[error("cannot set up TLS")]
    Rustls(#[from] rustls::Error),
    #[error("cannot set up the verification of the server's certificate")]
    Verifier(#[from] rustls::client::VerifierBuilderError),
}

/// The names of the certificate options in the pipeline file, for error messages.
#[derive(Debug, Clone, Copy)]
pub struct CertificateOptionNames {
    root: &'static str,
    cert: &'static str,
    key: &'static str,
}

pub const LIBPQ: CertificateOptionNames = CertificateOptionNames {
    root: "sslrootcert",
    cert: "sslcert",
    key: "sslkey",
};

pub const MYSQL: CertificateOptionNames = CertificateOptionNames {
    root: "ssl-ca",
    cert: "ssl-cert",
    key: "ssl-key",
};

pub const HTTP: CertificateOptionNames = CertificateOptionNames {
    root: "tls.ca",
    cert: "tls.cert",
    key: "tls.key",
};

/// Whether the I/O error comes from TLS itself, and not from a broken connection.
pub fn is_tls_protocol_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())
}

/// Whether one side of a TLS connection has refused the other, by this error or by one of its causes.
pub fn is_caused_by_tls_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    // An I/O error does not name its inner error as its source.
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    matches!(
        error.downcast_ref(),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
    ) || inner.is_some_and(|inner| is_caused_by_tls_refusal(inner))
        || error.source().is_some_and(is_caused_by_tls_refusal)
}

/// The TLS configuration for the servers of a queue; `None` without TLS. The files are read at each call, so a new
/// connection uses a renewed certificate.
///
/// # Errors
/// A certificate or key file cannot be used.
pub fn tls_config_for_queue_servers(servers: &QueueServers) -> Result<Option<Arc<ClientConfig>>, DeliveryError> {
    let hosts = servers
        .addresses
        .iter()
        .filter_map(|address| ServerName::try_from(address.host.clone()).ok());
    let config = servers
        .tls
        .as_ref()
        .map(|ssl| client_config_with_cluster_names(ssl, HTTP, hosts.collect()))
        .transpose();
    config.map_err(|error| DeliveryError::refused(error.diagnosis()))
}

/// Builds the TLS configuration of a client.
///
/// # Errors
/// A certificate or key file cannot be used. A person must fix the file.
pub fn client_config(ssl: &TlsSettings, names: CertificateOptionNames) -> Result<Arc<ClientConfig>, TlsSetupError> {
    client_config_with_cluster_names(ssl, names, Vec::new())
}

fn client_config_with_cluster_names(
    ssl: &TlsSettings,
    names: CertificateOptionNames,
    cluster_names: Vec<ServerName<'static>>,
) -> Result<Arc<ClientConfig>, TlsSetupError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(CertificateVerifier {
        cluster_names,
        ..build_verifier(ssl, names, Arc::clone(&provider))?
    });
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let config = match (&ssl.client_cert, &ssl.client_key) {
        (Some(cert), Some(key)) => {
            let chain = read_certificates(names.cert, cert)?;
            let key = read_pem_file(key)
                .and_then(|pem| PrivateKeyDer::from_pem_slice(&pem))
                .map_err(|source| TlsSetupError::Read {
                    what: names.key,
                    path: key.clone(),
                    source,
                })?;
            if chain.first().and_then(legacy::x509_v1_public_key).is_some() {
                // rustls cannot check that an X.509 version 1 certificate matches its key. The server checks this
                // instead.
                let certified = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            } else {
                builder.with_client_auth_cert(chain, key)?
            }
        }
        _ => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

fn read_pem_file(path: &Path) -> Result<Vec<u8>, rustls::pki_types::pem::Error> {
    read_small_file(path).map_err(rustls::pki_types::pem::Error::Io)
}

fn read_certificates(what: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsSetupError> {
    let read = |source| TlsSetupError::Read {
        what,
        path: path.to_owned(),
        source,
    };
    let list: Vec<_> = CertificateDer::pem_slice_iter(&read_pem_file(path).map_err(read)?)
        .collect::<Result<_, _>>()
        .map_err(read)?;
    if list.is_empty() {
        return Err(TlsSetupError::Empty {
            what,
            path: path.to_owned(),
        });
    }
    Ok(list)
}

fn build_verifier(
    ssl: &TlsSettings,
    names: CertificateOptionNames,
    provider: Arc<CryptoProvider>,
) -> Result<CertificateVerifier, TlsSetupError> {
    let (chain, pinned) = match (ssl.mode, &ssl.root_cert) {
        (SslMode::Disable | SslMode::Unstated | SslMode::Prefer | SslMode::Require, None) => (None, Vec::new()),
        (_, Some(path)) if path != Path::new("system") => {
            let given = read_certificates(names.root, path)?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(given.iter().cloned());
            (Some(roots), given)
        }
        _ => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if roots.is_empty() {
                return Err(TlsSetupError::NoSystemRoots { option: names.root });
            }
            (Some(roots), Vec::new())
        }
    };
    let chain = chain
        .map(|roots| WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build())
        .transpose()?;
    Ok(CertificateVerifier {
        provider,
        chain,
        pinned,
        host: ssl.mode == SslMode::VerifyFull,
        cluster_names: Vec::new(),
    })
}

/// Verifies the server's certificate as strictly as `sslmode` requires.
#[derive(Debug)]
struct CertificateVerifier {
    provider: Arc<CryptoProvider>,
    /// Verifies the certificate chain; `None` if any certificate is accepted.
    chain: Option<Arc<WebPkiServerVerifier>>,
    /// The configured root certificates. A server may present one of them as its own certificate, without a chain.
    pinned: Vec<CertificateDer<'static>>,
    /// Whether the server's certificate must match the host name.
    host: bool,
    /// The hosts in the pipeline file. A server that a cluster has announced by its address may show one of these names.
    cluster_names: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(chain) = &self.chain else {
            return Ok(ServerCertVerified::assertion());
        };
        if matches!(server_name, ServerName::IpAddress(_)) && !self.cluster_names.contains(&server_name.to_owned()) {
            let verify = |name| {
                self.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
                    .ok()
            };
            if let Some(verified) = self.cluster_names.iter().find_map(verify) {
                return Ok(verified);
            }
        }
        let name_is_wrong = |error: &rustls::Error| {
            matches!(
                error,
                rustls::Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
                )
            )
        };
        match chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Ok(verified) => Ok(verified),
            Err(error) if name_is_wrong(&error) && !self.host => Ok(ServerCertVerified::assertion()),
            // Accept a certificate without a subjectAltName only from a CA that the pipeline file names. Public CAs do
            // not issue such certificates.
            Err(_)
                if !self.pinned.is_empty()
                    && legacy::has_no_alt_names(end_entity)
                    && (self.host || !self.pinned.contains(end_entity)) =>
            {
                let host = self.host.then(|| server_name.to_str());
                legacy::verify_certificate(end_entity, intermediates, &self.pinned, host.as_deref())?;
                Ok(ServerCertVerified::assertion())
            }
            Err(error) if !name_is_wrong(&error) && self.pinned.iter().any(|pinned| pinned == end_entity) => {
                check_validity_period(end_entity, now)?;
                if self.host {
                    rustls::client::verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            Err(error) => Err(error),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match legacy::x509_v1_public_key(cert) {
            Some(key) => legacy::verify_tls12_signature(message, &key, dss, algorithms),
            None => verify_tls12_signature(message, cert, dss, algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        match legacy::x509_v1_public_key(cert) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, dss, algorithms),
            None => verify_tls13_signature(message, cert, dss, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn check_validity_period(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let parsed = Certificate::from_der(certificate)
        .map_err(|_| rustls::Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let validity = parsed.tbs_certificate().validity();
    if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
        return Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYet));
    }
    if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
        return Err(rustls::Error::InvalidCertificate(CertificateError::Expired));
    }
    Ok(())
}

/// The hash of the server's certificate that binds SCRAM to the TLS channel (`tls-server-end-point`, RFC 5929 section
/// 4.1). It uses the hash function of the certificate's signature, except that SHA-256 replaces MD5 and SHA-1.
///
/// Returns `None` if the signature algorithm has no hash function, such as Ed25519. Channel binding is then impossible.
pub(crate) fn channel_binding_hash(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = Certificate::from_der(certificate).ok()?;
    match parsed.signature_algorithm().oid.to_string().as_str() {
        // The OIDs of RSA and ECDSA signatures with MD5, SHA-1 or SHA-256.
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.1"
        | "1.2.840.10045.4.3.2" => Some(Sha256::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(certificate).to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
