//! The SQL type of a column in a table map.

use tailpost_core::row::{DeclaredType, SqlScalar};

use super::column_type::ColumnType;
use super::described::{DescribedColumn, type_text};
use super::table_map::TableMapColumn;

/// `described` supplies the details that the binlog lacks.
pub(super) fn declared_type(mapped: &TableMapColumn, described: Option<&DescribedColumn>) -> DeclaredType {
    let text = described.map(type_text);
    let described_digits = || text.and_then(|text| text.fractional_digits()).unwrap_or(0);
    DeclaredType::Scalar(match mapped.kind {
        ColumnType::Integer { bytes } => {
            let is_unsigned = mapped.unsigned.or(text.map(|text| text.is_unsigned()));
            SqlScalar::for_integer(bytes, is_unsigned.unwrap_or(false))
        }
        ColumnType::Year => SqlScalar::Year,
        ColumnType::Float => SqlScalar::Float32,
        ColumnType::Double => SqlScalar::Float64,
        ColumnType::Decimal { precision, scale, .. } => SqlScalar::Decimal {
            precision: precision.into(),
            scale: scale.into(),
        },
        ColumnType::Bit { bits } => SqlScalar::Bits { length: bits.into() },
        ColumnType::Date => SqlScalar::Date,
        ColumnType::Time { .. } | ColumnType::OldTime => SqlScalar::ElapsedTime,
        ColumnType::DateTime { digits } => SqlScalar::LocalTimestamp { digits },
        ColumnType::OldDateTime => SqlScalar::LocalTimestamp {
            digits: described_digits(),
        },
        ColumnType::Timestamp { digits } => SqlScalar::Instant { digits },
        ColumnType::OldTimestamp => SqlScalar::Instant {
            digits: described_digits(),
        },
        _ => return DeclaredType::Unspecified,
    })
}
