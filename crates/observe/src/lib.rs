//! Observability: log lines, metrics, status, and the HTTP endpoints that serve them.

pub mod alerts;
mod control;
pub mod give_up;
mod history;
pub mod http;
pub mod logs;
pub mod metrics;
mod page;
pub mod pipeline_registry;
mod port;
pub mod ready;
pub mod report;
mod status_lines;
pub mod text;
pub mod text_table;
