//! SQS and SNS: groups and repeats, payloads that are not text, entries that fail alone, and the search for credentials.
//! Every endpoint is a server of the test's own.

use serde_json::{Value, json};

use super::{event, values};
use crate::support::queues::aws::{ACCOUNT, Aws};
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEAD_LETTERS, Db};

#[test]
fn sqs_messages_use_their_key_as_group_id_and_can_carry_any_payload() {
    messages_have_the_group_of_their_key_and_any_payload(&Aws::start("sqs"));
}

fn messages_have_the_group_of_their_key_and_any_payload(aws: &Aws) {
    let (endpoint, keys) = (
        aws.endpoint(),
        [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")],
    );
    let place = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_REGION", "eu-west-1"),
        ("AWS_ACCOUNT", ACCOUNT),
    ];
    super::example::runs(aws, &aws.create("orders"), &[&place[..], &keys].concat());

    let bed = Bed::new(Db::Postgres);
    let (fifo, standard) = (aws.create(&bed.name), format!("{}-standard", bed.name));
    let mut relay = relay(&bed, aws, &standard, QUICK, DEAD_LETTERS);
    relay.checked(1, &["expected that it exists"]);
    aws.create_named(&standard);
    relay.checked(0, &["is not FIFO"]);
    relay.start_ready();
    let mut app = bed.app();
    let events = [("a", "1"), ("b", "2"), ("a", "1"), ("a b", "3")];
    app.emit_all(&events.map(|(key, id)| event(&fifo, key, id).id(id)))
        .unwrap();
    app.emit(&event("missing", "c", "4"));
    app.run("SELECT pg_logical_emit_message(true, 'outbox', '\\x00ff'::bytea)");
    relay.wait_settled(6);
    let mut records = aws.read(&fifo);
    records.sort_by_key(|record| record.value.clone());
    assert_eq!(values(&records), ["1", "2", "3"], "the repeat is dropped");
    let groups: Vec<&str> = records.iter().map(|record| record.header("@group").unwrap()).collect();
    assert_eq!((groups[0], groups[1], groups[2].len()), ("a", "b", 64));
    assert!(records[1].header("@id").unwrap().ends_with(":2"));
    let binary = &aws.read(&standard)[0];
    assert_eq!(
        (binary.value_text(), binary.header("tailpost-encoding")),
        (Some("AP8="), Some("base64"))
    );
    let letters = relay.letters("dead.sqlite");
    assert_eq!((letters.len(), letters[0].letter.detail.as_str()), (1, "unknown_topic"));
}

#[test]
fn in_a_partly_failed_batch_only_the_failed_entries_are_retried_or_dead_lettered() {
    let bed = Bed::new(Db::Postgres);
    // Neither server can fail single entries on request. This one refuses "bad" for good, and "later" once.
    let has_failed = std::sync::atomic::AtomicBool::new(false);
    let target = Target::new(move |request, _| {
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for entry in serde_json::from_slice::<Value>(&request.body).unwrap()["Entries"]
            .as_array()
            .unwrap()
        {
            let failure = |code, is_sender| json!({"Id": entry["Id"], "Code": code, "Message": "own words", "SenderFault": is_sender});
            match entry["MessageBody"].as_str().unwrap() {
                "\"bad\"" => failed.push(failure("InvalidMessageContents", true)),
                "\"later\"" if !has_failed.swap(true, std::sync::atomic::Ordering::AcqRel) => {
                    failed.push(failure("InternalError", false));
                }
                _ => successful.push(json!({"Id": entry["Id"]})),
            }
        }
        Answer::Full(
            200,
            String::new(),
            json!({"Successful": successful, "Failed": failed}).to_string(),
        )
    });
    let keys = format!("region: eu-west-1, account: '{ACCOUNT}', endpoint: '{}'", target.url());
    let relay = bed.relay(&pipeline(("sqs", keys), "q.fifo", QUICK, DEAD_LETTERS));
    let mut relay = relay.env("AWS_ACCESS_KEY_ID", "a").env("AWS_SECRET_ACCESS_KEY", "b");
    relay.start_ready();
    let events = [("a", "1"), ("b", "\"later\""), ("c", "\"bad\""), ("b", "2")];
    bed.app()
        .emit_all(&events.map(|(key, payload)| event("q.fifo", key, payload)))
        .unwrap();
    relay.wait_settled(4);
    let bodies = target.requests().into_iter().flat_map(|request| {
        let entries = serde_json::from_slice::<Value>(&request.body).unwrap()["Entries"].take();
        entries
            .as_array()
            .unwrap()
            .iter()
            .map(|entry| entry["MessageBody"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
    });
    let bodies: Vec<String> = bodies.collect();
    let of_b: Vec<&String> = bodies
        .iter()
        .filter(|body| ["\"later\"", "2"].contains(&body.as_str()))
        .collect();
    assert_eq!(of_b, ["\"later\"", "\"later\"", "2"]);
    assert_eq!(bodies.len(), 5, "no other entry is sent twice: {bodies:?}");
    let error = &relay.letters("dead.sqlite")[0].letter.error;
    assert!(
        error.contains("InvalidMessageContents") && error.contains("own words"),
        "{error}"
    );
}

/// The text between a tag and the next `<`.
fn between<'a>(xml: &'a str, tag: &str) -> &'a str {
    let (_, rest) = xml
        .split_once(&format!("<{tag}>"))
        .unwrap_or_else(|| panic!("no {tag} in {xml}"));
    rest.split('<').next().unwrap()
}

#[test]
#[ignore = "make test-all"]
fn a_missing_sns_topic_gets_its_events_only_after_its_subscription() {
    let (bed, aws) = (Bed::new(Db::Postgres), Aws::start("sns"));
    let mut relay = relay(&bed, &aws, "late", QUICK, "");
    relay.start_ready();
    bed.app().emit(&event("late", "k", "1"));
    relay.wait_log("expected that it exists");
    aws.form("sns", "Action=CreateTopic&Name=late".to_owned());
    relay.wait_log("has no subscription yet");
    aws.create_named("late");
    relay.wait_published(1);
    assert_eq!(values(&aws.read("late")), ["1"]);
}

#[test]
#[ignore = "make test-all"]
fn sns_gets_the_same_messages_as_sqs_and_refuses_a_wrong_signature() {
    let aws = Aws::start("sns");
    messages_have_the_group_of_their_key_and_any_payload(&aws);
    let bed = Bed::new(Db::Postgres);
    let topic = aws.create(&bed.name);
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;
    aws.form("iam", "Action=CreateUser&UserName=relay".to_owned());
    aws.form(
        "iam",
        format!("Action=PutUserPolicy&UserName=relay&PolicyName=all&PolicyDocument={policy}"),
    );
    let key = aws.form("iam", "Action=CreateAccessKey&UserName=relay".to_owned());
    // From here on the server verifies signatures.
    aws.post("iam", "/moto-api/reset-auth", &[], "0".to_owned());
    let relay = |secret: &str| {
        let relay = bed.relay(&pipeline(aws.sink(), &topic, "", ""));
        let mut relay = relay
            .env("AWS_ACCESS_KEY_ID", between(&key, "AccessKeyId"))
            .env("AWS_SECRET_ACCESS_KEY", secret);
        relay.keep_secret(secret);
        relay.start_ready();
        bed.app().emit(&event(&topic, "7", "\"é &+=\""));
        relay
    };
    let mut right = relay(between(&key, "SecretAccessKey"));
    right.wait_published(1);
    right.stop();
    relay("wrong-secret").wait_halted(&["correct the access key"]);
}

#[test]
fn credentials_are_found_where_the_aws_tools_find_them() {
    const UNTIL: &str = "2099-01-01T00:00:00Z";
    let (bed, home) = (Bed::new(Db::Postgres), tempfile::tempdir().unwrap());
    let role = |key: &str| {
        json!({"Code": "Success", "AccessKeyId": key, "SecretAccessKey": "s", "Token": "t", "Expiration": UNTIL})
            .to_string()
    };
    let services = Target::new(move |request, _| {
        let body = match request.path.as_str() {
            "/latest/api/token" => "session".to_owned(),
            "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
            "/latest/meta-data/iam/security-credentials/role" => role("INSTANCE"),
            "/container" if request.header("authorization") == Some("pod-token") => role("CONTAINER"),
            path if path.starts_with("/sts") && format!("{path}{}", request.text()).contains("web-token") => format!(
                "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                 <AccessKeyId>WEB</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                 <Expiration>{UNTIL}</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
                 </AssumeRoleWithWebIdentityResponse>"
            ),
            "/sqs" => json!({"QueueUrl": "q"}).to_string(),
            _ => return Answer::Status(403),
        };
        Answer::Full(200, String::new(), body)
    });
    let file = |name: &str, text: &str| {
        std::fs::write(home.path().join(name), text).unwrap();
        home.path().join(name).display().to_string()
    };
    let (url, token) = (services.url(), file("token", "web-token"));
    let keys = file(
        "keys",
        "[shop]\naws_access_key_id = PROFILE\naws_secret_access_key = s\n",
    );
    let (container, sts) = (format!("{url}/container"), format!("{url}/sts"));
    let check = |environment: &[(&str, &str)]| {
        let relay = bed.relay(&pipeline(("sqs", "batch_size: 1".to_owned()), "q.fifo", "", ""));
        let relay = relay
            .env("HOME", home.path().to_str().unwrap())
            .env("AWS_REGION", "eu-west-1");
        let relay = relay
            .env("AWS_ENDPOINT_URL_SQS", &format!("{url}/sqs"))
            .env("AWS_ENDPOINT_URL_STS", &sts);
        let relay = relay.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url);
        environment
            .iter()
            .fold(relay, |relay, (name, value)| relay.env(name, value))
    };
    for (key, environment) in [
        (
            "ENVIRONMENT",
            [("AWS_ACCESS_KEY_ID", "ENVIRONMENT"), ("AWS_SECRET_ACCESS_KEY", "s")],
        ),
        (
            "PROFILE",
            [("AWS_SHARED_CREDENTIALS_FILE", &keys), ("AWS_PROFILE", "shop")],
        ),
        (
            "CONTAINER",
            [
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pod-token"),
            ],
        ),
        (
            "WEB",
            [
                ("AWS_WEB_IDENTITY_TOKEN_FILE", &token),
                ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/relay"),
            ],
        ),
        (
            "INSTANCE",
            [
                ("AWS_EC2_METADATA_DISABLED", "false"),
                ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url),
            ],
        ),
    ] {
        check(&environment).checked(0, &["exists"]);
        let last = services.requests().pop().unwrap();
        let signature = last.header("authorization").unwrap();
        assert!(
            signature.contains(&format!("Credential={key}/")) && signature.contains("/eu-west-1/sqs/"),
            "{signature}"
        );
    }
    check(&[]).checked(1, &["found no valid AWS credentials"]);
    check(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container)])
        .checked(1, &["the container's endpoint", "not authorized"]);
}
