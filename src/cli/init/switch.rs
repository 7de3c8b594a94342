//! Plans the switch from the application's own poller: which present rows the first start sends, and the steps for that.

use tailpost_base::config::BackfillConfig;
use tailpost_sources::database::DatabaseDiscovery;
use tailpost_sources::discovery::{DiscoveredSourceSettings, FoundColumn, FoundTable, StoredType};
use tailpost_sources::{SourceError, SqlDialect};

use super::NONE;
use super::condition::ConditionSyntax;
use super::dialogue::{UserDialogue, quoted_list};
use super::field::EventField;
use super::waiting_rows::{SentMarks, WaitingRows};

#[derive(Default)]
pub(super) struct PollerSwitch {
    /// The condition for the present rows that are sent.
    pub(super) backfill: Option<String>,
    /// Whether the table shows that a poller works on it.
    has_poller: bool,
    /// Whether a pipeline of this name has run, so that there is no first start.
    pub(super) has_run: bool,
    /// The column with the time at which a row was written. `verify` needs it to read rows.
    time_column: Option<String>,
}

impl PollerSwitch {
    /// For an outbox whose columns tell nothing about a poller. `given` is the value of `--backfill`.
    pub(super) fn as_given(given: Option<&str>) -> Self {
        Self {
            backfill: given.filter(|condition| *condition != NONE).map(str::to_owned),
            ..Self::default()
        }
    }

    /// `unsent` are the columns that no part of a record comes from.
    pub(super) async fn plan(
        database: &mut dyn DatabaseDiscovery,
        source: &DiscoveredSourceSettings,
        (table, unsent): (&FoundTable, &[&FoundColumn]),
        given: Option<&str>,
        dialogue: &mut UserDialogue,
    ) -> Result<Self, SourceError> {
        // No word that marks a sent row is reserved in SQL.
        let quote = database
            .dialect()
            .map(|dialect| move |name: &str| dialect.quote_name_if_needed(name));
        let syntax = quote
            .as_ref()
            .map_or(ConditionSyntax::Filter, |quote| ConditionSyntax::Sql(quote));
        let marks = SentMarks::find(table, unsent);
        let [status, time] = [marks.status, marks.time].map(|column| column.map(|column| column.name.as_str()));
        let groups = database.count_row_groups(table, status, time).await?;
        let proposal = marks.propose_waiting_rows(&groups, syntax);
        let mut switch = Self {
            has_poller: proposal.is_some(),
            time_column: find_creation_time(table),
            ..Self::as_given(given)
        };
        if switch.has_poller {
            note_work_of_poller(&marks.column_names(), table, dialogue);
        }
        match proposal {
            _ if given.is_some() => {}
            Some(_) if !(table.allows_backfill && source.allows_backfill) => dialogue.add_warning(
                "The rows that wait for your poller are not sent, because a backfill needs a primary key, and on MySQL also \
                 InnoDB and gtid_mode = ON. So the poller must send them.",
            ),
            Some(WaitingRows { condition, doubt }) => {
                let doubt = doubt.as_deref().unwrap_or("only your poller's query can show that these are the waiting rows");
                dialogue.add_warning(format!(
                    "The first start sends {}, but {doubt}. Confirm or correct it with --backfill CONDITION.",
                    describe_rows(&condition)
                ));
                switch.backfill = Some(condition);
            }
            None if table.has_documents => dialogue.add_warning(
                r#"The present documents are not sent. If some wait for a poller, add a filter such as --backfill '{"FIELD": false}'. Else add --backfill none."#,
            ),
            None if table.has_samples() => dialogue.add_warning(
                "The present rows are not sent, because nothing shows which of them wait. If your poller deletes sent rows, \
                 add --backfill true. If it keeps a position, add for example --backfill 'id > 123'. Else add --backfill none.",
            ),
            None => dialogue.add_note("Rows from before the first start are not sent. --backfill sends them."),
        }
        Ok(switch)
    }

    /// The steps after `tailpost check`, in their order. `can_verify` says whether `verify` can read the target.
    pub(super) fn steps(&self, can_verify: bool) -> Vec<String> {
        const REHEARSE: &str =
            "tailpost verify FILE --follow --for 10m  # compares the poller's records with tailpost's";
        const STOP_FIRST: &str =
            "# Stop your poller on all machines, and any job that deletes outbox rows. The application can go on.";
        const STOP_LATER: &str =
            "# Stop your poller once it has sent all rows from before that moment. Until then, events arrive twice.";
        let run = |comment: &str| format!("tailpost run FILE  # {comment}");
        let mut steps =
            Vec::from_iter((can_verify && (self.has_poller || self.backfill.is_some())).then(|| REHEARSE.to_owned()));
        match (&self.backfill, self.has_poller) {
            _ if self.has_run => steps.push(run("continues the earlier pipeline, and sends no present rows")),
            (None, false) => steps.push(run("write events once it logs `streaming`")),
            (None, true) => steps.extend([run("wait until it logs `streaming`"), STOP_LATER.to_owned()]),
            (Some(condition), _) => {
                let rows = describe_rows(condition);
                steps.extend([
                    STOP_FIRST.to_owned(),
                    run(&format!("sends {rows}, and then each new row")),
                ]);
                steps.extend(self.time_column.iter().filter(|_| can_verify).map(|column| {
                    format!(
                        "tailpost verify FILE --since 365d --from rows --time-column {column}  # looks for the sent rows"
                    )
                }));
            }
        }
        steps
    }
}

fn find_creation_time(table: &FoundTable) -> Option<String> {
    let is_time = |column: &&FoundColumn| matches!(column.stored_as, StoredType::Instant | StoredType::LocalTime);
    let mut times = table.columns.iter().filter(is_time);
    let found = times.find(|column| EventField::Timestamp.name_match_rank(&column.name).is_some());
    Some(found?.name.clone()).filter(|name| SqlDialect::is_simple_name(name))
}

fn note_work_of_poller(marks: &[&str], table: &FoundTable, dialogue: &mut UserDialogue) {
    if !marks.is_empty() {
        dialogue.add_note(format!(
            "Unlike your poller, tailpost never sets {}. An alert on waiting rows will fire, and a job that purges sent rows \
             will find none.",
            quoted_list(marks)
        ));
    }
    let deletes = if table.has_documents {
        "no documents"
    } else {
        "delivered rows only if you add `cleanup: {after: 1h}` to `spec`"
    };
    dialogue.add_note(format!(
        "tailpost sends each INSERT at its commit, and no UPDATE. It deletes {deletes}. docs/migrate/poller.md has the switch, and \
         the way back."
    ));
}

fn describe_rows(condition: &str) -> String {
    match condition {
        BackfillConfig::EVERY_ROW => "all present rows".to_owned(),
        _ => format!("the present rows where {condition}"),
    }
}
