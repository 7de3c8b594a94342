//! Finds out whether a connector's heartbeat query does more than keep the log moving.

use tailpost_config::NamePattern;

/// `None` if nothing that anybody sees ends with the query. `tables` are the patterns of the captured tables.
pub(super) fn describe_manual_step(query: &str, tables: &[String]) -> Option<&'static str> {
    let query = query.to_lowercase().replace(['"', '`'], "");
    // A comment or a `DO` hides which quotes are those of a literal.
    let is_plain = !query.contains("/*") && !query.contains("--") && !query.trim_start().starts_with("do");
    let outside_literals = query.split('\'').step_by(if is_plain { 2 } else { 1 });
    let words = outside_literals.flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && !"_.$".contains(c)));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    let is_captured = |name: &str| {
        let (schema, table) = name
            .rsplit_once('.')
            .map_or((None, name), |(schema, table)| (Some(schema), table));
        let patterns = tables.iter().map(|text| {
            if schema.is_some() {
                text
            } else {
                text.rsplit('.').next().unwrap_or_default()
            }
        });
        let mut patterns = patterns.filter_map(|text| NamePattern::parse(&text.to_lowercase()).ok());
        patterns.any(|pattern| pattern.matches(schema.unwrap_or_default(), table))
    };
    let writes_captured_table = words
        .windows(2)
        .any(|pair| matches!(pair, ["into" | "update" | "only", name] if *name != "set" && is_captured(name)));
    let is_built_in = |name: &str| name == "now" || name.starts_with("pg_") || name.starts_with("txid_");
    let calls_own_function =
        matches!(words[..], ["select", name, ..] if query.contains(&format!("{name}(")) && !is_built_in(name));
    if calls_own_function || words.iter().any(|word| ["delete", "truncate", "call"].contains(word)) {
        Some(
            "tailpost runs no heartbeat query, so any rows that this one deletes would stay: for an outbox, set \
             `cleanup` in the pipeline file. Otherwise run the query with a scheduler",
        )
    } else {
        writes_captured_table.then_some(
            "tailpost needs no heartbeat and runs no such query, so the records of this one end: if a consumer or a \
             monitor waits for them, run the query with a scheduler",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_query_that_deletes_rows_or_writes_a_captured_table_is_a_manual_step() {
        for (query, expected) in [
            ("DELETE FROM outbox WHERE at < now()", Some("`cleanup`")),
            ("INSERT INTO \"Public\".Outbox VALUES (1)", Some("a monitor")),
            ("SELECT purge_outbox()", Some("`cleanup`")),
            ("/* don't grow */ DELETE FROM outbox", Some("`cleanup`")),
            ("DO 'BEGIN DELETE FROM outbox; END'", Some("`cleanup`")),
            ("UPDATE ONLY outbox SET n = 1", Some("a monitor")),
            ("update outbox set n = 1", Some("a monitor")),
            (
                "INSERT INTO beat VALUES ('delete') ON CONFLICT (id) DO UPDATE SET n = 1",
                None,
            ),
            ("SELECT pg_logical_emit_message(false, 'beat', '')", None),
        ] {
            let step = describe_manual_step(query, &["public.outbox".to_owned()]);
            assert_eq!(step.is_some(), expected.is_some(), "{query}");
            assert!(
                step.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{query}"
            );
        }
    }
}
