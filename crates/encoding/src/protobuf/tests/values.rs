//! The JSON that each type accepts and refuses.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::TestSchema;
use crate::EncoderInput;

static ALL_TYPES: LazyLock<TestSchema> = LazyLock::new(|| {
    TestSchema::new(
        "syntax = 'proto3';
         import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
         import 'google/protobuf/field_mask.proto'; import 'google/protobuf/struct.proto';
         import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
         import 'google/type/date.proto'; import 'google/type/timeofday.proto'; import 'confluent/type/decimal.proto';
         enum State { NEW = 0; PAID = 1; }
         message Event {
           int64 order_id = 1; float ratio = 2; double weight = 3; string text = 4; bytes data = 5; bool flag = 6;
           State state = 7; optional int32 count = 8; repeated Event parts = 9; map<int32, string> names = 10;
           oneof payment { string card = 11; string bank = 12; }
           google.protobuf.Timestamp at = 13; google.protobuf.Duration took = 14; google.protobuf.Value free = 15;
           google.protobuf.Int32Value wrapped = 16; google.protobuf.FieldMask mask = 17; google.protobuf.Any any = 18;
           google.type.Date day = 19; google.type.TimeOfDay time = 20; confluent.type.Decimal price = 21;
           Event next = 22; google.protobuf.Struct object = 23; optional google.protobuf.NullValue nothing = 24;
         }",
    )
});

fn assert_decoded(members: &str, expected_members: &str) {
    let body = ALL_TYPES.encode(format!("{{{members}}}")).expect(members);
    let expected: Value = serde_json::from_str(&format!("{{{expected_members}}}")).unwrap();
    assert_eq!(ALL_TYPES.decode(&body), expected);
}

#[test]
fn the_standard_json_mapping_is_decoded_unchanged() {
    for members in [
        r#""ratio": "NaN", "weight": "-Infinity", "count": 0, "wrapped": 0, "card": "", "next": {}"#,
        r#""at": "1969-12-31T23:59:59.999999999Z", "took": "-0.500s", "mask": "user.displayName,total""#,
        r#""at": "0001-01-01T00:00:00Z", "took": "315576000000s", "mask": """#,
        r#""at": "9999-12-31T23:59:59.999999999Z""#,
        r#""free": null, "nothing": null, "object": {"": [null, 0.0, 1.5, "", "NaN", false, {}, []]}"#,
        r#""any": {"text": "a", "@type": "type.googleapis.com/Event"}"#,
        r#""any": {"@type": "type.googleapis.com/google.protobuf.Duration", "value": "1s"}"#,
        r#""day": {"year": 2026}, "price": {"value": "AQ==", "scale": -2}"#,
        &format!(r#""next": {{"text": "{}"}}"#, "a".repeat(20_000)),
    ] {
        assert_decoded(members, members);
    }
}

#[test]
fn accepted_json_variants_decode_to_the_canonical_protobuf_json() {
    for (members, expected) in [
        (r#""order_id": 9007199254740993.0"#, r#""orderId": "9007199254740993""#),
        (
            r#""at": "2026-01-02 03:04:05.5+01""#,
            r#""at": "2026-01-02T02:04:05.500Z""#,
        ),
        (
            r#""count": null, "at": null, "parts": null, "card": null, "bank": "b""#,
            r#""bank": "b""#,
        ),
        (r#""data": "-_8", "weight": "0.1""#, r#""data": "+/8=", "weight": 0.1"#),
        (
            r#""day": "2026-01-02""#,
            r#""day": {"year": 2026, "month": 1, "day": 2}"#,
        ),
        (
            r#""time": "03:04:05.000000006""#,
            r#""time": {"hours": 3, "minutes": 4, "seconds": 5, "nanos": 6}"#,
        ),
        (
            r#""price": -12.50"#,
            r#""price": {"value": "+x4=", "precision": 4, "scale": 2}"#,
        ),
        (
            r#""price": "128e-5""#,
            r#""price": {"value": "AIA=", "precision": 3, "scale": 5}"#,
        ),
        (
            r#""price": 0.0"#,
            r#""price": {"value": "AA==", "precision": 1, "scale": 1}"#,
        ),
    ] {
        assert_decoded(members, expected);
    }
}

#[test]
fn a_value_that_would_change_is_refused_with_its_path_and_is_not_quoted() {
    for (members, path) in [
        (r#""order_id": 1, "orderId": 2"#, "$.orderId"),
        (r#""count": null, "count": 2"#, "$.count"),
        (r#""parts": [{}, {"extra": "secret"}]"#, "$.parts[1].extra"),
        (r#""parts": [null]"#, "$.parts[0]"),
        (r#""parts": {}"#, "$.parts"),
        (r#""card": "secret", "bank": "secret""#, "$.bank"),
        (r#""order_id": null"#, "$.order_id"),
        (r#""ratio": 16777217"#, "$.ratio"),
        (r#""ratio": "1e300""#, "$.ratio"),
        (r#""weight": 1e-400"#, "$.weight"),
        (r#""free": [9007199254740993]"#, "$.free[0]"),
        (r#""object": {"a": 1, "\u0061": 2}"#, "$.object"),
        (r#""names": {"1.0": "secret"}"#, "$.names"),
        (r#""names": {"1": null}"#, "$.names"),
        (r#""text": 1"#, "$.text"),
        (r#""text": "\ud800""#, "$"),
        (r#""flag": "true""#, "$.flag"),
        (r#""data": "secret!""#, "$.data"),
        (r#""state": "secret""#, "$.state"),
        (r#""state": 2"#, "$.state"),
        (r#""at": "2026-01-02T03:04:05.0000000001Z""#, "$.at"),
        (r#""at": "2016-12-31T23:59:60Z""#, "$.at"),
        (r#""at": "0001-01-01T00:00:00+01:00""#, "$.at"),
        (r#""at": 1767323045"#, "$.at"),
        (r#""took": "0.0000000001s""#, "$.took"),
        (r#""took": "315576000001s""#, "$.took"),
        (r#""day": "2026-02-30""#, "$.day"),
        (r#""price": 1e99999999999"#, "$.price"),
        (r#""mask": "a_b""#, "$.mask"),
        (r#""any": {"@type": "a/secret"}"#, "$.any"),
        (r#""any": {"@type": "a/Event", "@type": "b/Event"}"#, "$.any"),
        (
            r#""any": {"@type": "a/google.protobuf.Duration", "value": "1s", "b": 1}"#,
            "$.any",
        ),
    ] {
        let mismatch = ALL_TYPES.encode(format!("{{{members}}}")).expect_err(members);
        assert!(mismatch.path.starts_with(path), "{members}: {mismatch}");
        assert!(!mismatch.to_string().contains("secret"), "{mismatch}");
    }
}

#[test]
fn proto3_defaults_are_left_out_but_negative_zero_is_written() {
    let body = ALL_TYPES.encode(r#"{"orderId": 0, "text": "", "state": "NEW", "weight": 0, "ratio": -0.0}"#);
    assert_eq!(body.unwrap(), [0, 21, 0, 0, 0, 0x80]);
}

#[test]
fn a_message_after_a_group_is_refused_because_consumers_number_it_differently() {
    let schema = TestSchema::new("message M { message A {} optional group G = 1 {} message B { message C {} } }");
    let encode = |name| schema.encode_as(Some(name), EncoderInput::Json(b"{}"));
    assert_eq!(encode("M.A").unwrap(), [4, 0, 0]);
    for name in ["M.B", "M.B.C"] {
        assert!(encode(name).unwrap_err().found.contains("after a `group`"));
    }
}

#[test]
fn proto2_has_required_fields_groups_extensions_and_packing_on_request() {
    let schema = TestSchema::new(
        "message A { required int32 id = 1 [default = 5]; optional group G = 2 { repeated int32 n = 1; }
         repeated int32 p = 3 [packed = true]; extensions 4; } extend A { optional bool gift = 4; }",
    );
    let body = schema.encode(r#"{"[gift]": true, "p": [1, 2], "g": {"n": [1, 2]}, "id": 0}"#);
    assert_eq!(body.unwrap(), [0, 8, 0, 19, 8, 1, 8, 2, 20, 26, 2, 1, 2, 32, 1]);
    for json in ["{}", r#"{"id": null}"#] {
        assert_eq!(schema.encode(json).unwrap_err().path, "$.id");
    }
}

#[test]
fn plain_text_fills_the_only_field_and_different_keys_stay_different() {
    for (field, text, expected) in [
        ("string", "a\"b", Some(json!("a\"b"))),
        ("int32", "-42", Some(json!(-42))),
        ("bool", "true", Some(json!(true))),
        ("bytes", "AAAA", Some(json!("QUFBQQ=="))),
        ("int32", "042", None),
        ("int32", "42.0", None),
        ("int32", "-0", None),
        ("repeated string", "a", None),
        ("string other = 2; string", "a", None),
        ("Key", "a", None),
    ] {
        let schema = TestSchema::new(&format!("syntax = 'proto3'; message Key {{ {field} id = 1; }}"));
        let body = schema.encode_as(None, EncoderInput::Text(text));
        assert_eq!(
            body.ok().map(|body| schema.decode(&body)["id"].take()),
            expected,
            "{field} {text}"
        );
    }
}

#[test]
fn nesting_is_refused_before_a_decoder_or_the_stack_would_fail() {
    for (member, open, close) in [
        ("next", r#"{"next":"#, "}"),
        ("free", "[", "]"),
        ("object", r#"{"a":"#, "}"),
        ("any", r#"{"@type":"type.googleapis.com/Event","any":"#, "}"),
    ] {
        let nested = |depth| {
            ALL_TYPES.encode(format!(
                r#"{{"{member}":{}null{}}}"#,
                open.repeat(depth),
                close.repeat(depth)
            ))
        };
        assert!(nested(50_000).is_err());
        ALL_TYPES.decode(&(30..200).map_while(|depth| nested(depth).ok()).last().unwrap());
    }
}
