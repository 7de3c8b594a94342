//! The features that read tables or earlier log: backfill, replay and clean-up.

mod backfill;
mod cleanup;
mod replay;
