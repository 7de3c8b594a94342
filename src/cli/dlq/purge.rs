//! `tailpost dlq purge`: deletes dead letters.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::SystemTime;

use clap::Args;

use crate::clients::kafka::admin::Admin;
use crate::config::{Kafka, Pipeline};
use crate::model::calendar::rfc3339;
use crate::stores::dead_letters::{DeadLetterId, ListedDeadLetter};

use super::error::DlqError;
use super::filter::FilterArguments;
use super::stored::OpenedDeadLetters;
use super::{DlqTarget, print};

#[derive(Debug, Args)]
pub(super) struct PurgeArguments {
    #[command(flatten)]
    pub(super) target: DlqTarget,
    /// Delete all dead letters of the pipeline. In a Kafka topic, this also deletes those of other pipelines.
    #[arg(long)]
    all: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Only count the dead letters that would be deleted.
    #[arg(long)]
    dry_run: bool,
    // Keep this field last: its help heading would also apply to any options after it.
    #[command(flatten)]
    filter: FilterArguments,
}

pub(super) async fn run(
    pipeline: &Pipeline,
    stored: &mut OpenedDeadLetters<'_>,
    arguments: &PurgeArguments,
) -> Result<(), DlqError> {
    if arguments.filter.is_empty() && !arguments.all {
        return Err(DlqError::NothingChosen);
    }
    if let OpenedDeadLetters::Topic { cluster, name, .. } = stored {
        let (cluster, name) = (*cluster, *name);
        return of_topic(stored, cluster, name, arguments).await;
    }
    let mut filter = arguments.filter.clone();
    filter.pipeline.get_or_insert_with(|| pipeline.name.clone());
    let letters = stored.matching(&filter).await?;
    if !confirmed(letters.len(), &stored.place(), arguments)? {
        return Ok(());
    }
    stored.remove(&letters).await?;
    print(format!("{} purged\n", letters.len()).as_bytes())
}

/// Purges a dead-letter topic. Kafka can only delete everything before an offset, including the dead letters of other
/// pipelines.
async fn of_topic(
    stored: &mut OpenedDeadLetters<'_>,
    cluster: &Kafka,
    topic: &str,
    arguments: &PurgeArguments,
) -> Result<(), DlqError> {
    if !arguments.filter.is_until_alone() {
        return Err(DlqError::SingleRecords);
    }
    let held = stored.read(|_, _| true).await?;
    let (count, cuts) = cuts(&held.letters, held.ends, arguments.filter.until);
    if !confirmed(count, &stored.place(), arguments)? {
        return Ok(());
    }
    let failed = |source| DlqError::Delete {
        topic: topic.to_owned(),
        source,
    };
    let admin = Admin::new(cluster).map_err(failed)?;
    admin.delete_before(topic, &cuts).await.map_err(failed)?;
    print(format!("{count} purged\n").as_bytes())
}

/// Returns the number of dead letters to delete, and for each partition the offset to delete up to. Deletion stops at
/// the first dead letter that was stored at `until` or later.
fn cuts(
    letters: &[ListedDeadLetter],
    mut ends: BTreeMap<i32, i64>,
    until: Option<SystemTime>,
) -> (usize, BTreeMap<i32, i64>) {
    let until = until.map(rfc3339);
    let places = || {
        letters.iter().filter_map(|listed| match listed.id {
            DeadLetterId::Record { partition, offset } => Some((partition, offset, &listed.letter.parked_at)),
            DeadLetterId::Row(_) => None,
        })
    };
    for (partition, offset, parked_at) in places() {
        if until.as_ref().is_some_and(|until| parked_at >= until) {
            ends.entry(partition).and_modify(|end| *end = offset.min(*end));
        }
    }
    let goes = |(partition, offset, _): &(i32, i64, &String)| ends.get(partition).is_some_and(|end| offset < end);
    (places().filter(goes).count(), ends)
}

/// Whether to go ahead with the purge; asks the user unless `--yes` is given. For a dry run or a count of 0, only
/// prints the count.
fn confirmed(count: usize, place: &str, arguments: &PurgeArguments) -> Result<bool, DlqError> {
    if arguments.dry_run || count == 0 {
        let would = if arguments.dry_run { "would be " } else { "" };
        print(format!("{count} {would}purged\n").as_bytes())?;
        return Ok(false);
    }
    if arguments.yes {
        return Ok(true);
    }
    if !io::stdin().is_terminal() {
        return Err(DlqError::NotConfirmed);
    }
    eprint!("permanently delete {count} dead letters from {place}? [y/N] ");
    io::stderr().flush().map_err(DlqError::Output)?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(DlqError::Input)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(true),
        _ => Err(DlqError::Declined),
    }
}
