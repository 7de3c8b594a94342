//! Pipeline files change while the process runs.

use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::cli::tailpost;
use crate::support::mysql::Flavor;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, heavy};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>-NAME}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors: [{type: outbox, raw_payload: true}]
  sinks: [{type: http, config: {id: target, url: 'URL', halt_on: [404]}}]
";

/// A process that runs a directory of pipelines. All read one MySQL outbox, and each sends to its own path of one
/// target.
struct Folder {
    relay: Relay,
    target: Target,
    bed: Bed,
}

impl Folder {
    fn new(bed: Bed) -> Self {
        let relay = bed.relay("").with_folder();
        let target = Target::new(|_, _| Answer::Status(200));
        Self { relay, target, bed }
    }

    fn write(&self, name: &str, path: &str) {
        let url = format!("{}/{path}", self.target.url());
        self.relay
            .write_file(name, &self.bed.fill(PIPELINE).edit("NAME", name).edit("URL", &url));
    }

    /// Waits until the pipelines have begun to read `starts` times in all, and `count` pipelines are ready.
    fn wait_started(&mut self, starts: usize, count: usize) {
        eventually(4 * DEADLINE, &format!("{starts} starts, {count} pipelines"), || {
            self.relay.count_log(": streaming") >= starts
                && self.relay.status()["pipelines"].as_array().unwrap().len() == count
        });
        self.relay.wait_ready();
        assert_eq!(self.relay.count_log(": streaming"), starts);
    }

    /// Commits an event, waits until the target has got `total` requests, and returns the paths that got this event.
    fn paths_of_event(&self, payload: &str, total: usize) -> Vec<String> {
        self.bed.app().emit(&Event::of(payload));
        let requests = self.target.wait(total);
        let requests = requests.iter().filter(|request| request.text() == payload);
        let mut paths: Vec<String> = requests.map(|request| request.path.clone()).collect();
        paths.sort();
        paths
    }
}

#[test]
fn only_the_pipelines_whose_files_changed_are_started_restarted_and_stopped() {
    let mut folder = Folder::new(Bed::new(Db::Mysql));
    folder.write("a", "a");
    folder.write("b", "b");
    folder.relay.expect_error("its change has no effect");
    folder.relay.start_with(&["--watch"]);
    folder.wait_started(2, 2);
    assert_eq!(folder.paths_of_event("1", 2), ["/a", "/b"]);

    folder.write("b", "new");
    folder.wait_started(3, 2);
    assert_eq!(folder.paths_of_event("2", 4), ["/a", "/new"]);

    folder.relay.write_file("a", "spec: {sinks: 7}");
    folder.relay.wait_log("the pipeline file is invalid");
    assert!(folder.relay.wait_alert("invalid_file").contains("a.yaml:1:"));
    let invalid = &folder.relay.status()["invalid_files"][0];
    assert!(invalid["errors"].to_string().contains("a.yaml:1:"), "{invalid}");
    assert_eq!(folder.relay.metric("tailpost_invalid_pipeline_file", &[]), 1.0);
    assert_eq!(folder.paths_of_event("3", 6), ["/a", "/new"]);

    // The new pipeline also sends the three earlier events.
    fs::remove_file(folder.relay.pipeline_file().join("b.yaml")).unwrap();
    folder.write("a", "a");
    folder.write("c", "c");
    folder.wait_started(4, 2);
    assert_eq!(folder.paths_of_event("4", 11), ["/a", "/c"]);
    assert_eq!(folder.relay.status()["invalid_files"], Value::Array(Vec::new()));
    folder.relay.stop();
    assert_eq!(folder.target.wait(11).len(), 11, "nothing came twice");
}

#[test]
fn sighup_reads_the_files_again_keeps_a_pause_and_starts_a_failed_pipeline() {
    let mut folder = Folder::new(Bed::new(Db::Mysql));
    let blocked = folder.relay.state_dir().join(format!("{}-b.json", folder.bed.name));
    fs::create_dir_all(folder.relay.state_dir()).unwrap();
    fs::write(&blocked, "no checkpoint").unwrap();
    folder.write("a", "a");
    folder.write("b", "b");
    folder.relay.expect_error("pipeline failed");
    folder.relay.start();
    folder.relay.wait_log("pipeline failed");
    folder.relay.wait_log(": streaming");
    let (name, http) = (format!("{}-a", folder.bed.name), folder.relay.http());
    assert_eq!(tailpost(["pause", &name, "--http", &http]).code, 0);

    fs::remove_file(blocked).unwrap();
    folder.write("a", "new");
    folder.relay.signal(Signal::HUP);
    assert_eq!(folder.paths_of_event("1", 1), ["/b"]);
    assert_eq!(folder.relay.status()["pipelines"][0]["paused"], true);
    assert_eq!(tailpost(["resume", &name, "--http", &http]).code, 0);
    assert_eq!(folder.target.wait(2)[1].path, "/new");
    folder.relay.stop();
}

#[test]
fn a_reload_returns_only_when_a_removed_pipeline_has_stopped() {
    for arguments in [&["--watch"][..], &[]] {
        let mut folder = Folder::new(Bed::new(Db::Mysql));
        let pipeline = folder
            .bed
            .fill(PIPELINE)
            .edit("NAME", "a")
            .edit("URL", &folder.target.url());
        let Folder { relay, target, bed } = &mut folder;
        relay.write_file("a", &(pipeline + "  delivery: {drain_timeout: 2s}\n"));
        target.behave(|_, _| Answer::Hold);
        relay.start_with(arguments);
        relay.wait_ready();
        bed.app().emit(&Event::of("1"));
        target.wait(1);
        let (file, moved) = (relay.pipeline_file().join("a.yaml"), relay.state_dir().join("a.yaml"));
        fs::rename(file, &moved).unwrap();
        let reloaded = tailpost(["reload", "--http", &relay.http()]);
        assert_eq!(reloaded.code, 0, "{reloaded:?}");
        target.behave(|_, _| Answer::Status(200));
        let (moved, state_dir) = (moved.to_str().unwrap(), relay.state_dir());
        let ended = tailpost([
            "run",
            moved,
            "--once",
            "--http",
            "off",
            "--state-dir",
            state_dir.to_str().unwrap(),
        ]);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
}

#[test]
#[ignore = "make test-all"]
fn changing_one_of_a_hundred_files_restarts_no_other_pipeline() {
    let _alone = heavy();
    let server = OwnServer::mysql(Flavor::Mysql, "--max-connections=500");
    let mut folder = Folder::new(Bed::on(Db::Mysql, &server));
    (0..100).for_each(|number| folder.write(&format!("p{number:02}"), &format!("p{number:02}")));
    folder.relay.start_with(&["--watch"]);
    folder.wait_started(100, 100);
    assert_eq!(folder.paths_of_event("1", 100).len(), 100);
    folder.write("p42", "new");
    folder.wait_started(101, 100);
    let paths = folder.paths_of_event("2", 200);
    assert_eq!((paths.len(), paths[0].as_str()), (100, "/new"));
    assert_eq!(folder.relay.count_log("pipeline stopped"), 1);
    folder.relay.stop();
}

#[test]
fn watch_mode_retries_denied_access_but_after_a_rejected_event_waits_for_a_reload() {
    let mut folder = Folder::new(Bed::new(Db::Mysql));
    folder.write("a", "a");
    let Folder { relay, target, bed } = &mut folder;
    let reload = |relay: &Relay| tailpost(["reload", "--http", &relay.http()]).code;
    relay.expect_error("pipeline failed");
    relay.expect_error("its change has no effect");
    target.behave(|_, _| Answer::Status(404));
    bed.app().emit(&Event::of("1"));
    relay.start_with(&["--watch"]);
    relay.wait_log("the failed pipeline will start again");
    eventually(DEADLINE, "a second failure", || {
        relay.status()["pipelines"][0]["retry"]["attempt"].as_u64() > Some(1)
    });

    let operate = |relay: &Relay, command| tailpost([command, "--http", &relay.http()]).stdout;
    eventually(DEADLINE, "the pause is taken", || {
        operate(relay, "pause").contains("paused")
    });
    relay.wait_not_ready("paused");
    target.behave(|_, _| Answer::Status(400));
    operate(relay, "resume");
    relay.wait_log("policy errors.rejected: halt");
    relay.wait_alert("failed");
    assert!(relay.status()["pipelines"][0]["retry"].is_null());
    target.behave(|_, _| Answer::Status(200));
    assert_eq!(reload(relay), 0);
    relay.wait_published(1);
    relay.write_file("b", "spec: 7");
    assert_eq!(reload(relay), 2);
    relay.stop();
}

#[test]
fn an_optional_sink_retries_an_initial_401_and_sighup_restarts_it_after_a_halt() {
    let (bed, target) = (Bed::new(Db::Postgres), Target::new(|_, _| Answer::Status(401)));
    let file = target.pipeline(", required: false, halt_on: [401, 404]");
    let mut relay = bed.relay(&file.edit("sinks: [", "sinks: [{type: stdout, config: {id: out}}, "));
    let count = |relay: &Relay, name: &str| relay.status()["pipelines"][0]["sinks"][1][name].take();
    relay.expect_error("the sink has failed");
    relay.start_ready();
    bed.app().emit(&Event::of("1"));
    relay.wait_alert("denied");
    target.behave(|request, _| Answer::Status(if request.text() == "2" { 404 } else { 200 }));
    eventually(DEADLINE, "the first event", || count(&relay, "published") == 1);
    bed.app().emit(&Event::of("2"));
    relay.wait_alert("failed");
    relay.signal(Signal::HUP);
    relay.wait_log("starting a pipeline");
    target.behave(|_, _| Answer::Status(200));
    bed.app().emit(&Event::of("3"));
    eventually(DEADLINE, "the other events", || count(&relay, "published") == 3);
    assert_eq!(count(&relay, "lost"), 0);
}
