//! PostgreSQL's built-in types. Their ids are fixed, in `src/include/catalog/pg_type.dat` of PostgreSQL's source.

use tailpost_core::row::{ColumnKind, DeclaredType, SqlScalar};

/// The id, the id of the array type, the name, and the kind.
const BUILT_IN_TYPES: [(u32, u32, &str, ColumnKind); 24] = [
    (16, 1000, "bool", ColumnKind::Boolean),
    (17, 1001, "bytea", ColumnKind::Binary),
    (20, 1016, "int8", ColumnKind::Integer),
    (21, 1005, "int2", ColumnKind::Integer),
    (23, 1007, "int4", ColumnKind::Integer),
    (25, 1009, "text", ColumnKind::Text),
    (26, 1028, "oid", ColumnKind::Integer),
    (114, 199, "json", ColumnKind::Json),
    (700, 1021, "float4", ColumnKind::Float),
    (701, 1022, "float8", ColumnKind::Float),
    (790, 791, "money", ColumnKind::Text),
    (1042, 1014, "bpchar", ColumnKind::Text),
    (1043, 1015, "varchar", ColumnKind::Text),
    (1082, 1182, "date", ColumnKind::Text),
    (1083, 1183, "time", ColumnKind::Text),
    (1114, 1115, "timestamp", ColumnKind::Text),
    (1184, 1185, "timestamptz", ColumnKind::Text),
    (1186, 1187, "interval", ColumnKind::Text),
    (1266, 1270, "timetz", ColumnKind::Text),
    (1560, 1561, "bit", ColumnKind::Text),
    (1562, 1563, "varbit", ColumnKind::Text),
    (1700, 1231, "numeric", ColumnKind::Numeric),
    (2950, 2951, "uuid", ColumnKind::Uuid),
    (3802, 3807, "jsonb", ColumnKind::Json),
];

/// The name of an array type begins with `_`.
pub(super) fn built_in_type_id(name: &str) -> Option<u32> {
    BUILT_IN_TYPES
        .iter()
        .find_map(|&(id, array_id, known, _)| match name.strip_prefix('_') {
            Some(item) => (item == known).then_some(array_id),
            None => (name == known).then_some(id),
        })
}

/// An unknown type is read as text.
pub(crate) fn column_kind(type_id: u32) -> ColumnKind {
    let found = BUILT_IN_TYPES.iter().find(|(id, ..)| *id == type_id);
    found.map_or(ColumnKind::Text, |(.., kind)| *kind)
}

/// `modifier` is the column's `atttypmod`, which is -1 for a type without arguments.
pub(crate) fn declared_type(type_id: u32, modifier: i32) -> DeclaredType {
    match BUILT_IN_TYPES
        .iter()
        .find(|(id, array_id, ..)| [*id, *array_id].contains(&type_id))
    {
        Some((id, _, name, _)) if *id == type_id => DeclaredType::Scalar(scalar_type(name, modifier)),
        Some((_, _, name, _)) => DeclaredType::Array(scalar_type(name, modifier)),
        None => DeclaredType::Unspecified,
    }
}

fn scalar_type(name: &str, modifier: i32) -> SqlScalar {
    let digits = u8::try_from(modifier).unwrap_or(6);
    match name {
        "bool" => SqlScalar::Boolean,
        "bytea" => SqlScalar::Binary,
        "int2" => SqlScalar::Int16,
        "int4" => SqlScalar::Int32,
        "int8" => SqlScalar::Int64,
        "oid" => SqlScalar::ObjectId,
        "float4" => SqlScalar::Float32,
        "float8" => SqlScalar::Float64,
        "numeric" => fixed_decimal_type(modifier).unwrap_or(SqlScalar::VariableDecimal),
        "money" => SqlScalar::Money,
        "json" | "jsonb" => SqlScalar::Json,
        "uuid" => SqlScalar::Uuid,
        "bit" | "varbit" => SqlScalar::Bits {
            length: u32::try_from(modifier).unwrap_or(i32::MAX.unsigned_abs()),
        },
        "date" => SqlScalar::Date,
        "time" => SqlScalar::TimeOfDay { digits },
        "timetz" => SqlScalar::TimeOfDayWithOffset,
        "timestamp" => SqlScalar::LocalTimestamp { digits },
        "timestamptz" => SqlScalar::Instant { digits },
        "interval" => SqlScalar::Interval,
        _ => SqlScalar::Text,
    }
}

/// The modifier is 4 more than a number with the precision in its upper half, and a signed scale in its last 11 bits.
fn fixed_decimal_type(modifier: i32) -> Option<SqlScalar> {
    let packed = u32::try_from(modifier).ok()?.checked_sub(4)?;
    let is_scale_negative = packed & 0x400 != 0;
    Some(SqlScalar::Decimal {
        precision: u16::try_from(packed >> 16).ok()?,
        scale: if is_scale_negative {
            0
        } else {
            u16::try_from(packed & 0x3ff).ok()?
        },
    })
}
