//! The way from a database to the first record: `tailpost init`, and the guide.

mod clear_answers;
mod database_per_tenant;
mod guide;
mod kafka_login;
mod known_tables;
pub(crate) mod newcomer;
mod next_database;
mod options;
mod page;
mod poller_records;
mod poller_switch;
mod poller_tables;
mod scheduled_events;
mod second_runs;
mod servers;
mod setup_script;
mod task_pages;
mod tenants;
mod unusual_tables;
mod without_rows;
