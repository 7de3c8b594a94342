//! A table of the things that teams do to an outbox: migrations, purges, locks and maintenance. Each scenario runs with the
//! file and the user that `tailpost init` makes.
//!
//! The application commits events before, between and after the steps. A periodic comparison follows the last step, and then
//! `run --once`. Unless the row names another [`Outcome`], each event arrives once and in its key's order, nothing else
//! arrives, and there is no halt and no alert.
//!
//! ```sh
//! cargo nextest run --workspace --test main --run-ignored all ordinary_year::                       # all scenarios
//! cargo nextest run --workspace --test main --run-ignored all ordinary_year::mysql::lock_tables::   # one scenario
//! ```

mod application;
mod mongodb;
mod mysql;
mod postgres;
mod run;
mod site;

use run::Run;

/// The outbox at the start of a scenario. All statements can have the placeholders of [`application::Application::run`].
#[derive(Clone, Copy)]
struct Outbox {
    create: &'static str,
    /// The administrator's statements between `init` and the first start.
    after_init: &'static str,
    /// The statements with which the application writes an event.
    write: &'static str,
}

impl Outbox {
    const fn new(create: &'static str) -> Self {
        Self {
            create,
            after_init: "",
            write: "INSERT INTO outbox (<fields>) VALUES (<values>)",
        }
    }

    const fn after_init(self, after_init: &'static str) -> Self {
        Self { after_init, ..self }
    }

    const fn written_by(self, write: &'static str) -> Self {
        Self { write, ..self }
    }

    const fn deleted_at_once(self) -> Self {
        self.written_by("BEGIN; INSERT INTO outbox (<fields>) VALUES (<values>); DELETE FROM outbox; COMMIT")
    }
}

/// After each step, the application commits two events. If tailpost runs, they must arrive before the next step.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Statements of the outbox's owner. On MongoDB, each is a command in YAML.
    Sql(&'static str),
    /// Statements of the administrator, on a connection of their own.
    Admin(&'static str),
    /// Statements on a further connection of the administrator. It stays open, and so keeps its transaction and its locks.
    Session(&'static str),
    /// Replaces [`Outbox::write`].
    Deploy(&'static str),
    /// The application writes nothing until `Resume`, and no step waits for events.
    Pause,
    Resume,
    Stop,
    Start,
    /// Waits until tailpost has compared the outbox with the log, and has polled the catalog.
    Comparison,
    /// No query of tailpost goes on waiting for a lock, and tailpost has its usual number of connections.
    NoQueryLingers,
    Call(fn(&mut Run)),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Undisturbed,
    /// A step cuts the connection, or takes the outbox away for a moment. tailpost may report that, and recovers by itself.
    UnreadyMeanwhile,
    /// A step cuts the connection that has the lock. tailpost drops its records in flight, so they may arrive twice.
    LostLock,
    /// A step inserts delivered rows into the outbox again. They may arrive again, with the same ids.
    Duplicates,
    /// The last step takes events from the log. A refill sends them before their key's next event, without a person or an alert.
    Refill,
    /// The last step takes events from the log, and an automatic refill would not be safe. tailpost halts before their key's next
    /// event, and `--refill` sends them.
    HaltUntilRefill,
    /// The last step may have taken events from the log, and no row could show them. Events flow on, but the alert
    /// `not_captured` and the exit code 1 of `run --once` last until `--accept-gap`.
    AlertUntilAccepted,
    /// The last step writes an event that cannot be sent. tailpost halts until that event is given up.
    HaltUntilGivenUp,
}

/// A row of the table: `scenario!(name: databases; outbox; [steps])`, optionally followed by `=> outcome`.
/// The databases are written as for [`crate::support::over_each`].
macro_rules! scenario {
    ($name:ident: $($(#[$tier:meta])? $db:ident),+; $outbox:expr; $steps:expr) => {
        scenario!($name: $($(#[$tier])? $db),+; $outbox; $steps => Undisturbed);
    };
    ($name:ident: $($(#[$tier:meta])? $db:ident),+; $outbox:expr; $steps:expr => $outcome:ident) => {
        fn $name(db: $crate::support::Db) {
            #[allow(unused_imports, reason = "the steps of some rows are constants")]
            use $crate::guarantees::ordinary_year::Step::*;
            use $crate::guarantees::ordinary_year::{Outcome, Run};
            Run::play(db, $outbox, &$steps, Outcome::$outcome);
        }
        $crate::support::over_each!($name: $($(#[$tier])? $db),+);
    };
}
use scenario;
