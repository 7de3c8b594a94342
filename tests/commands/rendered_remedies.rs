//! An error of each crate shows each of its remedies exactly once: in the log, in JSON, in the terminal and on the page.

mod without_servers {
    use std::io;
    use std::sync::{Arc, Mutex};

    use tailpost_clients::mysql::MysqlClientError;
    use tailpost_clients::postgres::PostgresClientError;
    use tailpost_core::delivery::DeliveryError;
    use tailpost_core::report::{CauseAndRemedy, Diagnosis, Failure, diagnosis, log_failure};
    use tailpost_facts::{GiveUpRefusal, Obstacle, State};
    use tailpost_observe::http::{ControlAccess, EndpointState, listen, serve};
    use tailpost_observe::pipeline_registry::PipelineRegistry;
    use tailpost_observe::status::PipelineStatus;
    use tailpost_relay::supervisor::PipelineError;
    use tailpost_sink::{KafkaSinkError, SinkError};
    use tailpost_source::SourceError;
    use tokio_util::sync::CancellationToken;

    /// Each error is wrapped as on its way to the operator.
    fn failures() -> Vec<Diagnosis> {
        let of_source = |error: SourceError| PipelineError::Source(SourceError::TakenOver(Box::new(error))).diagnosis();
        let of_sink = |error: SinkError| {
            let (id, source) = ("k1".to_owned(), Box::new(error));
            PipelineError::Sink(SinkError::Of { id, source }).diagnosis()
        };
        let name = || "orders".to_owned();
        let two = diagnosis!("the queue is full")
            .with_remedy("purge the queue")
            .with_remedy("or raise its limit");
        vec![
            GiveUpRefusal::NoDeadLetters.diagnosis(),
            of_sink(DeliveryError::refused(two).into()),
            of_sink(KafkaSinkError::Client { reason: name() }.into()),
            of_sink(SinkError::of_dead_letter_store(
                tailpost_stores::dead_letters::DeadLetterStoreError::Missing {
                    path: "dead.sqlite".into(),
                },
            )),
            of_source(tailpost_source::TableError::Unseen { table: name() }.into()),
            of_source(tailpost_source_mysql::MysqlError::from(MysqlClientError::ClearTextUnverified).into()),
            of_source(
                tailpost_source_postgres::PostgresError::from(PostgresClientError::TlsRefused {
                    address: name(),
                    mode: "require",
                })
                .into(),
            ),
            tailpost_backfill::sample::UnreadRows::Denied {
                grant: "GRANT SELECT ON orders".to_owned(),
            }
            .diagnosis(),
            tailpost_binlog::rows::PlanError::NoNames { table: name() }.diagnosis(),
            tailpost_learn::mapping::MappingError::NoPayloadColumn { table: name() }.diagnosis(),
            tailpost_processors::EventProblem::NotBase64 { field: name() }.diagnosis(),
            tailpost_readers::scan::ScanError::Source(SourceError::from(tailpost_source_mysql::MysqlError::from(
                MysqlClientError::ClearTextUnverified,
            )))
            .diagnosis(),
        ]
    }

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn json_log_line(failure: &Diagnosis) -> serde_json::Value {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .flatten_event(true)
            .with_writer(move || writer.clone());
        tracing::subscriber::with_default(subscriber.finish(), || log_failure!(error, error = failure, "failed"));
        serde_json::from_slice(&log.0.lock().unwrap()).unwrap()
    }

    /// Returns the page and `/status` of a pipeline that has the failure as its state, its sink's problem and its last error.
    async fn page_and_status(failure: &Diagnosis) -> (String, String) {
        let status = PipelineStatus::with_sinks("orders", &["k1"], None);
        status
            .handles
            .leading()
            .obstacles
            .set(Obstacle::Sink, Some(failure.clone()));
        status.handles.lifecycle.enter(State::Waiting {
            reason: diagnosis!("the source stops, because {failure}"),
        });
        let registry = PipelineRegistry {
            pipelines: vec![status.into()],
            ..Default::default()
        };
        let endpoints = EndpointState {
            pipeline_registry: tokio::sync::watch::channel(registry).1,
            reload: None,
            metrics_prefix: Default::default(),
            bounds: Default::default(),
            access: ControlAccess::default(),
        };
        let listener = listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let server = tokio::spawn(serve(listener, endpoints, stop.clone()));
        let read = move |path| crate::support::http::get(address, path).unwrap().body;
        let answers = tokio::task::spawn_blocking(move || (read("/"), read("/status")))
            .await
            .unwrap();
        stop.cancel();
        server.await.unwrap();
        answers
    }

    /// Leaves out markup and punctuation, which each edge writes in its own way.
    fn letters(text: &str) -> String {
        let markup = regex::Regex::new(r"</?code>|&#?\w+;|\W").unwrap();
        String::from_iter(markup.split(text))
    }

    #[tokio::test]
    async fn each_remedy_is_shown_exactly_once_at_each_edge() {
        for failure in failures() {
            assert!(!failure.remedies().is_empty(), "{failure:?}");
            let (page, status) = page_and_status(&failure).await;
            let document: serde_json::Value = serde_json::from_str(&status).unwrap();
            let log_line = json_log_line(&failure);
            assert_eq!(log_line["remedy"].as_str(), failure.remedy().as_deref());
            let edges = [
                ("the log", log_line.to_string()),
                (
                    "--json",
                    serde_json::to_string(&CauseAndRemedy::from(failure.clone())).unwrap(),
                ),
                ("/status", document["pipelines"][0]["problems"].to_string()),
                (
                    "the terminal",
                    tailpost_observe::text::render(&serde_json::from_str(&status).unwrap(), |line, _| line.to_owned()),
                ),
                ("the page", page),
            ];
            for (edge, text) in edges {
                for part in failure.remedies().iter().map(String::as_str).chain([failure.cause()]) {
                    assert_eq!(
                        letters(&text).matches(&letters(part)).count(),
                        1,
                        "{edge} must have `{part}` once: {text}"
                    );
                }
            }
        }
    }
}
