//! The JSON that each primitive and logical type accepts and refuses.

use serde_json::{Value, json};

use super::{assert_spellings, compile, decimal, logical, record};
use crate::EncoderInput;

#[track_caller]
fn assert_strings(schema: &Value, bytes: &[u8], accepted: &[&str], refused: &[&str]) {
    for text in accepted {
        assert_spellings(schema, bytes, &[&json!(text).to_string()], &[]);
    }
    for text in refused {
        assert_spellings(schema, bytes, &[], &[&json!(text).to_string()]);
    }
}

fn long_bytes(value: i64) -> Vec<u8> {
    compile(&json!("long")).encode(value.to_string()).unwrap()
}

#[test]
fn integers_must_be_whole_and_in_range() {
    let refused = ["1.5", "2147483648", "1e-1", "1e2000000000", "1e99999999999", "true"];
    assert_spellings(
        &json!("int"),
        &[20],
        &["10", "10.00", "1e1", "0.01E+3", "100e-1"],
        &refused,
    );
    assert_strings(
        &json!("int"),
        &[20],
        &["10"],
        &["010", "+10", " 10", "", "-", "10.", ".0", "1.0.0"],
    );
    assert_spellings(&json!("long"), &[0], &["-0", "0e2000000000"], &["9223372036854775808"]);
    assert_spellings(&json!("long"), &long_bytes(i64::MIN), &["-9223372036854775808.0"], &[]);
}

#[test]
fn floats_must_keep_their_digits() {
    let accepted = ["0.1", "0.100000001", "0.10000000149011612"];
    assert_spellings(
        &json!("float"),
        &0.1_f32.to_le_bytes(),
        &accepted,
        &["16777217", "1e300", "1e-50"],
    );
    let refused = ["9007199254740993", "1e400", "1e-400", "3e-324"];
    assert_spellings(
        &json!("double"),
        &0.1_f64.to_le_bytes(),
        &["0.10000000000000001"],
        &refused,
    );
    assert_spellings(&json!("double"), &(-0.0_f64).to_le_bytes(), &["-0.0"], &[]);
    assert_strings(&json!("double"), &f64::INFINITY.to_le_bytes(), &["Infinity"], &["inf"]);
}

#[test]
fn decimals_are_taken_from_their_digits() {
    let accepted = ["12.5", r#""12.50""#, "12.500", "125e-1"];
    assert_spellings(&decimal(4, 2), &[0x04, 0xE2], &accepted, &["12.505", "100", r#""NaN""#]);
    assert_spellings(&decimal(2, 2), &[0], &["0", "-0.000"], &["1"]);
    assert_spellings(&decimal(3, 0), &[0x80], &["-128"], &[]);
    assert_spellings(&decimal(u32::MAX, 0), &[0, 0x80], &["128"], &["1e1000"]);
    let fixed = json!({"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 9});
    assert_spellings(&fixed, &[0xFF, 0xFE], &["-2"], &["32768"]);
    assert_spellings(
        &logical("bytes", "big-decimal"),
        &[4, 0x04, 0xE2, 4],
        &["12.50"],
        &["0.1e-2147483647"],
    );
}

#[test]
fn strings_booleans_and_enums_refuse_other_values() {
    assert_spellings(
        &json!("string"),
        "\x08😀".as_bytes(),
        &[r#""\ud83d\ude00""#],
        &[r#""\ud83d""#, "1", "{}"],
    );
    assert_spellings(&json!("boolean"), &[1], &["true", "1"], &["2", r#""true""#, "null"]);
    let state = json!({"type": "enum", "name": "State", "symbols": ["UNKNOWN", "NEW"], "default": "UNKNOWN"});
    assert_spellings(&state, &[2], &[r#""NEW""#], &[r#""new""#, "1"]);
}

#[test]
fn bytes_and_uuids_are_read_as_applications_and_databases_write_them() {
    let accepted = ["+/8=", "+/8", "-_8=", "-_8", "\\xfbFF", "base64:type15:+/\n8="];
    assert_strings(
        &json!("bytes"),
        &[0xFB, 0xFF],
        &accepted,
        &["ûÿ", "\\xf", "\\x+f", "+/9="],
    );
    assert_strings(
        &json!({"type": "fixed", "name": "F", "size": 2}),
        &[0xFB, 0xFF],
        &accepted,
        &["", "AAAA"],
    );
    let uuid = "ABABABAB-abab-abab-abab-abababababab";
    let refused = [&uuid[1..], &uuid.replace('-', ""), &format!("{uuid}a")];
    assert_strings(
        &logical("string", "uuid"),
        &[&[72], uuid.as_bytes()].concat(),
        &[uuid],
        &refused,
    );
}

#[test]
fn bytes_have_no_length_if_they_are_the_whole_schema() {
    assert_strings(&json!("bytes"), &[0; 90], &[&"A".repeat(120)], &[]);
    assert_strings(&json!(["bytes"]), &[0, 2, 0xFF], &["/w=="], &[]);
}

#[test]
fn times_are_never_rounded_and_no_zone_is_guessed() {
    let (local, zoned) = ("1970-01-01 00:01:00.000000", "1970-01-01T00:01Z");
    let accepted = [
        zoned,
        "1970-01-01 01:01:00+01",
        "1969-12-31 23:31:00 -0030",
        "1970-01-01T00:54:28+00:53:28",
    ];
    let refused = [
        local,
        "1970-01-01T00:00:00.0001Z",
        "2016-12-31T23:59:60Z",
        "0001-01-01T00:00:00+00 BC",
        "60000",
    ];
    assert_strings(
        &logical("long", "timestamp-millis"),
        &long_bytes(60_000),
        &accepted,
        &refused,
    );
    assert_strings(
        &logical("long", "local-timestamp-micros"),
        &long_bytes(60_000_000),
        &[local],
        &[zoned],
    );
    let refused = ["2263-01-01T00:00:00Z", "1970-01-01T00:00:00.0000000001Z"];
    assert_strings(
        &logical("long", "timestamp-nanos"),
        &[1],
        &["1969-12-31T23:59:59.999999999Z"],
        &refused,
    );
    assert_strings(
        &logical("int", "date"),
        &[1],
        &["1969-12-31"],
        &[local, "2026-02-29", "0000-00-00", "20260102"],
    );
    let time = logical("int", "time-millis");
    assert_strings(
        &time,
        &[2],
        &["00:00:00.001000"],
        &["24:00:00", "00:00:00+01", "00:00:00.", "-01:00:00"],
    );
    assert_spellings(&time, &[2], &["1"], &["-1", "86400000"]);
}

#[test]
fn durations_keep_months_days_and_milliseconds_apart() {
    assert_strings(
        &json!({"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"}),
        [14, 8, 90_004_500].map(u32::to_le_bytes).as_flattened(),
        &["P1Y2M1W1DT25H4.5S", "1 year 2 mons 8 days 25:00:04.5"],
        &["-P1D", "1 mon -1 days", "PT0.0001S", "PT1200H", ""],
    );
}

#[test]
fn plain_text_fills_a_single_value_and_different_keys_stay_different() {
    let encode = |schema, text| compile(&schema).encode_as(None, EncoderInput::Text(text)).ok();
    assert_eq!(encode(json!(["long", "string"]), "42").unwrap(), b"\x02\x0442");
    assert_eq!(encode(json!("bytes"), "AAAA").unwrap(), b"AAAA");
    assert_eq!(encode(json!("boolean"), "true").unwrap(), [1]);
    assert_eq!(
        encode(record("Key", &[("id", json!(["null", "long"]))]), "42").unwrap(),
        [2, 84]
    );
    for text in ["042", "42.0", "-0", ""] {
        assert_eq!(encode(json!("long"), text), None);
    }
    assert_eq!(
        encode(record("Key", &[("a", json!("int")), ("b", json!("int"))]), "42"),
        None
    );
    assert_eq!(encode(record("Key", &[("next", json!(["null", "Key"]))]), "42"), None);
}

#[test]
fn a_uuid_or_a_connect_decimal_is_not_read_as_base64() {
    assert_strings(&json!("bytes"), &[], &[], &["0b8f6f0e-5d1c-4c57-9a3e-2f6d7c1e8a44"]);
    let name = "org.apache.kafka.connect.data.Decimal";
    let schema = json!({"type": "bytes", "connect.name": name, "connect.parameters": {"scale": "2"}});
    assert_strings(&schema, &[0x01, 0xE8, 0x48], &["1250"], &["AehI"]);
}

#[test]
fn a_numeric_time_is_refused_if_it_has_a_decimal_point_or_means_a_distant_year() {
    let refused = ["253402300800000", "-62135596800001", "1767323045.000"];
    let last = long_bytes(253_402_300_799_999);
    assert_spellings(
        &logical("long", "timestamp-millis"),
        &last,
        &["253402300799999"],
        &refused,
    );
    assert_spellings(
        &logical("int", "date"),
        &long_bytes(-719_162),
        &["-719162"],
        &["20260102"],
    );
}
