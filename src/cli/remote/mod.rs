//! The commands that talk to a running `tailpost run`.

pub(super) mod alert;
mod client;
pub(super) mod give_up;
mod give_up_stopped;
pub(super) mod pause;
pub(super) mod reload;
pub(super) mod status;
