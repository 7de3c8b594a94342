//! A user's whole task, often word for word from a page of the manual.

mod database_upgrade;
mod day_two;
mod debezium;
mod examples;
pub(crate) mod first_use;
mod many_tables;
mod production;
mod runbook;
mod staged_faults;
