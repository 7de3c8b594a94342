//! The fields of the paired rows, and the search for the field that gave a part of their records.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;
use tailpost_base::config::lowercase_alphanumerics;
use tailpost_base::config::pipeline::FieldForm;
use tailpost_base::model::event::ChangeEvent;
use tailpost_base::model::row::ColumnKind;
use tailpost_base::model::time::time_format::TimeFormat;
use tailpost_processors::format_as_uuid_or_hex;

use crate::field::name_contains_any_part;

/// Number of levels of a JSON column whose members count as fields.
const DEEPEST_MEMBER: usize = 2;
/// A document can have made-up names.
const MOST_FIELDS: usize = 200;

/// A column, or a member of a JSON column. Each list has one entry for each pair.
pub(super) struct PairedField {
    pub(super) path: String,
    pub(super) is_json_column: bool,
    /// Whether the guessed file sends the column.
    is_sent: bool,
    /// As `${json:PATH}` writes it. `None` if the row lacks the field.
    pub(super) values: Vec<Option<Value>>,
    /// The cell as it is stored. Always `None` for a member.
    pub(super) cells: Vec<Option<Bytes>>,
}

impl PairedField {
    pub(super) fn column(&self) -> &str {
        self.path.split('.').next().unwrap_or_default()
    }

    pub(super) fn is_column(&self) -> bool {
        !self.path.contains('.')
    }

    pub(super) fn has_documents(&self) -> bool {
        self.values
            .iter()
            .flatten()
            .any(|value| value.is_object() || value.is_array())
    }

    /// The bytes that a key or a header gets from this field.
    pub(super) fn render(&self, pair: usize, form: FieldForm) -> Option<Bytes> {
        let text = match self.values[pair].as_ref()? {
            Value::Null => return None,
            Value::String(text) => Some(text.clone().into()),
            Value::Object(_) | Value::Array(_) => self.cells[pair].clone().filter(|_| !self.is_json_column),
            scalar => Some(scalar.to_string().into()),
        };
        match form {
            FieldForm::Text => text,
            FieldForm::Bytes => self.cells[pair].clone(),
            FieldForm::Base64 => STANDARD.decode(text?).ok().map(Bytes::from),
        }
    }

    /// Whether the field has these times, to the second. A count since 1970 is no time here.
    pub(super) fn has_times(&self, wanted: &[Option<Bytes>]) -> bool {
        let second = |text: Bytes| {
            let micros = TimeFormat::default()
                .parse_epoch_micros(&text)
                .filter(|_| text.contains(&b':'));
            Some(micros?.div_euclid(1_000_000))
        };
        mostly_agree(wanted.iter().enumerate().map(|(pair, wanted)| {
            let ours = self.render(pair, FieldForm::Text).and_then(second);
            (ours.is_some() || wanted.is_some()).then(|| ours.is_some() && ours == wanted.clone().and_then(second))
        }))
    }

    fn has_name_like(&self, name: &str) -> bool {
        let [ours, theirs] = [self.path.rsplit('.').next().unwrap_or_default(), name].map(lowercase_alphanumerics);
        !ours.is_empty() && !theirs.is_empty() && (ours.contains(&theirs) || theirs.contains(&ours))
    }
}

pub(super) struct PairedFields(Vec<PairedField>);

impl PairedFields {
    /// `unsent` names the columns that the guessed file does not send.
    pub(super) fn new(rows: &[&ChangeEvent], unsent: &[String]) -> Self {
        let rows = Vec::from_iter(rows.iter().map(|row| row.change.inserted_row()));
        let columns = rows.iter().flatten().flat_map(|(table, _)| &table.columns);
        let mut fields = Vec::new();
        for name in BTreeSet::from_iter(columns.map(|column| &*column.name).filter(|name| is_plain_name(name))) {
            let cells = Vec::from_iter(rows.iter().map(|row| {
                let (table, row) = (*row)?;
                let at = table.column_index(name)?;
                Some((table.columns[at].kind, row.values.get(at)?.bytes()))
            }));
            fields.push(PairedField {
                path: name.to_owned(),
                is_json_column: cells.iter().flatten().any(|(kind, _)| *kind == ColumnKind::Json),
                is_sent: !unsent.iter().any(|unsent| unsent == name),
                values: Vec::from_iter(
                    cells
                        .iter()
                        .map(|cell| cell.map(|(kind, cell)| cell_to_json(kind, cell))),
                ),
                cells: Vec::from_iter(cells.iter().map(|cell| (*cell)?.1.cloned())),
            });
        }
        let mut level = 0..fields.len();
        for _ in 0..DEEPEST_MEMBER {
            let members = Vec::from_iter(fields[level].iter().flat_map(list_members).take(MOST_FIELDS));
            level = fields.len()..fields.len() + members.len();
            fields.extend(members);
        }
        Self(fields)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &PairedField> {
        self.0.iter()
    }

    /// The fields that may have given the part with this name, the likeliest first.
    ///
    /// Any field can equal a constant by chance, as a count of attempts equals a version. So a constant needs a field with a
    /// similar name, or a column that the file sends anyway.
    pub(super) fn candidates_for<T: PartialEq>(&self, name: &str, wanted: &[T]) -> Vec<&PairedField> {
        let varies = wanted.iter().any(|value| *value != wanted[0]);
        let mut fields = Vec::from_iter(
            self.all()
                .filter(|field| varies || field.is_sent || field.has_name_like(name)),
        );
        fields.sort_by_key(|field| (!field.has_name_like(name), !field.is_sent));
        fields
    }

    /// The likeliest field whose text, in some form, is the wanted one.
    pub(super) fn find_source(&self, name: &str, wanted: &[Option<Bytes>]) -> Option<(&PairedField, FieldForm)> {
        let candidates = self.candidates_for(name, wanted).into_iter();
        let mut sources = candidates.flat_map(|field| FieldForm::NAMED.map(|(_, form)| (field, form)));
        sources.find(|(field, form)| {
            mostly_agree(wanted.iter().enumerate().map(|(pair, wanted)| {
                let ours = field.render(pair, *form);
                (ours.is_some() || wanted.is_some()).then(|| ours == *wanted)
            }))
        })
    }

    /// Finds a template such as `order-${id}` for texts that join fields and words. Also returns its fields.
    /// `None` if a word may be a secret.
    pub(super) fn find_template(&self, wanted: &[Option<Bytes>]) -> Option<(String, Vec<&PairedField>)> {
        self.find_template_with_words(wanted, |word| !may_be_secret("", word))
    }

    pub(super) fn find_template_with_words(
        &self,
        wanted: &[Option<Bytes>],
        is_allowed: fn(&str) -> bool,
    ) -> Option<(String, Vec<&PairedField>)> {
        let mut rests: Vec<&str> = wanted
            .iter()
            .map(|text| str::from_utf8(text.as_ref()?).ok())
            .collect::<Option<_>>()?;
        let (mut template, mut used) = (String::new(), Vec::new());
        while let Some(first) = rests.first()?.chars().next() {
            let fitting = self.all().filter_map(|field| {
                let texts = Vec::from_iter((0..rests.len()).map(|pair| field.render(pair, FieldForm::Text)));
                let is_chance = !field.is_sent && texts.iter().all(|text| *text == texts[0]);
                let after = rests
                    .iter()
                    .zip(&texts)
                    .map(|(rest, text)| strip_word(rest, str::from_utf8(text.as_ref()?).ok()?));
                Some((field, after.collect::<Option<Vec<_>>>().filter(|_| !is_chance)?))
            });
            if let Some((field, after)) = fitting.min_by_key(|(_, after)| after[0].len()) {
                template += &format!("${{{}}}", field.path);
                used.push(field);
                rests = after;
                continue;
            }
            let length = rests[0]
                .find(|letter: char| !letter.is_alphanumeric())
                .unwrap_or(rests[0].len());
            let word = Some(&rests[0][..length.max(first.len_utf8())]).filter(|word| is_allowed(word))?;
            template += &word.replace('$', "$$");
            rests = rests
                .iter()
                .map(|rest| rest.strip_prefix(word))
                .collect::<Option<_>>()?;
        }
        (!used.is_empty() && rests.iter().all(|rest| rest.is_empty())).then_some((template, used))
    }
}

/// The text after `word`; `None` unless the text begins with that whole word.
fn strip_word<'t>(text: &'t str, word: &str) -> Option<&'t str> {
    text.strip_prefix(word)
        .filter(|rest| !word.is_empty() && !rest.starts_with(char::is_alphanumeric))
}

/// Whether four of five comparisons succeed. `None` stands for a pair in which both sides are empty.
pub(super) fn mostly_agree(comparisons: impl Iterator<Item = Option<bool>>) -> bool {
    let (mut same, mut all) = (0, 0);
    for is_same in comparisons.flatten() {
        (same, all) = (same + usize::from(is_same), all + 1);
    }
    same > 0 && same * 5 >= all * 4
}

/// Whether a constant must stay out of the file. Names of classes, media types and URLs have no long runs with digits.
pub(super) fn may_be_secret(name: &str, text: &str) -> bool {
    let is_random =
        |run: &str| run.len() >= 32 || (run.len() >= 6 && run.contains(|letter: char| letter.is_ascii_digit()));
    name_contains_any_part(
        name,
        "auth token secret key pass pwd credential signature cookie session",
    ) || text.contains('@')
        || text.split(|letter: char| !letter.is_alphanumeric()).any(is_random)
}

/// Whether a text that all records have is likely to be in later records too. One batch shares its trace and its time.
pub(super) fn may_be_constant(name: &str, text: &str) -> bool {
    TimeFormat::default().parse_epoch_micros(text.as_bytes()).is_none()
        && !name_contains_any_part(name, "trace span b3 batch")
}

/// Whether a placeholder can have this name.
fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.trim() == name && !name.contains(['.', ':', '$', '{', '}'])
}

fn cell_to_json(kind: ColumnKind, cell: Option<&Bytes>) -> Value {
    let Some(cell) = cell else { return Value::Null };
    match (kind, serde_json::from_slice::<Value>(cell)) {
        (ColumnKind::Boolean, _) => Value::Bool(&cell[..] == b"t"),
        (ColumnKind::Json | ColumnKind::Integer | ColumnKind::Float, Ok(value)) => value,
        (ColumnKind::Text, Ok(document @ (Value::Object(_) | Value::Array(_)))) => document,
        // A key or a header has the digits of an id, so the start of a longer cell is enough.
        (ColumnKind::Binary, _) => Value::String(format_as_uuid_or_hex(&cell[..cell.len().min(64)])),
        _ => Value::String(String::from_utf8_lossy(cell).into_owned()),
    }
}

fn list_members(holder: &PairedField) -> Vec<PairedField> {
    let objects = holder.values.iter().flatten().filter_map(Value::as_object);
    let names = BTreeSet::from_iter(
        objects
            .flat_map(|object| object.keys())
            .filter(|name| is_plain_name(name)),
    );
    let member = |name: &String| PairedField {
        path: format!("{}.{name}", holder.path),
        is_json_column: false,
        is_sent: false,
        values: Vec::from_iter(holder.values.iter().map(|value| value.as_ref()?.get(name).cloned())),
        cells: vec![None; holder.values.len()],
    };
    names.into_iter().take(MOST_FIELDS).map(member).collect()
}
