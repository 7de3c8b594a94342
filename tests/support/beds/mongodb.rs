//! A test bed on MongoDB: the test's own database with the collection `outbox`, and its topics.

use std::ops::Deref;

use mongodb::bson::{Bson, doc};
use tailpost_core::position::ClusterTime;

use super::app::Door;
use super::topics::Plot;
use crate::support::mongodb::Session;
use crate::support::relay::Relay;
use crate::support::server::{OwnServer, with_database};
use crate::support::{Db, EditText, unique_name, variable};

/// A relay starts reading where the oplog ended when the bed was created.
pub struct MongodbBed {
    /// The relay's DSN.
    pub url: String,
    pub admin_url: String,
    start: ClusterTime,
    is_shared: bool,
    plot: Plot,
}

impl Deref for MongodbBed {
    type Target = Plot;

    fn deref(&self) -> &Plot {
        &self.plot
    }
}

impl MongodbBed {
    pub fn new() -> Self {
        Self::with(None, &variable("TAILPOST_TEST_KAFKA"))
    }

    pub fn on(server: &OwnServer) -> Self {
        Self::with(Some(server), &variable("TAILPOST_TEST_KAFKA"))
    }

    pub fn with(server: Option<&OwnServer>, brokers: &str) -> Self {
        let name = unique_name();
        let [url, app_url, admin_url] = ["URL", "APP_URL", "ADMIN_URL"].map(|role| {
            let key = format!("TAILPOST_TEST_MONGODB_{role}");
            with_database(
                &server.map_or_else(|| variable(&key), |server| server.variable(&key)),
                &name,
            )
        });
        let mut bed = Self {
            url,
            admin_url,
            start: ClusterTime::default(),
            is_shared: server.is_none(),
            plot: Plot::new(&name, brokers, Door::new(Db::Mongodb, &app_url)),
        };
        bed.app().run(doc! {"create": "outbox"});
        bed.start = bed.log_end();
        bed
    }

    /// Lets everyone connect to all members of the replica set `rs`.
    pub fn use_members(&mut self, members: &[&OwnServer]) {
        let hosts = Vec::from_iter(members.iter().map(|member| address_of(member)));
        for url in [&mut self.url, &mut self.admin_url, &mut self.plot.door.url] {
            *url = url.edit(&hosts[0], &hosts.join(",")) + "&replicaSet=rs";
        }
    }

    /// Replaces the placeholders in a text with the bed's names. With `<outbox>`, the id is the field `id` by default.
    pub fn fill(&self, template: &str) -> String {
        let processor = if template.contains("<outbox>") && !template.contains("event_id: null") {
            "type: outbox, columns: {event_id: id},"
        } else {
            "type: outbox,"
        };
        let template = template
            .edit_if_present("type: outbox,", processor)
            .edit_if_present("<type>", "mongodb")
            .edit_if_present("<source>", "id: src1, dsn: '<dsn>', start: <start>")
            .edit_if_present("<outbox>", "tables: [<name>.outbox]")
            .edit_if_present("<schema>", "<name>")
            .edit_if_present("<dsn>", &self.url)
            .edit_if_present("<start>", &format!("{{cluster_time: '{}'}}", self.start));
        self.plot.fill(&template)
    }

    /// A relay with this pipeline file (after `fill`), not started yet.
    pub fn relay(&self, pipeline: &str) -> Relay {
        let mut relay = Relay::with_file_and_halts(&self.name, &self.fill(pipeline));
        relay.keep_secret("tailpost-pw");
        relay
    }

    pub fn app(&self) -> Session {
        Session::open(&self.door.url).expect("the server lets the application in")
    }

    pub fn admin(&self) -> Session {
        Session::open(&self.admin_url).expect("the server lets the administrator in")
    }

    /// Every write so far is before this time.
    pub fn log_end(&self) -> ClusterTime {
        let hello = self.admin().administer(doc! {"hello": 1});
        let last = hello.get_timestamp("operationTime").expect("a replica set");
        ClusterTime::new(last.time, last.increment).next()
    }

    /// The id of a change stream's cursor on the bed's database.
    pub fn stream_cursor(&self) -> Option<u64> {
        let stages = [
            doc! {"$currentOp": {"allUsers": true, "idleCursors": true}},
            doc! {"$match": {"ns": format!("{}.$cmd.aggregate", self.name), "cursor.tailable": true}},
        ];
        let answer = self
            .admin()
            .administer(doc! {"aggregate": 1, "pipeline": &stages[..], "cursor": {}});
        let answer = Bson::from(answer).into_relaxed_extjson();
        answer["cursor"]["firstBatch"][0]["cursor"]["cursorId"].as_u64()
    }
}

impl Drop for MongodbBed {
    fn drop(&mut self) {
        if self.is_shared && !std::thread::panicking() {
            self.admin().run(doc! {"dropDatabase": 1});
        }
    }
}

/// The host and the port.
pub fn address_of(server: &OwnServer) -> String {
    let url = server.variable("TAILPOST_TEST_MONGODB_URL");
    url.split(['@', '/']).nth(3).expect("an address").to_owned()
}
