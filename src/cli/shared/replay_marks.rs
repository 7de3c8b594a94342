//! Marks the rows of the events that `replay` or `dlq replay` has delivered.

use std::path::Path;

use tailpost_config::Pipeline;
use tailpost_core::report::diagnosis;
use tailpost_factories::sources;

/// Warns of a failure, because the events have arrived. `has_all_rows` says that the replay took every unmarked row.
pub(in crate::cli) async fn mark_replayed_rows(pipeline: &Pipeline, state_dir: &Path, has_all_rows: bool) {
    let Some(marks) = sources::marks_of(pipeline, state_dir) else {
        return;
    };
    let result = match marks.mark_replayed_rows().await {
        Ok(0) if has_all_rows => marks.forget_dropped_marks().await.map_err(Into::into),
        result => result.map(drop),
    };
    if let Err(error) = result {
        let text = diagnosis!("warning: the replayed rows are not marked yet: {error}")
            .with_remedy("leave the rest to the pipeline, which marks them if it runs with this state directory");
        complain!("{}", text.line());
    }
}
