//! SQS and SNS: errors of a whole request, and sources of credentials that fail. Every endpoint is the test's own.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use serde_json::json;

use super::{event, values};
use crate::support::queues::aws::ACCOUNT;
use crate::support::queues::aws_mock::AwsMock;
use crate::support::relay::Relay;
use crate::support::target::{Answer, Request, Target};
use crate::support::{ANY_OUTBOX, Bed, Db, EditText};

const ROLE: &str = "arn:aws:iam::123456789012:role/relay";

#[test]
#[ignore = "make test-all"]
fn a_request_level_aws_error_is_shown_in_the_status_and_retried_without_dead_lettering() {
    for service in ["sqs", "sns"] {
        let (bed, aws) = (Bed::new(Db::Postgres), AwsMock::start(service));
        let mut relay = aws.relay(&bed);
        relay.start_ready();
        let errors = [
            (408, "RequestTimeoutException", "too late"),
            (429, "TooManyRequestsException", "too many"),
            (403, "OptInRequired", "subscribe first"),
            (400, "NotAuthorized", "not allowed"),
            (404, "InvalidAddress", "another address"),
            (400, "UnknownOperationException", "not known"),
            (400, "InvalidParameter", "Invalid parameter: TopicArn"),
            (400, "KmsAccessDenied", "the key is closed"),
            (403, "SignatureDoesNotMatch", "Signature not yet current"),
        ];
        for (count, error) in (1..).zip(errors) {
            aws.fail_with(Some(error));
            bed.app().emit(&event("orders.fifo", "7", &count.to_string()));
            relay.wait_not_ready(error.2);
            let remedy = relay.status()["pipelines"][0]["not_ready"][0]["remedy"].to_string();
            assert_eq!(
                remedy.contains("kms:GenerateDataKey"),
                error.1 == "KmsAccessDenied",
                "{remedy}"
            );
            aws.fail_with(None);
            relay.wait_published(count);
        }
        assert_eq!(values(&aws.messages()).concat(), "123456789");
    }
}

#[test]
#[ignore = "make test-all"]
fn check_names_the_queue_lookup_permission_and_refuses_a_url_as_queue_name() {
    let (bed, aws) = (Bed::new(Db::Postgres), AwsMock::start("sqs"));
    let mut relay = aws.relay(&bed);
    relay.checked(0, &["sqs:GetQueueUrl"]);
    relay.rewrite(&bed.fill(&aws.pipeline().edit(&format!("account: '{ACCOUNT}',"), "")));
    relay.checked(1, &["sqs:GetQueueUrl"]);
    for name in [
        "http://localhost/123456789012/orders",
        "arn:aws:sqs:eu-west-1:1:orders",
        "orders.${event_type}",
    ] {
        relay.rewrite(&bed.fill(&aws.pipeline().edit("region:", &format!("queue: '{name}', region:"))));
        relay.checked(2, &[]);
    }
}

/// A container's endpoint, whose key is NODE, and STS, whose key is the name of the action.
fn credentials(request: &Request, has_sts: bool) -> Answer {
    const END: &str = "2099-01-01T00:00:00Z";
    let body = if request.path == "/container" {
        json!({"AccessKeyId": "NODE", "SecretAccessKey": "s", "Token": "t", "Expiration": END}).to_string()
    } else if has_sts {
        let is_web = format!("{}{}", request.path, request.text()).contains("WebIdentity");
        let action = if is_web {
            "AssumeRoleWithWebIdentity"
        } else {
            "AssumeRole"
        };
        let keys = format!("<AccessKeyId>{action}0000000000</AccessKeyId><SecretAccessKey>s</SecretAccessKey>");
        let all =
            format!("<Credentials>{keys}<SessionToken>t</SessionToken><Expiration>{END}</Expiration></Credentials>");
        format!("<{action}Response><{action}Result>{all}</{action}Result></{action}Response>")
    } else {
        return Answer::Status(503);
    };
    Answer::Full(200, String::new(), body)
}

/// A relay that could always get the container's role.
fn in_container(bed: &Bed, aws: &AwsMock, services: &Target) -> Relay {
    bed.relay(&aws.pipeline())
        .env("HOME", "/nonexistent")
        .env(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            &format!("{}/container", services.url()),
        )
        .env("AWS_ENDPOINT_URL_STS", &services.url())
}

fn is_signed_by(request: &Request, key: &str) -> bool {
    request
        .header("authorization")
        .unwrap()
        .contains(&format!("Credential={key}0"))
}

#[test]
#[ignore = "make test-all"]
fn a_failing_sts_is_waited_for_without_a_fallback_to_other_credentials() {
    let (bed, aws, token) = (
        Bed::new(Db::Postgres),
        AwsMock::start("sqs"),
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&token, "web-token").unwrap();
    let services = Target::new(|request, _| credentials(request, false));
    let relay = in_container(&bed, &aws, &services).env("AWS_ROLE_ARN", ROLE);
    let mut relay = relay.env("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap());
    relay.start();
    relay.wait_log(": streaming");
    bed.app().emit(&event("orders.fifo", "7", "1"));
    relay.wait_not_ready("the web identity");
    services.behave(|request, _| credentials(request, true));
    relay.wait_published(1);
    assert!(
        aws.server
            .requests()
            .iter()
            .all(|request| is_signed_by(request, "AssumeRoleWithWebIdentity"))
    );
}

#[test]
#[ignore = "make test-all"]
fn an_aws_profile_uses_its_own_credentials_or_fails_without_a_fallback() {
    let (bed, aws, folder) = (
        Bed::new(Db::Postgres),
        AwsMock::start("sqs"),
        tempfile::tempdir().unwrap(),
    );
    let services = Target::new(|request, _| credentials(request, true));
    let [file, token] = ["config", "token"].map(|name| folder.path().join(name).display().to_string());
    let profiles = [
        format!("[profile pod]\nrole_arn = {ROLE}\ncredential_source = EcsContainer"),
        format!("[profile web]\nrole_arn = {ROLE}\nweb_identity_token_file = {token}"),
        "[profile broken]\ncredential_process = false".to_owned(),
    ];
    std::fs::write(&file, profiles.join("\n")).unwrap();
    std::fs::write(&token, "web-token").unwrap();
    let with = |profile| {
        in_container(&bed, &aws, &services)
            .env("AWS_CONFIG_FILE", &file)
            .env("AWS_PROFILE", profile)
    };
    with("typo").checked(1, &["no profile `typo`"]);
    with("broken").checked(1, &["profile `broken`"]);
    for (profile, key) in [("pod", "AssumeRole"), ("web", "AssumeRoleWithWebIdentity")] {
        with(profile).checked(0, &[]);
        assert!(is_signed_by(&aws.server.requests().pop().unwrap(), key), "{profile}");
    }
}

#[test]
#[ignore = "make test-all"]
fn auth_tokens_for_many_connections_share_one_aws_credentials_request() {
    let services = Target::new(|request, _| credentials(request, false));
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let dsn = format!("postgres://relay@{}/shop?sslmode=disable", server.local_addr().unwrap());
    let source = format!("id: s, dsn: '{dsn}', slot: s, publication: p, auth: {{type: aws-iam, region: eu-west-1}}");
    let relay = Bed::new(Db::Postgres)
        .relay(&ANY_OUTBOX.edit("<source>", &source))
        .env("HOME", "/nonexistent");
    let mut relay = relay.env(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        &format!("{}/container", services.url()),
    );
    relay.start();
    for mut client in server.incoming().flatten().take(3) {
        // Ask for the password in clear text, as RDS does, and then hang up.
        client.write_all(b"R\0\0\0\x08\0\0\0\x03").unwrap();
        let mut texts = BufReader::new(client).split(0).map(Result::unwrap);
        assert!(texts.any(|text| String::from_utf8_lossy(&text).contains("X-Amz-Signature")));
    }
    assert_eq!(services.requests().len(), 1);
}

#[test]
#[ignore = "make test-all"]
fn an_emptied_profile_file_causes_no_fallback_to_other_credentials() {
    let (bed, aws, file) = (
        Bed::new(Db::Postgres),
        AwsMock::start("sqs"),
        tempfile::NamedTempFile::new().unwrap(),
    );
    let services = Target::new(|request, _| credentials(request, false));
    std::fs::write(
        &file,
        "[profile default]\r\nAWS_ACCESS_KEY_ID=FILE0\r\nAWS_SECRET_ACCESS_KEY=s\r\n",
    )
    .unwrap();
    let mut relay = in_container(&bed, &aws, &services).env("AWS_CONFIG_FILE", file.path().to_str().unwrap());
    relay.start_ready();
    aws.fail_with(Some((403, "ExpiredToken", "too old")));
    bed.app().emit(&event("orders.fifo", "7", "1"));
    relay.wait_not_ready("too old");
    std::fs::write(&file, "").unwrap();
    relay.wait_log("has none any more");
    assert!(
        aws.server
            .requests()
            .iter()
            .all(|request| is_signed_by(request, "FILE"))
    );
}
