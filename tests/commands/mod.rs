//! Each command and endpoint, and the features that read tables beside the log.

mod advice;
mod alert;
mod backfill;
mod check;
mod cleanup;
mod cli;
mod dev_mode;
mod help_width;
mod http_port;
mod log_at_risk;
mod logins;
mod managed_services;
mod marks;
mod otlp;
mod page;
mod page_of_a_hold;
mod pause;
mod reload;
mod rendered_remedies;
mod replay;
mod service;
mod status;
mod stock_metrics;
mod tail;
mod true_causes;
mod verify;
