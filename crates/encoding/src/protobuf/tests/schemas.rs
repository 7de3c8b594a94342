//! Notations, imports, and the choice of the message.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{ProtobufEncoder, TestSchema, without_references};
use crate::{EncoderInput, SchemaDefinition, SchemaReference};

const EMPTY_OBJECT: EncoderInput<'_> = EncoderInput::Json(b"{}");
const THREE_MESSAGES: &str = "syntax = 'proto3'; package shop; enum E { A = 0; } message Placed {} message Paid {}
    message Sent { map<string, string> tags = 1; message Parcel {} }";

fn with_reference(text: &str, name: &str, referenced: SchemaDefinition) -> SchemaDefinition {
    let reference = SchemaReference {
        name: name.to_owned(),
        schema: Arc::new(referenced),
    };
    SchemaDefinition {
        text: text.to_owned(),
        references: vec![reference],
    }
}

fn to_base64_descriptor(text: &str) -> String {
    STANDARD.encode(TestSchema::new(text).first_message.parent_file().encode_to_vec())
}

#[test]
fn message_indexes_count_the_messages_that_the_registered_schema_lists() {
    for (text, parcel) in [
        (THREE_MESSAGES, [4, 4, 0]),
        (&to_base64_descriptor(THREE_MESSAGES), [4, 4, 2]),
    ] {
        let schema = TestSchema::new(text);
        let indexes = |name| schema.encode_as(Some(name), EMPTY_OBJECT).unwrap();
        assert_eq!(indexes("shop.Placed"), [0]);
        assert_eq!(indexes("Paid"), [2, 2]);
        assert_eq!(indexes(".shop.Sent.Parcel"), parcel);
    }
}

#[test]
fn a_message_is_never_guessed_among_several() {
    let schema = TestSchema::new(THREE_MESSAGES);
    for name in [
        None,
        Some("other.Paid"),
        Some("Parcel"),
        Some("Sent.TagsEntry"),
        Some(""),
    ] {
        let expected = schema.encode_as(name, EMPTY_OBJECT).unwrap_err().expected;
        assert!(expected.contains("`shop.Placed`, `shop.Paid`"), "{expected}");
    }
}

#[test]
fn references_are_followed_through_both_notations() {
    let cents = without_references(&to_base64_descriptor("message Cents { optional int32 n = 1; }"));
    let money = with_reference(
        "import 'a/c.proto'; message Money { optional Cents cents = 1; }",
        "a/c.proto",
        cents,
    );
    let order = with_reference(
        "\u{feff}import 'm';\r\nmessage Order { optional Money total = 1; }",
        "m",
        money,
    );
    let body = TestSchema::from_definition(&order).encode(r#"{"total": {"cents": {"n": 7}}}"#);
    assert_eq!(body.unwrap(), [0, 10, 4, 10, 2, 8, 7]);
}

#[test]
fn imports_that_confluent_knows_need_no_reference() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text \
                  money month phone_number postal_address quaternion timeofday";
    let google = google
        .split(' ')
        .map(|file| format!("import 'google/type/{file}.proto';"));
    let confluent = ["meta", "type/decimal", "types/decimal", "type/variant"];
    let confluent = confluent.map(|file| format!("import 'confluent/{file}.proto';"));
    let imports: String = google.chain(confluent).collect();
    let schema = TestSchema::new(&format!(
        "{imports} message Order {{ optional google.type.Money total = 1 [(confluent.field_meta) = {{ tags: ['PII'] }}]; }}"
    ));
    assert_eq!(schema.encode(r#"{"total": {"units": 3}}"#).unwrap(), [0, 10, 2, 16, 3]);
}

#[test]
fn a_map_with_a_declared_entry_message_takes_an_object() {
    let schema = TestSchema::new(
        "syntax = 'proto3'; message Order { repeated TagsEntry tags = 1;
         message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }",
    );
    assert_eq!(
        schema.encode(r#"{"tags": {"a": 0}}"#).unwrap(),
        [0, 10, 5, 10, 1, b'a', 16, 0]
    );
}

#[test]
fn a_registered_copy_of_the_wrappers_encodes_a_key() {
    let schema = TestSchema::new(
        "syntax = 'proto3'; package google.protobuf; option java_multiple_files = true;
         message BoolValue { bool value = 1; } message StringValue { string value = 1; }",
    );
    let body = schema.encode_as(Some("google.protobuf.StringValue"), EncoderInput::Text("42"));
    assert_eq!(body.unwrap(), b"\x02\x02\x0a\x0242");
}

#[test]
fn an_unusable_schema_is_refused_with_its_cause() {
    for (text, cause) in [
        ("", "has no message"),
        ("edition = '2023'; message A {}", "uses a Protobuf edition"),
        (&STANDARD.encode(b"\x62\x06proto4"), "an unknown syntax"),
        (&STANDARD.encode(b"\x62\x00"), "has no message"),
        ("import 'money.proto';", "imports `money.proto`, but has no reference"),
        ("import 'cycle.proto';", "in a cycle"),
        (
            "message A {\n optional B b = 1; }",
            "schema:2:11: name 'B' is not defined",
        ),
        (r#"{"type": "record"}"#, "is not valid Protobuf: schema:1:1"),
        (&"message A {".repeat(2_000), "is not valid Protobuf"),
    ] {
        let schema = with_reference(text, "cycle.proto", without_references("import 'cycle.proto';"));
        let error = ProtobufEncoder::compile(&schema).unwrap_err().0;
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_schema_with_only_a_public_import_has_the_imported_messages() {
    let wrapper = with_reference("import public 'a';", "a", without_references(THREE_MESSAGES));
    let body = TestSchema::from_definition(&wrapper).encode_as(Some("Paid"), EMPTY_OBJECT);
    assert_eq!(body.unwrap(), [2, 2]);
}

#[test]
fn fields_with_similar_names_keep_the_rules_of_proto3() {
    let schema = TestSchema::new("syntax = 'proto3'; message A { int32 user_id = 1; repeated int32 userID = 2; }");
    assert_eq!(
        schema.encode(r#"{"user_id": 0, "userID": [7]}"#).unwrap(),
        [0, 18, 1, 7]
    );
}
