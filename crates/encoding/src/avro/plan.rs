//! A compiled Avro schema. Types refer to each other by index, so a schema can be recursive.

use std::cmp::Ordering;
use std::ops::Index;

use tailpost_json::MemberNameMatcher;

/// The deepest nesting of arrays and objects. It bounds the stack.
pub(super) const MAX_DEPTH: usize = 100;

#[derive(Debug, Default)]
pub(super) struct AvroPlan {
    pub(super) types: Vec<AvroType>,
}

/// An index into [`AvroPlan::types`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AvroTypeId(pub(super) usize);

#[derive(Debug)]
pub(super) struct AvroType {
    /// The name by which a union knows the type: a full name, or a word such as `long` or `array`.
    pub(super) name: String,
    pub(super) shape: AvroShape,
}

#[derive(Debug)]
pub(super) enum AvroShape {
    Scalar(AvroScalar),
    Array(AvroTypeId),
    Map(AvroTypeId),
    Record(AvroRecord),
    Union(Vec<AvroTypeId>),
}

/// A type that a single JSON token fills.
#[derive(Debug)]
pub(super) enum AvroScalar {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Binary(BinarySize),
    Enum(NameIndex),
    Decimal {
        precision: u32,
        scale: u32,
        size: BinarySize,
    },
    BigDecimal,
    UuidString,
    UuidFixed,
    Date,
    TimeOfDay(SubsecondUnit),
    Timestamp(SubsecondUnit),
    LocalTimestamp(SubsecondUnit),
    Duration,
}

/// Tells `bytes` from `fixed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BinarySize {
    Variable,
    Fixed(usize),
}

impl BinarySize {
    pub(super) const UUID: Self = Self::Fixed(16);
    pub(super) const DURATION: Self = Self::Fixed(12);
}

#[derive(Debug, Clone, Copy)]
pub(super) enum SubsecondUnit {
    Millis,
    Micros,
    Nanos,
}

#[derive(Debug)]
pub(super) struct AvroRecord {
    pub(super) fields: Vec<AvroField>,
    /// The position of the field whose member jsonb writes first.
    pub(super) first_in_jsonb: usize,
    /// The names and the aliases of the fields.
    pub(super) member_names: NameIndex,
    /// Debezium infers no field for a member that is `null` or `[]`.
    pub(super) may_be_inferred: bool,
}

#[derive(Debug)]
pub(super) struct AvroField {
    pub(super) name: String,
    pub(super) member: MemberNameMatcher,
    /// The position of the field whose member jsonb writes next.
    pub(super) next_in_jsonb: usize,
    pub(super) type_id: AvroTypeId,
    pub(super) declared_default: Option<serde_json::Value>,
    /// `None` if the JSON must have the member.
    pub(super) bytes_if_missing: Option<Vec<u8>>,
}

/// Finds the position of a field or of an enum's symbol.
#[derive(Debug)]
pub(super) struct NameIndex(Vec<(String, usize)>);

impl NameIndex {
    pub(super) fn new<'a>(positions: impl IntoIterator<Item = (&'a str, usize)>) -> Self {
        let mut entries: Vec<_> = positions.into_iter().map(|(name, at)| (name.to_owned(), at)).collect();
        entries.sort_by(|left, right| compare_by_length_then_bytes(&left.0, &right.0));
        Self(entries)
    }

    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let found = self
            .0
            .binary_search_by(|entry| compare_by_length_then_bytes(&entry.0, name));
        found.ok().map(|index| self.0[index].1)
    }

    pub(super) fn format_name_list(&self) -> String {
        format_truncated_list(self.0.iter().map(|entry| entry.0.as_str()))
    }
}

/// The order in which PostgreSQL's jsonb and MySQL write members: shorter names come first.
pub(super) fn compare_by_length_then_bytes(left: &str, right: &str) -> Ordering {
    left.len().cmp(&right.len()).then_with(|| left.cmp(right))
}

impl AvroType {
    pub(crate) fn is_null(&self) -> bool {
        matches!(self.shape, AvroShape::Scalar(AvroScalar::Null))
    }
}

impl Index<AvroTypeId> for AvroPlan {
    type Output = AvroType;

    fn index(&self, id: AvroTypeId) -> &AvroType {
        &self.types[id.0]
    }
}

impl AvroPlan {
    /// The position of the type with this full name, or of the only type with this name in any namespace.
    pub(super) fn position_of_named_type(&self, choices: &[AvroTypeId], name: &str) -> Option<usize> {
        let has_short_name = |choice: &AvroType| {
            let namespace = choice.name.strip_suffix(name);
            namespace.is_some_and(|namespace| namespace.ends_with('.') && !name.contains('.'))
        };
        self.position_of_sole_match(choices, |choice| choice.name == name)
            .or_else(|| self.position_of_sole_match(choices, has_short_name))
    }

    /// The position of the only type that passes the test.
    pub(super) fn position_of_sole_match(
        &self,
        choices: &[AvroTypeId],
        test: impl Fn(&AvroType) -> bool,
    ) -> Option<usize> {
        let mut positions = (0..choices.len()).filter(|&index| test(&self[choices[index]]));
        positions.next().filter(|_| positions.next().is_none())
    }

    pub(super) fn format_name_list(&self, choices: &[AvroTypeId]) -> String {
        format_truncated_list(choices.iter().map(|&id| self[id].name.as_str()))
    }

    /// Describes the JSON that a type accepts.
    pub(super) fn describe_expected_json(&self, id: AvroTypeId) -> String {
        match &self[id].shape {
            AvroShape::Scalar(scalar) => scalar.describe_expected_json(),
            AvroShape::Array(_) => "an array".to_owned(),
            AvroShape::Map(_) => "an object".to_owned(),
            AvroShape::Record(_) => format!("an object for the record `{}`", self[id].name),
            AvroShape::Union(branches) => self.format_name_list(branches),
        }
    }
}

fn format_truncated_list<'a>(mut names: impl ExactSizeIterator<Item = &'a str>) -> String {
    const MAX_LISTED: usize = 12;
    let listed: Vec<_> = names.by_ref().take(MAX_LISTED).collect();
    match (listed.as_slice(), names.len()) {
        ([], _) => "no value at all".to_owned(),
        ([only], _) => format!("`{only}`"),
        (_, 0) => format!("one of `{}`", listed.join("`, `")),
        (_, more) => format!("one of `{}` and {more} more", listed.join("`, `")),
    }
}
