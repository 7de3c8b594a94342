//! All stored notes of a pipeline. A note goes to the best place that works, and is found in any of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{Diagnosis, diagnosis};
use tokio::time::Instant;

use super::note::{BLOCK_BYTES, DeliveryNote, FilterChecksum, NoteId};
use super::storage::NoteStorage;

/// How long a place that has failed is left alone.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a place that tells no limit is not asked again.
const LIMIT_RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How long a small note of marks takes further rows. Reading the note ends that too.
const MARKS_OPEN_DURATION: Duration = Duration::from_secs(600);
/// The most notes of an earlier run whose marks one listing counts.
const MAX_COUNTED_AT_ONCE: usize = 50;

fn no_room() -> Diagnosis {
    diagnosis!(
        "the delivery records take half of the room that their server had left, so further ones go to the state \
         directory"
    )
    .with_remedy("raise the server's limit, or lower `cleanup.after`")
}

pub(super) struct DeliveryNoteStore {
    places: Vec<NoteStorageWithBackoff>,
    /// Each note, with the index of its place.
    notes: BTreeMap<NoteId, usize>,
    pub(super) for_cleanup: NoteShare,
    for_marks: NoteShare,
    /// The number of rows in each note of marks, as far as it is known.
    mark_counts: BTreeMap<NoteId, u64>,
    filters: FilterChecksum,
    /// The text of the position at which the session began; `None` if there is none.
    began_at: Option<String>,
    /// False in a process that only reads the notes.
    pub(super) has_begun: bool,
    /// The last failure that nobody has reported.
    pub(super) failure: Option<DeliveryError>,
}

/// The notes for the cleanup and those for the marks each have their own room, so that neither can stop the other.
#[derive(Default)]
pub(super) struct NoteShare {
    pub(super) bytes: u64,
    max_bytes: u64,
    /// A small note that takes further rows, so that a quiet outbox does not make a note each second.
    open: Option<OpenNote>,
    /// How long a note stays open. Rows without a time column are as young as the last row of their note.
    open_for: Duration,
}

struct NoteStorageWithBackoff {
    place: NoteStorage,
    is_listed: bool,
    rests_until: Instant,
    /// Until this time, the place counts as one without a limit.
    unlimited_until: Instant,
}

impl NoteStorageWithBackoff {
    async fn query_free_bytes(&mut self) -> Option<u64> {
        if self.unlimited_until > Instant::now() {
            return None;
        }
        let free = self.place.query_free_bytes().await;
        if free.is_none() {
            self.unlimited_until = Instant::now() + LIMIT_RECHECK_INTERVAL;
        }
        free
    }
}

struct OpenNote {
    id: NoteId,
    note: DeliveryNote,
    since: Instant,
}

impl DeliveryNoteStore {
    pub(super) fn new(pipeline: &Pipeline, state_dir: &Path) -> Self {
        let places = NoteStorage::all_for_pipeline(pipeline, state_dir).into_iter();
        let used = |place| NoteStorageWithBackoff {
            place,
            is_listed: false,
            rests_until: Instant::now(),
            unlimited_until: Instant::now(),
        };
        Self {
            places: places.map(used).collect(),
            notes: BTreeMap::new(),
            for_cleanup: pipeline
                .cleanup
                .as_ref()
                .map_or_else(NoteShare::default, |cleanup| NoteShare {
                    max_bytes: cleanup.max_notes_bytes,
                    open_for: (cleanup.after / 10).max(Duration::from_secs(1)),
                    ..NoteShare::default()
                }),
            for_marks: NoteShare {
                max_bytes: pipeline.marks.as_ref().map_or(0, |marks| marks.max_pending_bytes),
                open_for: MARKS_OPEN_DURATION,
                ..NoteShare::default()
            },
            mark_counts: BTreeMap::new(),
            filters: FilterChecksum::of(pipeline),
            began_at: None,
            has_begun: false,
            failure: None,
        }
    }

    fn share(&mut self, has_marks: bool) -> &mut NoteShare {
        if has_marks {
            &mut self.for_marks
        } else {
            &mut self.for_cleanup
        }
    }

    /// Starts a session. Another instance may have changed the notes since the last one.
    pub(super) fn begin_session(&mut self, at: Option<String>) {
        (self.began_at, self.has_begun) = (at, true);
        (self.for_cleanup.open, self.for_marks.open) = (None, None);
        for used in &mut self.places {
            (used.is_listed, used.rests_until) = (false, Instant::now());
        }
    }

    /// Lists each place that this session has not listed.
    pub(super) async fn load_note_ids(&mut self) {
        for at in 0..self.places.len() {
            if !self.places[at].is_listed && self.places[at].rests_until <= Instant::now() {
                let listed = self.load_ids_from_storage(at).await;
                self.places[at].is_listed = self.back_off_storage_on_error(at, listed);
            }
        }
    }

    async fn load_ids_from_storage(&mut self, at: usize) -> Result<(), DeliveryError> {
        let place = &mut self.places[at].place;
        let (mut waiting, mut ids): (Vec<_>, Vec<_>) = place.list_ids().await?.into_iter().partition(|id| id.0 < 0);
        // The notes of a commit count down from -1.
        waiting.sort_unstable_by_key(|id| -id.0);
        for id in waiting.into_iter().filter(|_| self.has_begun) {
            let note = place
                .read(id)
                .await?
                .and_then(|text| DeliveryNote::parse(&text, self.filters));
            // The checkpoint proves that the commit has succeeded.
            if let Some(mut note) = note.filter(|note| note.awaits.is_some() && note.awaits == self.began_at) {
                note.awaits = None;
                let text = note.to_text(self.filters);
                let delivered = NoteId::for_note(&note, text.len());
                place.put(delivered, text).await?;
                ids.push(delivered);
            }
            place.remove(id).await?;
        }
        self.notes.retain(|_, place| *place != at);
        self.notes.extend(ids.into_iter().map(|id| (id, at)));
        self.mark_counts.retain(|id, _| self.notes.contains_key(id));
        for has_marks in [false, true] {
            let own = self.notes.keys().filter(|id| id.has_marks() == has_marks);
            self.share(has_marks).bytes = own.map(|id| id.size_bytes()).sum();
        }
        Ok(())
    }

    fn back_off_storage_on_error(&mut self, at: usize, result: Result<(), DeliveryError>) -> bool {
        let Err(error) = result else { return true };
        self.places[at].rests_until = Instant::now() + RETRY_DELAY;
        self.failure = Some(error);
        false
    }

    /// The notes for the cleanup, the earliest first.
    pub(super) fn ids(&self) -> Vec<NoteId> {
        self.notes.keys().copied().filter(|id| !id.has_marks()).collect()
    }

    /// The notes of marks in the order of their delivery, and their number of rows. A note that is not counted yet counts as one.
    pub(super) async fn list_marks(&mut self) -> (Vec<NoteId>, u64) {
        let mut ids = Vec::from_iter(self.notes.keys().copied().filter(|id| id.has_marks()));
        ids.sort_by_key(|id| id.stored_us());
        let uncounted = ids.iter().filter(|id| !self.mark_counts.contains_key(id));
        for id in Vec::from_iter(uncounted.take(MAX_COUNTED_AT_ONCE).copied()) {
            let Ok(note) = self.read(id).await else { break };
            self.mark_counts.insert(id, note.mark_count());
        }
        let rows = ids.iter().map(|id| self.mark_counts.get(id).unwrap_or(&1)).sum();
        (ids, rows)
    }

    pub(super) fn is_full_of_marks(&self) -> bool {
        self.for_marks.bytes >= self.for_marks.max_bytes
    }

    /// Stores the rows of a note. Returns false if no place takes them.
    pub(super) async fn try_store_delivered_rows(&mut self, note: &DeliveryNote) -> bool {
        let has_marks = note.has_marks();
        let share = self.share(has_marks);
        if let Some(mut open) = share.open.take()
            && open.since.elapsed() < share.open_for
            && (has_marks || open.id.earliest_row_time_us() <= note.earliest_row_time_us())
            && note.bytes < BLOCK_BYTES
            && let Some(&at) = self.notes.get(&open.id)
        {
            open.note.merge(note);
            let text = open.note.to_text(self.filters);
            if text.len() <= BLOCK_BYTES && self.try_put_in_storage(at, open.id, &text).await {
                self.count_marks(open.id, &open.note);
                self.share(has_marks).open = Some(open);
                return true;
            }
        }
        if has_marks && self.is_full_of_marks() {
            return false;
        }
        if !has_marks && self.for_cleanup.bytes >= self.for_cleanup.max_bytes {
            let text = diagnosis!("the delivery records have reached `cleanup.max_notes_bytes`")
                .with_remedy("raise it, or lower `cleanup.after`");
            self.failure = Some(DeliveryError::refused(text.to_owned()));
            return false;
        }
        let Some(id) = self.store_new_note(note).await else {
            return false;
        };
        self.share(has_marks).open = (note.bytes < BLOCK_BYTES).then(|| OpenNote {
            id,
            note: note.clone(),
            since: Instant::now(),
        });
        true
    }

    /// Stores notes that count only if a session begins at `position`. They replace those of the last commit.
    pub(super) async fn store_rows_awaiting_commit(&mut self, notes: Vec<DeliveryNote>, position: &str) {
        for (mut note, number) in notes.into_iter().zip(1..) {
            note.awaits = Some(position.to_owned());
            self.put_in_any_storage(NoteId(-number), &note.to_text(self.filters))
                .await;
        }
    }

    async fn store_new_note(&mut self, note: &DeliveryNote) -> Option<NoteId> {
        let text = note.to_text(self.filters);
        let mut ids = std::iter::repeat_with(|| NoteId::for_note(note, text.len()));
        let id = ids.find(|id| !self.notes.contains_key(id))?;
        let at = self.put_in_any_storage(id, &text).await?;
        self.notes.insert(id, at);
        self.share(id.has_marks()).bytes += id.size_bytes();
        self.count_marks(id, note);
        Some(id)
    }

    fn count_marks(&mut self, id: NoteId, note: &DeliveryNote) {
        if id.has_marks() {
            self.mark_counts.insert(id, note.mark_count());
        }
    }

    /// Returns the index of the place that took the note.
    async fn put_in_any_storage(&mut self, id: NoteId, text: &str) -> Option<usize> {
        for at in 0..self.places.len() {
            if self.try_put_in_storage(at, id, text).await {
                return Some(at);
            }
        }
        None
    }

    async fn try_put_in_storage(&mut self, at: usize, id: NoteId, text: &str) -> bool {
        let used = &mut self.places[at];
        if !used.is_listed || used.rests_until > Instant::now() {
            return false;
        }
        let own = self.notes.iter().filter(|(_, place)| **place == at);
        let written = match used.query_free_bytes().await {
            // A full server takes no events, and without events no round would free a note.
            Some(free) if own.map(|(id, _)| id.size_bytes()).sum::<u64>() + 2 * text.len() as u64 > free => {
                Err(DeliveryError::refused(no_room()))
            }
            _ => used.place.put(id, text.to_owned()).await,
        };
        self.back_off_storage_on_error(at, written)
    }

    /// A missing or damaged note has no rows. The note takes no further rows afterwards.
    pub(super) async fn read(&mut self, id: NoteId) -> Result<DeliveryNote, DeliveryError> {
        if let Some(open) = self.share(id.has_marks()).open.take_if(|open| open.id == id) {
            return Ok(open.note);
        }
        let text = match self.notes.get(&id) {
            Some(at) => self.places[*at].place.read(id).await?,
            None => None,
        };
        let parse = |text: String| {
            DeliveryNote::parse(&text, self.filters).unwrap_or_else(|| {
                tracing::warn!(
                    note = id.0,
                    "a delivery record is damaged, so its rows are neither marked nor deleted"
                );
                DeliveryNote::default()
            })
        };
        Ok(text.map(parse).unwrap_or_default())
    }

    /// Replaces a note by some of its rows. If those cannot be stored, the whole note stays. A note of marks keeps its name,
    /// and so its place in the order.
    pub(super) async fn replace_with_remaining_rows(
        &mut self,
        id: NoteId,
        rest: &DeliveryNote,
    ) -> Result<(), DeliveryError> {
        let Some(&at) = self.notes.get(&id) else { return Ok(()) };
        if rest.has_marks() {
            self.places[at].place.put(id, rest.to_text(self.filters)).await?;
            self.count_marks(id, rest);
        } else if rest.sections.is_empty() || self.store_new_note(rest).await.is_some() {
            self.places[at].place.remove(id).await?;
            self.notes.remove(&id);
            self.mark_counts.remove(&id);
            self.share(id.has_marks()).bytes -= id.size_bytes();
        }
        Ok(())
    }
}
