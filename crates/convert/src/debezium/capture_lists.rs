//! Works out which tables and log messages a Debezium connector captures, as tailpost patterns.
//!
//! Debezium captures a table only if both the table list and the schema list (in MySQL, the database list) allow it.
//! Without any list, Debezium captures every table.

use super::ConnectorDatabase;
use super::conversion_state::ConversionState;
use super::name_patterns::{self, InexpressiblePatternError};
use super::settings::ConnectorOption;
use super::transforms::Predicate;

/// The pattern that matches every table in every schema.
pub(super) const EVERY_TABLE: &str = "*.*";
const TABLES: &str = "spec.source.config.outbox.tables and .tables";

#[derive(Default)]
pub(super) struct ConnectorCaptureLists {
    /// The captured tables, as `schema.table` patterns.
    pub(super) tables: Vec<String>,
    /// The name of the option that selects the tables, or empty if no option does.
    pub(super) tables_option: String,
    /// Whether the connector has no include list, and so captures all tables.
    pub(super) is_every_table: bool,
    /// The captured log messages, as patterns for their prefix.
    pub(super) prefixes: Vec<String>,
    pub(super) prefixes_option: String,
    /// The separator between the parts of the connector's own topic names.
    pub(super) delimiter: String,
}

impl ConnectorCaptureLists {
    /// Consumes the connector's include and exclude lists. `decodes` is true if a transform turns log messages into
    /// events.
    pub(super) fn take_from_options(
        conversion: &mut ConversionState,
        database: ConnectorDatabase,
        decodes: bool,
    ) -> Self {
        let delimiter = conversion.settings.get("topic.delimiter");
        let mut captured = Self {
            delimiter: delimiter.map_or(".", |given| &given.value).to_owned(),
            ..Self::default()
        };
        captured.add_included_tables(conversion, database);
        captured.filter_tables_by_schema_lists(conversion);
        captured.limit_to_capture_target(conversion);
        captured.remove_excluded_tables(conversion);
        match database {
            ConnectorDatabase::Postgres if decodes => captured.convert_message_prefix_lists(conversion),
            ConnectorDatabase::Postgres => report_undecoded_messages(conversion),
            ConnectorDatabase::Mysql | ConnectorDatabase::Mariadb | ConnectorDatabase::Mongodb => {}
        }
        captured
    }

    fn add_included_tables(&mut self, conversion: &mut ConversionState, database: ConnectorDatabase) {
        let Some(given) = conversion
            .settings
            .take_first_present(&["table.include.list", "table.whitelist"])
        else {
            // With the mode `no_tables`, the publication carries only log messages and no tables.
            let has_none = conversion.settings.get("publication.autocreate.mode");
            if !has_none.is_some_and(|given| given.value_eq_ignore_case("no_tables")) {
                self.tables.push(EVERY_TABLE.to_owned());
                self.is_every_table = true;
            }
            return;
        };
        self.tables_option.clone_from(&given.option);
        for expression in name_patterns::split_regex_list(&given.value) {
            let patterns = match database {
                ConnectorDatabase::Mongodb => name_patterns::regex_to_collection_patterns(&expression),
                _ => name_patterns::regex_to_table_patterns(&expression),
            };
            match patterns {
                Some(patterns) => self.tables.extend(patterns),
                None => conversion.report_unsupported(
                    &given.option,
                    format!(
                        "the regular expression `{expression}` cannot be converted to table patterns: add the tables \
                         to `outbox.tables` by hand"
                    ),
                ),
            }
        }
    }

    /// Applies the include and exclude lists for schemas or databases. Both restrict the part of a table pattern before
    /// the dot.
    fn filter_tables_by_schema_lists(&mut self, conversion: &mut ConversionState) {
        let included = [
            "schema.include.list",
            "database.include.list",
            "schema.whitelist",
            "database.whitelist",
        ];
        for given in conversion.settings.take_all_named(&included) {
            let expressions = name_patterns::split_regex_list(&given.value);
            self.narrow_table_patterns(conversion, &given, |table| {
                restrict_pattern_to_schemas(table, &expressions)
            });
            if self.is_every_table {
                self.is_every_table = false;
                self.tables_option.clone_from(&given.option);
            }
        }
        let excluded = [
            "schema.exclude.list",
            "database.exclude.list",
            "schema.blacklist",
            "database.blacklist",
        ];
        for given in conversion.settings.take_all_named(&excluded) {
            let expressions = name_patterns::split_regex_list(&given.value);
            self.narrow_table_patterns(conversion, &given, |table| {
                let (schema, _) = table.split_once('.').ok_or(InexpressiblePatternError)?;
                keep_pattern_unless_excluded(
                    table,
                    schema,
                    &expressions,
                    name_patterns::regex_to_prefix_patterns,
                    name_patterns::name_part_intersection,
                )
            });
        }
    }

    /// MongoDB's connector can open its stream on one database or one collection, whatever its lists allow.
    fn limit_to_capture_target(&mut self, conversion: &mut ConversionState) {
        let has_scope = |name| {
            conversion
                .settings
                .get("capture.scope")
                .is_some_and(|given| given.value_eq_ignore_case(name))
        };
        let collections = match (has_scope("database"), has_scope("collection")) {
            (true, _) => ".*",
            (_, true) => "",
            _ => return,
        };
        let Some(given) = conversion.take_option("capture.target") else {
            return;
        };
        let target = format!("{}{collections}", conversion.value_in_pipeline_syntax(&given));
        self.narrow_table_patterns(conversion, &given, |table| {
            Ok(Vec::from_iter(name_patterns::table_pattern_intersection(
                table, &target,
            )?))
        });
        if std::mem::take(&mut self.is_every_table) {
            self.tables_option.clone_from(&given.option);
        }
    }

    fn remove_excluded_tables(&mut self, conversion: &mut ConversionState) {
        let excluded = ["table.exclude.list", "table.blacklist"];
        for given in conversion.settings.take_all_named(&excluded) {
            let expressions = name_patterns::split_regex_list(&given.value);
            self.narrow_table_patterns(conversion, &given, |table| {
                keep_pattern_unless_excluded(
                    table,
                    table,
                    &expressions,
                    name_patterns::regex_to_table_patterns,
                    name_patterns::table_pattern_intersection,
                )
            });
        }
    }

    /// Narrows each table pattern by an include or exclude list, and reports how that list was handled.
    fn narrow_table_patterns(
        &mut self,
        conversion: &mut ConversionState,
        given: &ConnectorOption,
        narrow_pattern: impl Fn(&str) -> Result<Vec<String>, InexpressiblePatternError>,
    ) {
        let mut tables: Vec<String> = Vec::new();
        let mut is_expressible = true;
        for table in &self.tables {
            let remaining_patterns = narrow_pattern(table).unwrap_or_else(|InexpressiblePatternError| {
                is_expressible = false;
                conversion.report_unsupported(
                    &given.option,
                    format!(
                        "no table pattern can express `{table}` together with the restriction of this option: list \
                         the tables in `outbox.tables` and `tables` of the source"
                    ),
                );
                vec![table.clone()]
            });
            tables.extend(remaining_patterns);
        }
        tables = dedup_patterns(tables);
        let excludes_nothing = tables == self.tables;
        // If no other list selects tables, this list is reported later as the option that selects them.
        if !excludes_nothing && !self.is_every_table {
            conversion.report_converted(&given.option, TABLES);
        } else if excludes_nothing && is_expressible {
            conversion.report_not_needed(
                &given.option,
                "this option excludes none of the tables that tailpost reads",
            );
        }
        self.tables = tables;
    }

    fn convert_message_prefix_lists(&mut self, conversion: &mut ConversionState) {
        let excluded = conversion.take_option("message.prefix.exclude.list");
        match conversion.take_option("message.prefix.include.list") {
            Some(given) => {
                self.prefixes_option.clone_from(&given.option);
                for expression in name_patterns::split_regex_list(&given.value) {
                    match name_patterns::regex_to_prefix_patterns(&expression) {
                        Some(patterns) => self.prefixes.extend(patterns),
                        None => conversion.report_unsupported(
                            &given.option,
                            format!(
                                "the regular expression `{expression}` cannot be converted to prefix patterns: add \
                                 the prefixes to `outbox.prefixes` by hand"
                            ),
                        ),
                    }
                }
            }
            None => {
                self.prefixes.push("*".to_owned());
                self.prefixes_option = by_default!("message.prefix.include.list").to_owned();
            }
        }
        if let Some(given) = excluded {
            conversion.report_unsupported(
                &given.option,
                "tailpost cannot exclude message prefixes: list the prefixes of your outbox messages in \
                 `outbox.prefixes`",
            );
        }
    }

    /// Returns the captured tables that a router with this predicate handles, or `None` if that cannot be determined.
    pub(super) fn tables_for_predicate(&self, predicate: Option<&Predicate>, prefix: &str) -> Option<Vec<String>> {
        let Some(predicate) = predicate else {
            return Some(self.tables.clone());
        };
        let mut taken = Vec::new();
        for table in &self.tables {
            if table.contains(['*', '?']) {
                if self.delimiter != "." {
                    return None;
                }
                for chosen in predicate.accepted_table_patterns(prefix)? {
                    taken.extend(name_patterns::table_pattern_intersection(table, &chosen).ok()?);
                }
            } else if predicate.accepts_topic(&self.topic_for_table(prefix, table))? {
                taken.push(table.clone());
            }
        }
        Some(dedup_patterns(taken))
    }

    fn topic_for_table(&self, prefix: &str, table: &str) -> String {
        let delimiter = &self.delimiter;
        format!("{prefix}{delimiter}{}", table.replace('.', delimiter))
    }

    /// Returns the table patterns that no outbox pattern fully covers. A partly covered pattern stays, which is safe
    /// because a table in both lists counts as an outbox.
    pub(super) fn non_outbox_tables(&self, outboxes: &[String]) -> Vec<String> {
        let is_beside = |table: &&String| {
            !outboxes
                .iter()
                .any(|outbox| name_patterns::table_pattern_covers(outbox, table))
        };
        self.tables.iter().filter(is_beside).cloned().collect()
    }
}

/// Removes the lists that do not restrict the connector's tables. It must run before the topic prefix is consumed,
/// because the name of that option shows Debezium's version.
pub(super) fn discard_ignored_lists(conversion: &mut ConversionState, database: ConnectorDatabase) {
    let may_be_version_2 = conversion.settings.get("topic.prefix").is_some();
    let is_version_2 = may_be_version_2 && conversion.settings.get("database.server.name").is_none();
    let (own_level, other_level) = match database {
        ConnectorDatabase::Postgres => ("schema", "database"),
        ConnectorDatabase::Mysql | ConnectorDatabase::Mariadb | ConnectorDatabase::Mongodb => ("database", "schema"),
    };
    for (new, old) in [("include.list", "whitelist"), ("exclude.list", "blacklist")] {
        for name in [new, old] {
            if let Some(given) = conversion.take_option(&format!("{other_level}.{name}")) {
                let text = format!("this list is not applied, because this connector's list is {own_level}.{new}");
                conversion.report_behavior_difference(&given.option, text);
            }
        }
        for level in [own_level, "table"] {
            let name = format!("{level}.{old}");
            let Some(given) = conversion.settings.get(&name).cloned() else {
                continue;
            };
            let reason = match conversion.settings.get(&format!("{level}.{new}")) {
                Some(newer) => format!("{} overrides this option", newer.option),
                // Without the list of tables, nothing would name the outbox.
                None if is_version_2 && name != "table.whitelist" => {
                    "Debezium ignores this option since 2.0".to_owned()
                }
                None if may_be_version_2 => {
                    conversion.report_required_manual_step(
                        &given.option,
                        "this list was applied, but Debezium ignores it since 2.0: make sure that `outbox.tables` and \
                         `tables` have all tables that your consumers need",
                    );
                    continue;
                }
                None => continue,
            };
            conversion.take_option(&name);
            conversion.report_not_needed(&given.option, &reason);
        }
    }
}

/// Restricts a table pattern to the schemas that these regular expressions include.
fn restrict_pattern_to_schemas(table: &str, schemas: &[String]) -> Result<Vec<String>, InexpressiblePatternError> {
    let (schema, name) = table.split_once('.').ok_or(InexpressiblePatternError)?;
    let mut remaining_patterns = Vec::new();
    for expression in schemas {
        if !schema.contains(['*', '?']) {
            if name_patterns::regex_matches_ignoring_case(expression, schema).ok_or(InexpressiblePatternError)? {
                remaining_patterns.push(table.to_owned());
            }
            continue;
        }
        for pattern in name_patterns::regex_to_prefix_patterns(expression).ok_or(InexpressiblePatternError)? {
            if let Some(schema) = name_patterns::name_part_intersection(schema, &pattern)? {
                remaining_patterns.push(format!("{schema}.{name}"));
            }
        }
    }
    Ok(dedup_patterns(remaining_patterns))
}

/// Applies an exclude list to a table pattern, which is kept or dropped as a whole. `compared` is the part of the
/// pattern that the list refers to. Fails if the list excludes only some of the pattern's tables.
fn keep_pattern_unless_excluded(
    table: &str,
    compared: &str,
    expressions: &[String],
    patterns: fn(&str) -> Option<Vec<String>>,
    intersection: fn(&str, &str) -> Result<Option<String>, InexpressiblePatternError>,
) -> Result<Vec<String>, InexpressiblePatternError> {
    for expression in expressions {
        if !compared.contains(['*', '?']) {
            if name_patterns::regex_matches_ignoring_case(expression, compared).ok_or(InexpressiblePatternError)? {
                return Ok(Vec::new());
            }
            continue;
        }
        for pattern in patterns(expression).ok_or(InexpressiblePatternError)? {
            match intersection(compared, &pattern)? {
                None => {}
                Some(cut) if cut == compared => return Ok(Vec::new()),
                Some(_) => return Err(InexpressiblePatternError),
            }
        }
    }
    Ok(vec![table.to_owned()])
}

fn dedup_patterns(patterns: Vec<String>) -> Vec<String> {
    let mut distinct: Vec<String> = Vec::with_capacity(patterns.len());
    for pattern in patterns {
        if !distinct.contains(&pattern) {
            distinct.push(pattern);
        }
    }
    distinct
}

/// Reports that tailpost does not publish undecoded log messages. Without a decoding transform, Debezium sends them raw
/// to its own topic.
fn report_undecoded_messages(conversion: &mut ConversionState) {
    const RAW: &str = "Debezium publishes messages of pg_logical_emit_message raw to `<topic.prefix>.message`, but tailpost does \
         not";
    let excluded = conversion.take_option("message.prefix.exclude.list");
    match (conversion.take_option("message.prefix.include.list"), excluded) {
        (Some(given), _) => conversion.report_unsupported(
            &given.option,
            format!(
                "{RAW}: if some messages are events, list their prefixes in `outbox.prefixes` and add a processor \
                 for them"
            ),
        ),
        (None, Some(given)) if given.value == ".*" => conversion.report_not_needed(
            &given.option,
            "this pipeline reads no messages of pg_logical_emit_message",
        ),
        (None, Some(given)) => conversion.report_behavior_difference(&given.option, RAW),
        (None, None) => conversion.report_behavior_difference(by_default!("message.prefix.include.list"), RAW),
    }
}

/// Reports that tailpost matches names case-sensitively, while Debezium ignores case.
pub(super) fn report_case_matching_difference(conversion: &mut ConversionState, option: &str, names: &[String]) {
    let names: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .filter(|name| !name.contains('$') && name.contains(char::is_alphabetic))
        .collect();
    if names.is_empty() {
        return;
    }
    let shown = names.join("`, `");
    conversion.report_behavior_difference(
        option,
        format!("Debezium ignores case in names, but tailpost does not: check the exact spelling of `{shown}`"),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn captured(tables: &[&str]) -> ConnectorCaptureLists {
        ConnectorCaptureLists {
            tables: tables.iter().map(|&table| table.to_owned()).collect(),
            ..ConnectorCaptureLists::default()
        }
    }

    #[test]
    fn include_and_exclude_lists_narrow_table_patterns() {
        let list = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        assert_eq!(
            restrict_pattern_to_schemas("*.outbox", &list(&["shop", "bank"])).unwrap(),
            ["shop.outbox", "bank.outbox"]
        );
        assert_eq!(
            restrict_pattern_to_schemas("public.outbox", &list(&["PUBLIC"])).unwrap(),
            ["public.outbox"]
        );
        assert_eq!(
            restrict_pattern_to_schemas("test.outbox", &list(&["shop"])).unwrap(),
            Vec::<String>::new()
        );
        assert_eq!(
            restrict_pattern_to_schemas("*.*", &list(&["shop_.*"])).unwrap(),
            ["shop_*.*"]
        );
        assert_eq!(
            restrict_pattern_to_schemas("*_a.*", &list(&["shop_.*"])),
            Err(InexpressiblePatternError)
        );
        let without_schemas = |table: &str, names: &[&str]| {
            let (schema, _) = table.split_once('.').unwrap();
            keep_pattern_unless_excluded(
                table,
                schema,
                &list(names),
                name_patterns::regex_to_prefix_patterns,
                name_patterns::name_part_intersection,
            )
        };
        assert_eq!(without_schemas("shop.outbox", &["Shop"]).unwrap(), Vec::<String>::new());
        assert_eq!(without_schemas("shop.outbox", &["test"]).unwrap(), ["shop.outbox"]);
        assert_eq!(without_schemas("*.outbox", &["test"]), Err(InexpressiblePatternError));
        assert_eq!(without_schemas("shop*.outbox", &["test"]).unwrap(), ["shop*.outbox"]);
        let without_tables = |table: &str, names: &[&str]| {
            keep_pattern_unless_excluded(
                table,
                table,
                &list(names),
                name_patterns::regex_to_table_patterns,
                name_patterns::table_pattern_intersection,
            )
        };
        assert_eq!(
            without_tables("public.*", &[r"public\.secret"]),
            Err(InexpressiblePatternError)
        );
        assert_eq!(
            without_tables("public.secret", &["public.secret"]).unwrap(),
            Vec::<String>::new()
        );
        assert_eq!(without_tables("public.a*", &["other.*"]).unwrap(), ["public.a*"]);
    }

    #[test]
    fn captured_table_patterns_not_covered_by_an_outbox_pattern_are_kept_as_non_outbox_tables() {
        let outboxes = ["public.outbox".to_owned()];
        let all = captured(&["public.outbox", "public.order_*", "public.customer"]);
        assert_eq!(all.non_outbox_tables(&outboxes), ["public.order_*", "public.customer"]);
        assert_eq!(captured(&["public.*"]).non_outbox_tables(&outboxes), ["public.*"]);
        assert_eq!(
            captured(&["public.outbox_*"]).non_outbox_tables(&["*.outbox*".to_owned()]),
            Vec::<String>::new()
        );
    }
}
