//! Google's credentials: a service account's file, a workload identity, and the metadata server.

use super::{event, values};
use crate::support::queues::pubsub_mock::{PubsubMock, SUBJECT_TOKEN};
use crate::support::{Bed, DEADLINE, Db, eventually};

#[test]
fn each_source_gives_a_token_and_a_revoked_one_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let mock = PubsubMock::start();
    let account = write("key.json", &format!("\u{FEFF}{:#}\r\n", mock.service_account_file()));
    let workload = mock.workload_identity_file(&write("token", SUBJECT_TOKEN));
    let workload = write("application_default_credentials.json", &workload.to_string());
    let variable = "GOOGLE_APPLICATION_CREDENTIALS";
    for (more, (name, value), asked) in [
        (
            format!(", credentials_file: '{account}'"),
            (variable, &*workload),
            "/token",
        ),
        (String::new(), (variable, &*account), "/token"),
        (
            String::new(),
            ("CLOUDSDK_CONFIG", folder.path().to_str().unwrap()),
            "/exchange",
        ),
        (String::new(), (variable, ""), "/computeMetadata/"),
    ] {
        let (bed, earlier) = (Bed::new(Db::Postgres), mock.server.requests().len());
        let mut relay = mock.relay(&bed, &more).env(name, value);
        relay.start_ready();
        for count in 1..=4 {
            if count == 3 {
                let state = &mut *mock.state();
                state.revoked = state.tokens;
            }
            bed.app().emit(&event("orders", "k", "1"));
            relay.wait_published(count);
        }
        let mut requests = mock.server.requests().split_off(earlier);
        requests.retain(|request| !request.path.starts_with("/v1/"));
        // The check at the start may ask for its token at the same time as the sink.
        assert!(
            (2..=3).contains(&requests.len()) && requests.iter().all(|request| request.path.starts_with(asked)),
            "{requests:?}"
        );
        assert!(
            !relay.log().contains("secret-") && !relay.log().contains("retried"),
            "{}",
            relay.log()
        );
    }
}

#[test]
#[ignore = "make test-all"]
fn a_token_is_renewed_before_its_end_and_a_passing_refusal_is_waited_for() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    mock.state().token_seconds = 6;
    let mut relay = mock.relay(&bed, "");
    relay.start_ready();
    let (mut app, mut count) = (bed.app(), 0);
    let mut write_until = |what: &str, condition: &dyn Fn() -> bool| {
        eventually(DEADLINE, what, || {
            count += 1;
            app.emit(&event("orders", "k", &count.to_string()));
            condition()
        });
    };
    write_until("a renewal", &|| mock.state().tokens > 2);
    mock.state().refuses_tokens = true;
    write_until("the token's end", &|| {
        relay.log().contains("got no Google token from the metadata server")
    });
    relay.wait_not_ready("not now");
    mock.state().refuses_tokens = false;
    relay.wait_published(count);
    assert_eq!(
        values(&mock.state().messages),
        Vec::from_iter((1..=count).map(|number| number.to_string()))
    );
}

#[test]
fn a_file_that_fails_is_named_and_no_other_identity_takes_its_place() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key.json");
    let relay = mock.relay(&bed, &format!(", credentials_file: '{}'", file.display()));
    relay.checked(1, &["key.json"]);
    std::fs::write(&file, "secret").unwrap();
    assert!(!relay.checked(1, &["key.json", "line 1"]).contains("secret"));
    std::fs::write(&file, mock.service_account_file().to_string()).unwrap();
    mock.state().refuses_tokens = true;
    relay.checked(1, &["key.json", "invalid_grant"]);
    assert!(mock.server.requests().iter().all(|request| request.path == "/token"));
}

#[test]
#[ignore = "make test-all"]
fn the_quota_project_of_the_variable_or_else_of_the_file_is_sent() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key.json");
    let bed = Bed::new(Db::Postgres);
    let cases = [
        ("", "", None),
        ("a", "", Some("a")),
        ("a", "b", Some("b")),
        ("a", "b\r\n", Some("b")),
    ];
    for (in_file, variable, sent) in cases {
        let mock = PubsubMock::start();
        let mut account = mock.service_account_file();
        account["quota_project_id"] = in_file.into();
        std::fs::write(&file, account.to_string()).unwrap();
        let relay = mock.relay(&bed, &format!(", credentials_file: '{}'", file.display()));
        relay.env("GOOGLE_CLOUD_QUOTA_PROJECT", variable).checked(0, &[]);
        let requests = mock.server.requests();
        assert_eq!(requests.last().unwrap().header("x-goog-user-project"), sent);
    }
    let mock = PubsubMock::start();
    std::fs::write(&file, mock.service_account_file().to_string()).unwrap();
    let relay = mock.relay(&bed, &format!(", credentials_file: '{}'", file.display()));
    let refusal = "GOOGLE_CLOUD_QUOTA_PROJECT is `a\\nb`, expected a project's id";
    relay.env("GOOGLE_CLOUD_QUOTA_PROJECT", "a\nb").checked(1, &[refusal]);
}
