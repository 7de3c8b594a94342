use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use tailpost_config::pipeline::{DecimalMode, TimeMode};
use tailpost_core::row::{Column, ColumnKind, DeclaredType, SqlScalar};

use super::*;

const PARSED_TYPES: [SqlScalar; 13] = [
    SqlScalar::Binary,
    SqlScalar::Bits { length: 9 },
    SqlScalar::Int32,
    SqlScalar::Float64,
    SqlScalar::Decimal { precision: 9, scale: 8 },
    SqlScalar::VariableDecimal,
    SqlScalar::Money,
    SqlScalar::Date,
    SqlScalar::ElapsedTime,
    SqlScalar::TimeOfDayWithOffset,
    SqlScalar::LocalTimestamp { digits: 6 },
    SqlScalar::Instant { digits: 6 },
    SqlScalar::Interval,
];

fn json_of(declared: DeclaredType, formats: DebeziumFormats, text: &str) -> Option<String> {
    let settings = DebeziumColumnReader {
        formats,
        compacts_json: false,
        not_null: Vec::new(),
    };
    let (text, kind) = (&Bytes::from(text.to_owned()), ColumnKind::Text);
    let column = Column {
        name: "c".to_owned(),
        kind,
        declared,
        key: false,
    };
    let value = DebeziumCellFormat::new(&column, &settings).to_connect_value(FieldValue::Cell { text, kind })?;
    Some(String::from_utf8(value.into_json().into()).unwrap())
}

#[test]
fn masked_cells_and_arrays_of_arrays_are_not_converted() {
    let formats = DebeziumFormats::default();
    for scalar in PARSED_TYPES {
        assert_eq!(
            json_of(DeclaredType::Scalar(scalar), formats, "***"),
            None,
            "{scalar:?}"
        );
    }
    assert_eq!(
        json_of(DeclaredType::Array(SqlScalar::Text), formats, "{{a},{b}}"),
        None
    );
}

#[test]
fn money_is_read_in_any_locale_that_has_two_decimals() {
    let formats = DebeziumFormats {
        decimals: DecimalMode::Numeric,
        ..Default::default()
    };
    for (text, expected) in [
        ("1.234,50 €", Some("1234.50")),
        ("($0.05)", Some("-0.05")),
        ("¥12", None),
        ("¥1,234", None),
    ] {
        assert_eq!(
            json_of(DeclaredType::Scalar(SqlScalar::Money), formats, text).as_deref(),
            expected
        );
    }
}

#[test]
fn json_that_fits_no_schema_gets_a_null_schema() {
    let wrapped = wrap_with_inferred_schema("payload", br#"[1,"a"]"#);
    assert_eq!(wrapped, r#"{"schema":null,"payload":[1,"a"]}"#);
    assert_eq!(tailpost_json::strip_connect_schema(&wrapped), br#"[1,"a"]"#);
}

proptest! {
    #[test]
    fn a_decimal_becomes_its_shortest_twos_complement(number: i128, shift in 0..128_u32) {
        let number = number >> shift;
        let spare_bytes = (number.leading_zeros().max(number.leading_ones()) as usize - 1) / 8;
        let expected = format!("\"{}\"", BASE64_STANDARD.encode(&number.to_be_bytes()[spare_bytes..]));
        let declared = DeclaredType::Scalar(SqlScalar::Decimal { precision: 40, scale: 0 });
        prop_assert_eq!(json_of(declared, Default::default(), &number.to_string()), Some(expected));
    }

    #[test]
    fn a_timestamp_is_converted_to_microseconds_since_the_epoch(micros in -62_000_000_000_000_000..253_000_000_000_000_000_i64) {
        let text = jiff::Timestamp::from_microsecond(micros).unwrap().strftime("%F %T%.f").to_string();
        let declared = DeclaredType::Scalar(SqlScalar::LocalTimestamp { digits: 6 });
        prop_assert_eq!(json_of(declared, Default::default(), &text), Some(micros.to_string()));
    }

    #[test]
    fn converting_arbitrary_cell_text_never_produces_invalid_json(text in r#"([0-9]{1,20}|[-+:. {}",é\\]| days| BC){0,9}"#, mode in 0..6_usize) {
        let formats = DebeziumFormats { times: TimeMode::NAMED[mode].1, ..Default::default() };
        for declared in PARSED_TYPES.into_iter().flat_map(|it| [DeclaredType::Scalar(it), DeclaredType::Array(it)]) {
            prop_assert!(json_of(declared, formats, &text).is_none_or(|json| tailpost_json::is_valid_json(&json)));
        }
    }
}
