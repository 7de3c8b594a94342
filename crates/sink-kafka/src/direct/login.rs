//! Logs a new connection in with SASL: PLAIN, SCRAM or a token.

use std::time::Duration;

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;
use secrecy::ExposeSecret;
use tailpost_clients::kafka::connection::CONNECTION_RATE_EXCEEDED;
use tailpost_clients::scram::{ScramExchange, ScramHash};
use tokio::time::sleep;

use super::connection::{BrokerConnection, ConnectionError};
use super::messages::Code;
use super::settings::Login;

const RATE_LIMIT_RETRIES: u32 = 10;
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

/// Returns the time after which the broker closes the connection; `None` if the login lasts.
pub(super) async fn log_in(
    connection: &mut BrokerConnection,
    login: &Login,
) -> Result<Option<Duration>, ConnectionError> {
    let mechanism = login.mechanism.as_str();
    let handshake = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(mechanism.to_owned()));
    let offer = connection.call(&handshake).await?;
    if offer.error_code != 0 {
        return Err(refused(format_args!(
            "the listener offers the SASL mechanisms {:?}, expected {mechanism}",
            offer.mechanisms
        )));
    }
    let last = match (&login.tokens, mechanism) {
        (Some(tokens), _) => {
            let answer = exchange(
                connection,
                tokens
                    .wait_for_login_message()
                    .await
                    .map_err(|why| refused(why.cause()))?,
            )
            .await?;
            // RFC 7628: the server refuses a token by a challenge with the reason.
            if !answer.auth_bytes.is_empty() {
                exchange(connection, "\x01".to_owned()).await?;
                return Err(refused("the token is not accepted"));
            }
            answer
        }
        (None, "PLAIN") => {
            exchange(
                connection,
                format!("\0{}\0{}", login.user, login.password.expose_secret()),
            )
            .await?
        }
        (None, "SCRAM-SHA-256") => prove_password(connection, login, ScramHash::Sha256).await?,
        (None, "SCRAM-SHA-512") => prove_password(connection, login, ScramHash::Sha512).await?,
        (None, _) => {
            return Err(refused(format_args!(
                "`producer: direct` lacks the SASL mechanism {mechanism}"
            )));
        }
    };
    Ok(u64::try_from(last.session_lifetime_ms)
        .ok()
        .filter(|ms| *ms > 0)
        .map(Duration::from_millis))
}

/// For a caller without retries of its own.
pub(super) async fn repeat_while_rate_limited<T, F: Future<Output = Result<T, ConnectionError>>>(
    connect: impl Fn() -> F,
) -> Result<T, ConnectionError> {
    for _ in 0..RATE_LIMIT_RETRIES {
        match connect().await {
            Err(error) if error.reason.contains(CONNECTION_RATE_EXCEEDED) => sleep(RATE_LIMIT_PAUSE).await,
            ended => return ended,
        }
    }
    connect().await
}

async fn prove_password(
    connection: &mut BrokerConnection,
    login: &Login,
    hash: ScramHash,
) -> Result<SaslAuthenticateResponse, ConnectionError> {
    let scram = ScramExchange::for_kafka(&login.user, login.password.expose_secret(), hash);
    let challenge = exchange(connection, scram.first_message()).await?;
    let (answer, proof) = scram
        .answer_challenge(&challenge.auth_bytes, &login.memory)
        .await
        .map_err(refused)?;
    let last = exchange(connection, answer).await?;
    proof.verify(&last.auth_bytes).map_err(refused)?;
    Ok(last)
}

async fn exchange(
    connection: &mut BrokerConnection,
    message: String,
) -> Result<SaslAuthenticateResponse, ConnectionError> {
    let answer = connection
        .call(&SaslAuthenticateRequest::default().with_auth_bytes(message.into()))
        .await?;
    if answer.error_code != 0 {
        return Err(refused(
            answer.error_message.as_deref().unwrap_or("no reason was given"),
        ));
    }
    Ok(answer)
}

fn refused(reason: impl std::fmt::Display) -> ConnectionError {
    ConnectionError::new(
        Code::Authentication,
        format_args!("SASL authentication error: {reason}"),
    )
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_limit_on_new_connections_is_waited_out() {
        for (answer, refusals, expected) in [
            ("[1f]: Too many connects", 3, (true, 4)),
            ("[1f]: Too many connects", u32::MAX, (false, RATE_LIMIT_RETRIES + 1)),
            ("[1f]: Access denied", 3, (false, 1)),
        ] {
            let attempts = Cell::new(0);
            let connect = || async {
                attempts.update(|count| count + 1);
                if attempts.get() > refusals {
                    Ok(())
                } else {
                    Err(refused(answer))
                }
            };
            let is_connected = repeat_while_rate_limited(connect).await.is_ok();
            assert_eq!((is_connected, attempts.get()), expected, "{answer}");
        }
    }
}
