//! The key `auth` of databases and of Kafka sinks.

use super::several_sinks::file;
use super::*;

const OAUTH: &str = "auth: {type: oauth, token_url: 'https://idp/token', client_id: a, client_secret: hush";

#[test]
fn a_second_login_beside_auth_is_refused() {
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
fn no_output_shows_a_client_s_secret_or_a_command_s_arguments() {
    let text = file(&[("kafka", &format!("id: k, {OAUTH}}}"))], "");
    let text = text.replace("host=h,", "host=h, auth: {type: command, run: [vault, hush]},");
    assert!(!format!("{:?}", loaded(&text)).contains("hush"));
}
