use proptest::prelude::*;

use super::WrittenTemplate;

fn describe(key: &str, text: &str) -> Option<String> {
    let template = WrittenTemplate {
        path: format!("spec.sinks[0].config.{key}"),
        text: text.to_owned(),
    };
    template.describe_lint(&["tenant", "status"]).map(|lint| lint.line())
}

fn assert_corrected(key: &str, written: &str, corrected: &str) {
    let message = describe(key, written).unwrap_or_default();
    assert!(
        message.ends_with(&format!("write `{corrected}`")),
        "{written}: {message}"
    );
    assert_eq!(describe(key, corrected), None, "{corrected}");
}

#[test]
fn text_that_is_meant_as_a_placeholder_is_corrected() {
    for written in [
        "order_id",
        "$order_id",
        "{{ order_id }}",
        "${{order_id}}",
        "{order_id}",
        "$(order_id)",
        "$order_id}",
        "{order_id",
        "${order_id}}",
        "${json:order_id}",
        "${order_id}\u{a0}",
    ] {
        assert_corrected("key", written, "${order_id}");
    }
    for (key, written, corrected) in [
        ("key", "payload.order.id", "${payload.order.id}"),
        ("ordering_key", "tenant:aggregate_id", "${tenant}:${aggregate_id}"),
        ("subject", "$a.$b", "${a}.${b}"),
        ("subject", "$STAGE.$event_type.v1", "${env:STAGE}.${event_type}.v1"),
        ("topic", "shop.event_type", "shop.${event_type}"),
        (
            "topic",
            "aggregate_type.${event_type}",
            "${aggregate_type}.${event_type}",
        ),
        ("template", "${tiem3:at}", "${time3:at}"),
        ("url", "https://host/s3cret/:id", "…://…/…/${id}"),
        ("payload_template", "[${json:id}", "[${json:id}]"),
        ("payload_template", "payload", "${payload}"),
    ] {
        assert_corrected(key, written, corrected);
    }
}

#[test]
fn a_template_that_gives_broken_json_is_corrected() {
    for written in [
        r#"{"a": "${event_type}", "b": ${json:payload}"#,
        r#"{"a": "${event_type}", "b": ${json:payload}}}"#,
        r#"{"a": "${event_type}", "b": ${json:payload},}"#,
        r#"{"a": "${event_type}" "b": ${json:payload}}"#,
        r#"{"a": "${event_type}, "b": ${json:payload}}"#,
        r#"{"a": "${event_type", "b": ${json:payload}}"#,
        r#"{"a": ${event_type}, "b": "${json:payload}"}"#,
        r#"{"a": "$event_type", "b": $payload}"#,
        r#"{"a": "{{event_type}}", "b": {{payload}}}"#,
        r#"{"a": "${event_type}", "b": ${jsno:payload}}"#,
        r#"{"a": "${event_type}", "b": ${json: payload}}"#,
        r#""a": "${event_type}", "b": ${json:payload}"#,
        "{a: '${event_type}',\u{a0}“b”: payload}",
    ] {
        assert_corrected(
            "payload_template",
            written,
            r#"{"a": "${event_type}", "b": ${json:payload}}"#,
        );
    }
}

#[test]
fn deliberate_text_gets_no_warning() {
    for (key, text) in [
        ("topic", "orders"),
        ("topic", "tenant.events"),
        ("topic", "${aggregate_type}.status"),
        ("topic", "orders_by_id"),
        ("key", "all"),
        ("key", "tenant:${aggregate_id}"),
        ("key", "$$aggregate_id"),
        ("key", "${dc:title}"),
        ("payload_template", "${json:dc:title}"),
        ("stream", "{orders}:{${tenant}}"),
        ("subject", "$KV.orders.${id}"),
        ("template", "com.shop.Order$Paid"),
        ("url", "https://host/$batch?event_type=${kind}&$filter=%C3%A9"),
        (
            "payload_template",
            r#"{"$id": ${id}, "by": "aggregate_id", "n": ${optional:string:n}}"#,
        ),
        (
            "payload_template",
            r#"{"query": "mutation($id: ID) {pay(id: $id) {status}}"}"#,
        ),
        ("payload_template", "{\"index\": {}}\n${json:payload}\n"),
        ("payload_template", "[${event_type}] <id>${id}</id>"),
    ] {
        assert_eq!(describe(key, text), None, "{text}");
    }
}

proptest! {
    #[test]
    fn any_text_gets_at_most_one_line(text in r#"(\{"|\$\{|json:|id|[$.{}\[\]"':,_ \\\né“\u{a0}]){0,14}"#) {
        for key in ["key", "topic", "url", "payload_template"] {
            prop_assert_eq!(describe(key, &text).and_then(|message| message.find('\n')), None);
        }
    }
}
