//! The features that read tables or earlier log: backfill, replay, verify and cleanup.

mod backfill;
mod cleanup;
mod many_tables;
mod replay;
mod verify;
