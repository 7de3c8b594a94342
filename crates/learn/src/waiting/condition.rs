//! Writes the conditions of `start.backfill.where`: SQL, or a filter for MongoDB.

use serde_json::{Value, json};
use tailpost_config::BackfillConfig;
use tailpost_source::discovery::{FoundColumn, StoredType};

/// Each condition is also true of a row without a value.
#[derive(Clone, Copy)]
pub enum ConditionSyntax<'a> {
    /// The function writes a column's name.
    Sql(&'a dyn Fn(&str) -> String),
    Filter,
}

impl ConditionSyntax<'_> {
    pub(super) fn either(self, one: &str, other: &str) -> String {
        match self {
            Self::Sql(_) => format!("{one} OR {other}"),
            Self::Filter => format!(r#"{{"$or":[{one},{other}]}}"#),
        }
    }

    pub fn negate(self, condition: &str) -> String {
        match self {
            Self::Sql(_) => format!("NOT ({condition})"),
            Self::Filter => format!(r#"{{"$nor":[{condition}]}}"#),
        }
    }

    pub(super) fn both(self, one: &str, other: &str) -> String {
        match self {
            _ if one == BackfillConfig::EVERY_ROW => other.to_owned(),
            Self::Sql(_) => format!("({one}) AND ({other})"),
            Self::Filter => format!(r#"{{"$and":[{one},{other}]}}"#),
        }
    }

    /// `has_zeros` says whether the application writes a very early time for a missing one.
    pub(super) fn unset_time(self, time: &FoundColumn, has_zeros: bool) -> String {
        let Self::Sql(quote) = self else {
            let zero = match time.stored_as {
                StoredType::Integer => json!(0),
                StoredType::Instant => json!({"$lt": {"$date": "1971-01-01T00:00:00Z"}}),
                _ => json!({"$lt": "1971-01-01"}),
            };
            let [missing, zero] = [Value::Null, zero].map(|test| json!({&time.name: test}).to_string());
            return if has_zeros {
                self.either(&missing, &zero)
            } else {
                missing
            };
        };
        let name = quote(&time.name);
        match (has_zeros, time.stored_as) {
            (false, _) => format!("{name} IS NULL"),
            (true, StoredType::Integer) => format!("{name} IS NULL OR {name} = 0"),
            (true, _) => format!("{name} IS NULL OR {name} < '1971-01-01'"),
        }
    }

    /// A number other than 1 may mean a failure.
    pub(super) fn unset_flag(self, flag: &FoundColumn) -> String {
        match (self, flag.stored_as) {
            (Self::Sql(quote), StoredType::Boolean) => format!("{} IS NOT TRUE", quote(&flag.name)),
            (Self::Filter, StoredType::Boolean) => json!({&flag.name: {"$ne": true}}).to_string(),
            _ => self.none_of(flag, &["1"]),
        }
    }

    /// For a flag that a poller clears, such as `pending`.
    pub(super) fn uncleared_flag(self, flag: &FoundColumn) -> String {
        match self {
            Self::Sql(quote) => format!("{} IS NOT FALSE", quote(&flag.name)),
            Self::Filter => json!({&flag.name: {"$ne": false}}).to_string(),
        }
    }

    /// The values are plain words or numbers.
    pub(super) fn none_of(self, column: &FoundColumn, values: &[&str]) -> String {
        let is_number = column.stored_as == StoredType::Integer;
        let Self::Sql(quote) = self else {
            let typed = |value: &&str| {
                value
                    .parse::<i64>()
                    .ok()
                    .filter(|_| is_number)
                    .map_or(json!(value), Value::from)
            };
            return json!({&column.name: {"$nin": Vec::from_iter(values.iter().map(typed))}}).to_string();
        };
        let (name, mark) = (quote(&column.name), if is_number { "" } else { "'" });
        let condition = match &Vec::from_iter(values.iter().map(|value| format!("{mark}{value}{mark}")))[..] {
            [only] => format!("{name} <> {only}"),
            several => format!("{name} NOT IN ({})", several.join(", ")),
        };
        if column.is_nullable {
            format!("{condition} OR {name} IS NULL")
        } else {
            condition
        }
    }
}
