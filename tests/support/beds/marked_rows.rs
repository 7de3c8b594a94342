//! The table of [`super::kept_rows`], with a poller's columns.

use super::kept_rows;
use crate::support::{Bed, DEADLINE, Db, eventually};

/// Added to `spec`.
pub const MARKS: &str = "marks: {published: {status: SENT, sent_at: '${now}', last_error: null}, \
                         dead_letter: {status: DEAD, last_error: '${error}'}}";

pub fn bed(db: Db) -> Bed {
    with_table(Bed::new(db))
}

/// The relay may update only the columns of [`MARKS`].
pub fn with_table(bed: Bed) -> Bed {
    let bed = with_columns(kept_rows::with_table(bed));
    allow_marks(&bed);
    bed
}

pub fn with_columns(bed: Bed) -> Bed {
    let time = if bed.db() == Db::Postgres {
        "timestamptz"
    } else {
        "datetime(6)"
    };
    bed.app().run(&format!(
        "ALTER TABLE events ADD status varchar(9) NOT NULL DEFAULT 'NEW', ADD sent_at {time}, ADD last_error varchar(255)"
    ));
    bed
}

pub fn allow_marks(bed: &Bed) {
    kept_rows::grant_on_mysql(
        bed,
        &format!("UPDATE (status, sent_at, last_error) ON {}.events", bed.name),
    );
}

pub fn count_with(bed: &Bed, status: &str) -> u64 {
    kept_rows::count(&mut bed.app(), &format!("events WHERE status = '{status}'"))
}

pub fn wait_status(bed: &Bed, status: &str, rows: u64) {
    let (mut app, table) = (bed.app(), format!("events WHERE status = '{status}'"));
    eventually(DEADLINE, &format!("{rows} rows with {status}"), || {
        kept_rows::count(&mut app, &table) == rows
    });
}
