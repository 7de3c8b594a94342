//! The way from a database to the first record: `tailpost init`, and the guide.

mod guide;
mod known_tables;
mod newcomer;
mod options;
mod second_runs;
mod servers;
mod unusual_tables;
