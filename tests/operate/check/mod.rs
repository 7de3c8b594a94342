//! `tailpost check` passes only if the first event of an outbox table will arrive.

mod columns;
mod other_database;
mod partitions;
mod rights;
mod rows;

use crate::support::Bed;
use crate::support::beds::managed_admin::ManagedAdmin;

/// A pipeline from the table `o` to standard output. `processor` has further keys of the outbox processor.
fn pipeline(processor: &str) -> String {
    format!(
        "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {{name: <name>}}
spec:
  source: {{type: <type>, config: {{<source>, outbox: {{tables: [<schema>.o]}}}}}}
  processors: [{{type: outbox, raw_payload: true, {processor}}}]
  sinks: [{{type: stdout, config: {{id: out}}}}]
"
    )
}

/// Runs the SQL at the end of each line that has this text, as the administrator.
fn run_printed_sql(bed: &Bed, output: &str, text: &str) {
    let admin = match bed {
        // The remedy for the publication is the set-up.
        Bed::Postgres(bed) if !output.contains("cannot create publication") => ManagedAdmin::after_setup(bed),
        _ => ManagedAdmin::create(bed),
    };
    for line in output.lines().filter(|line| line.contains(text)) {
        let (_, sql) = line.rsplit_once(" run ").unwrap_or_else(|| panic!("no SQL in {line}"));
        admin.run(sql);
    }
}
