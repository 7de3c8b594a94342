//! Searches an event for a member that a rule's path was probably meant to reach.

use std::borrow::Cow;

use tailpost_core::event::ChangeEvent;
use tailpost_core::position::DatabaseKind;
use tailpost_core::row::ColumnKind;
use tailpost_json::{MemberPath, any_nested_member};

use super::inspected_change::InspectedChange;

/// Whether `test` accepts a member of the event. It gets the member's path, and whether its value is null.
///
/// In an SQL row, only the JSON inside the columns that `is_entered` accepts is searched. The table guard judges the columns
/// themselves.
pub(crate) fn any_member(
    event: &ChangeEvent,
    is_entered: impl Fn(&str) -> bool,
    mut test: impl FnMut(&MemberPath<'_>, bool) -> bool,
) -> bool {
    match InspectedChange::from_event(event) {
        None => false,
        Some(InspectedChange::Message(message)) => {
            str::from_utf8(&message.content).is_ok_and(|text| any_nested_member(text, Vec::new(), test))
        }
        Some(InspectedChange::Row(change)) => {
            let is_document = event.position.database_kind() == DatabaseKind::Mongodb;
            let rows = change.before.iter().chain(&change.after);
            let mut cells = rows.flat_map(|row| change.table.columns.iter().zip(&row.values));
            cells.any(|(column, value)| {
                let path = [Some(Cow::Borrowed(column.name.as_str()))];
                if is_document && test(&path, value.bytes().is_none()) {
                    return true;
                }
                let is_searched = is_entered(&column.name) || is_document && column.kind == ColumnKind::Json;
                let text = value
                    .bytes()
                    .filter(|_| is_searched)
                    .and_then(|bytes| str::from_utf8(bytes).ok());
                text.is_some_and(|text| any_nested_member(text, path.to_vec(), &mut test))
            })
        }
    }
}

/// Whether the path has these names, or similar ones. Array items do not count.
pub(crate) fn is_nearly_at<'n>(
    path: &MemberPath<'_>,
    names: impl DoubleEndedIterator<Item = &'n String>,
    is_similar: impl Fn(&str, &str) -> bool,
) -> bool {
    let mut found = path.iter().flatten().rev();
    names
        .rev()
        .all(|name| found.next().is_some_and(|found| is_similar(found, name)))
        && found.next().is_none()
}
