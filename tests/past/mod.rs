//! The features that read tables or earlier log: backfill, replay, verify, marks and cleanup.

mod backfill;
mod cleanup;
mod many_tables;
mod marks;
mod replay;
mod verify;
