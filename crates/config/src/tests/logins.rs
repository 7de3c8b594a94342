//! The key `auth` of databases and of Kafka sinks.

use super::several_sinks::file;
use super::*;

const OAUTH: &str = "auth: {type: oauth, token_url: 'https://idp/token', client_id: a, client_secret: hush";

#[test]
fn kafka_auth_with_conflicting_client_conf_or_invalid_extensions_is_refused() {
    for (keys, expected) in [
        ("}, client_conf: {sasl.username: a}", "clashes with `sasl.username`"),
        (
            "}, client_conf: {security.protocol: ssl}",
            "clashes with `security.protocol`",
        ),
        (", extensions: {pool_id: a}}", "expected a name of letters"),
    ] {
        let line = violation(&file(&[("kafka", &format!("id: k, {OAUTH}{keys}"))], ""));
        assert!(line.contains(expected) && !line.contains("hush"), "{line}");
    }
    let text = file(&[("stdout", "id: a")], "");
    let line = violation(&text.replace("host=h,", "host=h password=hush, auth: {type: file, path: p},"));
    assert!(line.contains("auth: clashes with the password in `dsn`"), "{line}");
}

#[test]
fn debug_output_hides_the_oauth_secret_and_password_command_arguments() {
    let text = file(&[("kafka", &format!("id: k, {OAUTH}}}"))], "");
    let text = text.replace("host=h,", "host=h, auth: {type: command, run: [vault, hush]},");
    assert!(!format!("{:?}", loaded(&text)).contains("hush"));
}
