//! Finds one pipeline's dead letters in their store, by a filter or by an id.

use std::collections::BTreeSet;

use tailpost_config::Pipeline;
use tailpost_stores::dead_letters::access::OpenedDeadLetterStore;
use tailpost_stores::dead_letters::{DeadLetterId, ListedDeadLetter, StoredDeadLetter};

use super::DlqStoreArguments;
use super::error::DlqError;
use super::filter::DlqFilterArguments;

/// Whether a command needs the records, or only what a listing shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LetterContent {
    Kept,
    Dropped,
}

/// One pipeline's dead letters. A file or a topic can also hold those of other pipelines.
pub(super) struct OpenedDeadLetters<'p> {
    /// The name of the pipeline whose dead letters these are.
    pub(super) owner: String,
    pub(super) store: OpenedDeadLetterStore<'p>,
    /// The other pipelines whose dead letters [`Self::read_matching`] has passed over.
    others: BTreeSet<String>,
}

impl<'p> OpenedDeadLetters<'p> {
    pub(super) fn open(pipeline: &'p Pipeline, target: &DlqStoreArguments) -> Result<Self, DlqError> {
        let owner = target.pipeline.as_ref().unwrap_or(&pipeline.name).clone();
        Ok(Self {
            store: OpenedDeadLetterStore::open(pipeline, &owner, target.chosen.state_dir())?,
            owner,
            others: BTreeSet::new(),
        })
    }

    /// The owner's dead letters that match the filter, in the order in which they were stored.
    pub(super) async fn read_matching(
        &mut self,
        filter: &DlqFilterArguments,
        content: LetterContent,
    ) -> Result<Vec<ListedDeadLetter>, DlqError> {
        let owner = self.owner.clone();
        let wanted = filter.clone();
        // One dead letter of each other pipeline is enough to name it.
        let mut others = BTreeSet::new();
        let is_wanted = move |_, letter: &mut StoredDeadLetter| {
            if content == LetterContent::Dropped {
                letter.drop_content();
            }
            if letter.pipeline == owner {
                wanted.matches_dead_letter(letter)
            } else {
                others.insert(letter.pipeline.clone())
            }
        };
        let letters = self.store.read_dead_letters(is_wanted).await?.letters.into_iter();
        let (mut own, others): (Vec<_>, Vec<_>) = letters.partition(|listed| listed.letter.pipeline == self.owner);
        self.others = others.into_iter().map(|listed| listed.letter.pipeline).collect();
        filter.apply_replayed_filter_and_limit(&mut own);
        Ok(own)
    }

    pub(super) async fn read_by_id(&mut self, id: DeadLetterId) -> Result<ListedDeadLetter, DlqError> {
        let found = self
            .store
            .read_dead_letters(move |found, _| found == id)
            .await?
            .letters
            .pop();
        let place = self.store.display_name();
        let pipeline = self.owner.clone();
        match found {
            Some(listed) if listed.letter.pipeline == pipeline => Ok(listed),
            Some(listed) => Err(DlqError::Foreign {
                id,
                found: listed.letter.pipeline.escape_debug().to_string(),
                pipeline,
            }),
            None => Err(DlqError::Unknown { id, place, pipeline }),
        }
    }

    /// Names the other pipelines that have dead letters here, so that those of a renamed pipeline are not forgotten.
    pub(super) fn report_dead_letters_of_other_pipelines(&self) {
        if !self.others.is_empty() {
            let names = self.others.iter().map(|name| format!("`{}`", name.escape_debug()));
            let place = self.store.display_name();
            let names = names.collect::<Vec<_>>().join(", ");
            complain!("note: {place} also has dead letters of {names}; `--pipeline NAME` shows them");
        }
    }
}
