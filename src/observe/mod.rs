//! Observability: log lines, metrics, status, and the HTTP endpoints that serve them.

pub mod alerts;
mod control;
mod facts;
pub mod give_up;
mod history;
pub mod http;
pub mod logs;
pub mod metrics;
mod page;
mod port;
pub mod ready;
pub mod report;
pub mod roster;
pub mod text;
pub(crate) mod text_table;
