//! Tests against real servers. All are in one test binary, with one module for each behaviour.
//!
//! `make test` starts the servers and tests each behaviour once. `make test-all` adds the tests that are marked as
//! ignored: the other databases, and the long tests. To run tests by hand, with servers that stay up:
//!
//! ```sh
//! make up && eval "$(tools/servers.sh env)" && cargo test --test main
//! ```
//!
//! Tests run in parallel. Each has its own database and topics, called its bed. A test that damages a server starts its
//! own ([`support::server::OwnServer`]). Heavy tests wait for each other ([`support::heavy`]), so that none misses its
//! deadline on a small machine.
//!
//! Behaviour that is the same on all databases is written once with a [`support::Bed`], and run on each database
//! ([`support::over_each`]). Behaviour of one kind of server uses that kind's bed ([`support::TestBed`],
//! [`support::mysql_bed::MysqlBed`]).

#![allow(
    clippy::unwrap_used,
    reason = "a test fails by panicking, and the line says which step it was"
)]
#![allow(unreachable_pub, reason = "one binary: nothing is reached from outside")]

mod support;

mod alert;
mod audit;
mod backfill;
mod chaos;
mod checkpoint_stores;
mod checkpoint_topic;
mod cleanup;
mod cli;
mod connection;
mod convert;
mod convert_options;
mod crash;
mod dead_letters;
mod debezium;
mod debezium_source;
mod delivery;
mod denied_access;
mod dlq;
mod dlq_owners;
mod dlq_processors;
mod encodings;
mod envelopes;
mod event_ids;
mod exactly_once;
mod examples;
mod failover_mysql;
mod failover_postgres;
mod failpoints;
mod filters;
mod gaps;
mod giving_up;
mod group;
mod group_files;
mod http_port;
mod http_sink;
mod java_libraries;
mod kafka_check;
mod kafka_faults;
mod kafka_policy;
mod kafka_replicas;
mod kafka_request_limit;
mod kafka_rights;
mod letter_notices;
mod libraries;
mod line_sinks;
mod lock_postgres;
mod logins;
mod managed_services;
mod masking;
mod memory;
mod migration;
mod mysql_alter;
mod mysql_capture;
mod mysql_check;
mod mysql_clusters;
mod mysql_compressed;
mod mysql_connection;
mod mysql_gaps;
mod mysql_lock;
mod mysql_many_rows;
mod mysql_many_tables;
mod mysql_other_log;
mod mysql_positions;
mod mysql_progress;
mod mysql_rows;
mod mysql_servers;
mod mysql_statement;
mod mysql_xa;
mod new_tables;
mod no_silent_gap;
mod on_update;
mod ordering;
mod otlp;
mod outage;
mod outbox;
mod outbox_columns;
mod page;
mod pause;
mod policies;
mod position;
mod postgres_choice;
mod postgres_login;
mod postgres_pooler;
mod postgres_starts;
mod publication;
mod queues;
mod rdf4j;
mod refusal;
mod released;
mod reload;
mod replay;
mod resume;
mod resume_postgres;
mod row_keys;
mod rows;
mod runbook;
mod schema_registry;
mod sequences;
mod service;
mod several_sinks;
mod shutdown;
mod skips;
mod slot;
mod solr;
mod staged_faults;
mod standby;
mod state_table;
mod status;
mod stock_metrics;
mod stuck;
mod synchronous;
mod tail;
mod takeover;
mod timestamps;
mod topic_remedies;
mod unknown_topics;
