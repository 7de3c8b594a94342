//! Tools that cause a fault, or follow its remedy.

pub mod denial;
pub mod disk_copy;
pub mod proxy;
pub mod remedy;
