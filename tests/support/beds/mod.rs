//! Test beds: a database and topics that belong to one test.

pub mod any;
pub mod app;
pub mod held_events;
pub mod kept_rows;
pub mod managed_admin;
pub mod marked_rows;
pub mod mongodb;
pub mod mysql;
pub mod postgres;
pub mod topics;
