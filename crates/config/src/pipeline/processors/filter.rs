//! The settings of a `filter` processor.
//!
//! A filter in a DeltaForge file has other keys. There, `tables` lists the tables to keep, outbox events are filtered
//! too, and the conditions are a list.

use regex::Regex;
use tailpost_core::event::Operation;

use super::{check_processor_id_unique, define_processor_id_key};
use crate::document::NodeValue;
use crate::error::FileProblem;
use crate::error::text::describe_value;
use crate::key::{
    ConfigValueParser, Section, ValueDescription, boolean, describe_scalar_type, free_form_mapping_with_reader, keys,
    keyword_enum, list, mapping, name_pattern_list, non_empty_text, unexpanded_text,
};
use crate::pipeline::template::warn_of_unknown_source_field;
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::pattern::OutboxPattern;
use crate::syntax::route;
use crate::syntax::template::path_from_column;

/// A processor that decides which changes continue through the pipeline. A change is kept unless a setting here
/// excludes it.
#[derive(Debug, Clone)]
pub struct FilterConfig {
    /// The processor's name in metrics. The default is `filter`.
    pub id: String,
    /// The tables that the filter applies to; empty means all tables. Changes of other tables pass unfiltered.
    pub tables: Vec<OutboxPattern>,
    /// Whether the filter applies to outbox events as well as to changes of captured tables.
    pub outboxes: bool,
    pub kept_tables: KeptTables,
    /// The operations to keep, such as inserts. `None` keeps all.
    pub operations: Option<Vec<Operation>>,
    pub conditions: Vec<FilterCondition>,
    pub demand: MatchMode,
    pub is_optional: bool,
}

impl FilterConfig {
    /// The fields whose absence may be a mistake in the file.
    pub fn expected_fields(&self) -> impl Iterator<Item = &[String]> {
        let conditions = self
            .conditions
            .iter()
            .filter(|condition| !self.is_optional && !matches!(condition.test, FieldTest::Exists(false)));
        conditions.filter_map(|condition| path_from_column(&condition.field))
    }

    /// A text that changes with each setting that decides which changes are dropped.
    pub fn describe_choice(&self) -> String {
        let patterns = [&self.tables, &self.kept_tables.include, &self.kept_tables.exclude];
        let patterns = patterns.map(|patterns| Vec::from_iter(patterns.iter().map(OutboxPattern::as_str)));
        let tests = (self.outboxes, &self.operations, &self.conditions, self.demand);
        format!("{patterns:?} {tests:?}")
    }
}

/// Whether a change must meet all of a filter's conditions, or only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MatchMode {
    #[default]
    All,
    /// At least one condition must hold, unless the filter has no conditions.
    Any,
}

#[derive(Debug, Clone)]
pub struct FilterCondition {
    /// The path of the field to test, as in a sink's template. Never empty.
    pub field: Vec<String>,
    pub test: FieldTest,
}

/// The test that a filter condition applies to a field.
#[derive(Debug, Clone)]
pub enum FieldTest {
    OneOf(Vec<FilterLiteral>),
    NoneOf {
        of: Vec<FilterLiteral>,
        /// Whether a missing or null field passes the test.
        or_missing: bool,
    },
    /// Tests whether the field has a non-null value.
    Exists(bool),
    Matches(Regex),
    Compares(Comparison, FilterLiteral),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A constant from the pipeline file that a filter compares a field with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterLiteral {
    /// A string that is compared with the field's text.
    Text(String),
    /// An integer that is compared numerically, so `100` equals `100.00`.
    Integer(i128),
    Boolean(bool),
}

keys! {
    struct FilterKeys {
        id: String = define_processor_id_key("filter"),
        /// The tables to filter; others pass.
        tables: Vec<OutboxPattern> = name_pattern_list(OutboxPattern::parse).or_empty().with_documented_default("all").only_in_tailpost_files(),
        /// The operations to keep: `insert`, `update`, `delete` or `truncate`.
        ops: Option<Vec<Operation>> = change_operations_parser().optional().with_documented_default("all").only_in_tailpost_files(),
        /// The [tests](../operate/filters.md#filters) that a change must pass.
        conditions: Vec<Vec<FilterCondition>> = conditions_parser().or_empty().named("where").only_in_tailpost_files(),
        /// Also filters outbox events. `tables` may then name message prefixes.
        outboxes: bool = boolean().with_default(false).only_in_tailpost_files(),
        /// Tests events although they [seem to spell a field differently](../operate/filters.md#filters), or their table
        /// lacks it.
        optional: bool = boolean().with_default(false),
        /// The tables whose changes a filter keeps.
        kept_tables: KeptTables =
            mapping(KeptTableKeys::section().map_to_settings()).or_empty().named("tables").only_in_deltaforge_files(),
        /// The operations that a filter keeps.
        deltaforge_ops: Option<Vec<Operation>> =
            deltaforge_operations_parser().or_empty().named("ops").with_documented_default("all").only_in_deltaforge_files(),
        /// The tests that a change must pass, like `where`.
        fields: Vec<FilterCondition> =
            list("list of tests", mapping(PredicateKeys::section().and_then(build_deltaforge_condition))).or_empty().only_in_deltaforge_files(),
        /// Whether a change must pass all tests in `fields`, or at least one.
        demand: MatchMode =
            keyword_enum([("all", MatchMode::All), ("any", MatchMode::Any)]).with_default("all").named("match").only_in_deltaforge_files(),
    }
}

keys! {
    struct TestKeys {
        /// Passes if the field equals the value.
        eq: Option<FieldTest> = literal_parser().map(|value| FieldTest::OneOf(vec![value])).optional(),
        /// Passes if the field differs from the value, or is missing or null.
        ne: Option<FieldTest> = literal_parser().map(|value| not_in_or_missing_condition(vec![value])).optional(),
        /// Passes if the field equals one of the values.
        one_of: Option<FieldTest> = literal_list_parser().map(FieldTest::OneOf).optional().named("in"),
        /// Passes if the field equals none of the values, or is missing or null.
        not_in: Option<FieldTest> = literal_list_parser().map(not_in_or_missing_condition).optional(),
        /// Passes if the field is greater than the value.
        gt: Option<FieldTest> = comparison_condition_parser(Comparison::Greater).optional(),
        /// Passes if the field is greater than or equal to the value.
        gte: Option<FieldTest> = comparison_condition_parser(Comparison::GreaterOrEqual).optional(),
        /// Passes if the field is less than the value.
        lt: Option<FieldTest> = comparison_condition_parser(Comparison::Less).optional(),
        /// Passes if the field is less than or equal to the value.
        lte: Option<FieldTest> = comparison_condition_parser(Comparison::LessOrEqual).optional(),
        /// With `true`, passes if the field has a value. With `false`, passes if the field is missing or null.
        exists: Option<FieldTest> = boolean().map(FieldTest::Exists).optional(),
        /// Passes if the regular expression matches the field's whole text.
        regex: Option<FieldTest> = regex_condition_parser(route::compile_anchored).optional(),
    }
}

keys! {
    /// The `include` and `exclude` table lists of a filter in DeltaForge's format.
    #[derive(Debug, Clone, Default)]
    pub struct KeptTables from KeptTableKeys {
        /// The tables to keep.
        include: Vec<OutboxPattern> = name_pattern_list(OutboxPattern::parse).or_empty().with_documented_default("all").only_in_deltaforge_files(),
        /// The tables to drop.
        exclude: Vec<OutboxPattern> = name_pattern_list(OutboxPattern::parse).or_empty().only_in_deltaforge_files(),
    }
}

keys! {
    struct PredicateKeys {
        /// The field of the new row to test.
        path: Vec<String> = after_image_path_parser().required().only_in_deltaforge_files(),
        /// The test. `contains` and `changed` are refused.
        op: FilterPredicate = keyword_enum(PREDICATES).with_missing_key_hint("`eq` or another test").required().only_in_deltaforge_files(),
        // Its type depends on `op`, so `build_deltaforge_condition` reads it.
        /// The value that the field is compared with.
        value: () = ConfigValueParser::new(ValueDescription::Either(vec![literal_parser().accepted_values(), literal_list_parser().accepted_values()]), |_, _| Ok(()))
            .or_empty()
            .only_in_deltaforge_files(),
    }
}

pub(crate) fn filter_section() -> Section<FilterConfig> {
    FilterKeys::section().and_then(build_filter)
}

fn build_filter(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    mut keys: FilterKeys,
) -> ReadResult<FilterConfig> {
    check_processor_id_unique(reader, &mut keys.id);
    let is_deltaforge = reader.is_deltaforge_file();
    if !is_deltaforge && !keys.ops.is_set() && keys.conditions.value.as_ref().is_ok_and(Vec::is_empty) {
        let message = "the filter has no condition and would keep every event: expected `ops`, `where` or both";
        return Err(reader.refuse_value(whole, message));
    }
    // The keys of the other format have their defaults here.
    Ok(FilterConfig {
        id: keys.id.value?,
        tables: keys.tables.value?,
        outboxes: keys.outboxes.value? || is_deltaforge,
        kept_tables: keys.kept_tables.value?,
        operations: keys.ops.value?.or(keys.deltaforge_ops.value?),
        conditions: [keys.conditions.value?.concat(), keys.fields.value?].concat(),
        demand: keys.demand.value?,
        is_optional: keys.optional.value?,
    })
}

fn change_operations_parser() -> ConfigValueParser<Vec<Operation>> {
    let operation = keyword_enum([
        ("insert", Operation::Insert),
        ("update", Operation::Update),
        ("delete", Operation::Delete),
        ("truncate", Operation::Truncate),
    ]);
    list("list of operations", operation).reject_empty_list("one or more of insert, update, delete, truncate")
}

/// The `where` mapping, which lists the tests that each field must pass. Gives one list for each field.
fn conditions_parser() -> ConfigValueParser<Vec<Vec<FilterCondition>>> {
    free_form_mapping_with_reader(
        "`{field: {test: value}}`",
        field_conditions_parser(),
        |reader, field, name, tests| {
            let (path, tests) = (parse_dotted_field_path(reader, field, name), tests.read(reader, field));
            let path = path?;
            let condition = move |test| FilterCondition {
                field: path.clone(),
                test,
            };
            Ok(tests?.into_iter().map(condition).collect())
        },
    )
}

/// Parses a dotted field name, such as `before.customer.id`, into a path.
fn parse_dotted_field_path(
    reader: &mut ConfigReader<'_>,
    field: &ConfigField<'_>,
    name: &str,
) -> ReadResult<Vec<String>> {
    let path: Vec<String> = name.split('.').map(str::to_owned).collect();
    if path.iter().any(|name| name.is_empty() || name.trim() != name) {
        Err(reader.refuse_key(
            field,
            "invalid field name: expected a name such as `status` or `before.customer.id`",
        ))
    } else {
        warn_of_unknown_source_field(reader, field, &path);
        Ok(path)
    }
}

fn field_conditions_parser() -> ConfigValueParser<Vec<FieldTest>> {
    const TESTS: &str = "a test such as {eq: placed} (one of eq, ne, in, not_in, exists, regex, gt, gte, lt, lte)";
    mapping(TestKeys::section()).wrap_read_function(|reader, field, tests| {
        let keys = match &field.node.value {
            NodeValue::Mapping(pairs) if pairs.is_empty() => {
                Err(reader.report_unexpected_value(field, TESTS, "an empty mapping".to_owned()))
            }
            NodeValue::Mapping(_) => tests.read(reader, field),
            value => Err(reader.report_unexpected_value(field, TESTS, describe_value(value))),
        }?;
        let TestKeys {
            lt,
            lte,
            gt,
            gte,
            eq,
            ne,
            one_of,
            not_in,
            exists,
            regex,
        } = keys;
        let tests = [lt, lte, gt, gte, eq, ne, one_of, not_in, exists, regex];
        tests.into_iter().filter_map(|test| test.value.transpose()).collect()
    })
}

fn not_in_or_missing_condition(of: Vec<FilterLiteral>) -> FieldTest {
    FieldTest::NoneOf { of, or_missing: true }
}

fn comparison_condition_parser(order: Comparison) -> ConfigValueParser<FieldTest> {
    literal_parser().map(move |value| FieldTest::Compares(order, value))
}

fn regex_condition_parser(
    compile: fn(&str) -> Result<regex::Regex, route::RewriteError>,
) -> ConfigValueParser<FieldTest> {
    unexpanded_text().and_then(move |reader, field, source| {
        compile(&source)
            .map(FieldTest::Matches)
            .map_err(|err| reader.refuse_value(field, err.to_string()))
    })
}

fn literal_list_parser() -> ConfigValueParser<Vec<FilterLiteral>> {
    list("list of values", literal_parser()).reject_empty_list("at least one value")
}

fn literal_parser() -> ConfigValueParser<FilterLiteral> {
    ConfigValueParser::new(describe_scalar_type(), read_literal)
}

fn read_literal(reader: &mut ConfigReader<'_>, field: &ConfigField<'_>) -> ReadResult<FilterLiteral> {
    let remedy = match &field.node.value {
        NodeValue::Text(_) => return Ok(FilterLiteral::Text(reader.read_text(field)?.value)),
        NodeValue::Integer(number) => return Ok(FilterLiteral::Integer(*number)),
        NodeValue::Bool(flag) => return Ok(FilterLiteral::Boolean(*flag)),
        NodeValue::Null => Some("write `exists: false` for fields that are null".to_owned()),
        NodeValue::Float(_) => Some("quote it, with exactly the same digits as in the field".to_owned()),
        NodeValue::List(_) | NodeValue::Mapping(_) | NodeValue::Tagged => None,
    };
    let (expected, found) = (
        "text, a whole number, true or false".to_owned(),
        describe_value(&field.node.value),
    );
    Err(reader.report_at_value(
        field,
        FileProblem::Unexpected {
            expected,
            found,
            remedy,
        },
    ))
}

/// The `ops` of a DeltaForge filter. An empty list gives `None`, which means all operations. `read` matches nothing,
/// because a backfilled row counts as an insert.
fn deltaforge_operations_parser() -> ConfigValueParser<Option<Vec<Operation>>> {
    let operation = keyword_enum([
        ("create", Some(Operation::Insert)),
        ("update", Some(Operation::Update)),
        ("delete", Some(Operation::Delete)),
        ("truncate", Some(Operation::Truncate)),
        ("read", None),
    ]);
    list("list of operations", operation)
        .map(|operations| (!operations.is_empty()).then(|| operations.into_iter().flatten().collect()))
}

#[derive(Clone, Copy)]
enum FilterPredicate {
    Equal,
    NotEqual,
    Exists(bool),
    In,
    NotIn,
    Matches,
    Compares(Comparison),
    NotHere(&'static str),
}

const PREDICATES: [(&str, FilterPredicate); 13] = [
    ("eq", FilterPredicate::Equal),
    ("ne", FilterPredicate::NotEqual),
    ("exists", FilterPredicate::Exists(true)),
    ("not_exists", FilterPredicate::Exists(false)),
    ("in", FilterPredicate::In),
    ("not_in", FilterPredicate::NotIn),
    ("regex", FilterPredicate::Matches),
    ("gt", FilterPredicate::Compares(Comparison::Greater)),
    ("gte", FilterPredicate::Compares(Comparison::GreaterOrEqual)),
    ("lt", FilterPredicate::Compares(Comparison::Less)),
    ("lte", FilterPredicate::Compares(Comparison::LessOrEqual)),
    ("contains", FilterPredicate::NotHere("contains")),
    ("changed", FilterPredicate::NotHere("changed")),
];

fn after_image_path_parser() -> ConfigValueParser<Vec<String>> {
    non_empty_text()
        .with_missing_key_hint("a field of the new row")
        .and_then(|reader, field, name| parse_dotted_field_path(reader, field, &format!("after.{name}")))
}

/// Builds one DeltaForge filter condition from `{path, op, value}`.
fn build_deltaforge_condition(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: PredicateKeys,
) -> ReadResult<FilterCondition> {
    keys.value.value?;
    let mut read = |test: ConfigValueParser<FieldTest>| match whole.child("value") {
        Some(value) => test.read(reader, &value),
        None => Err(reader.report_missing_key(whole, "value", "the value to compare the field with")),
    };
    let test = match keys.op.value? {
        // DeltaForge ignores `value` for the existence tests.
        FilterPredicate::Exists(wanted) => FieldTest::Exists(wanted),
        FilterPredicate::Equal => read(literal_parser().map(|value| FieldTest::OneOf(vec![value])))?,
        FilterPredicate::NotEqual => read(literal_parser().map(|value| FieldTest::NoneOf {
            of: vec![value],
            or_missing: false,
        }))?,
        FilterPredicate::In => read(literal_list_parser().map(FieldTest::OneOf))?,
        FilterPredicate::NotIn => read(literal_list_parser().map(not_in_or_missing_condition))?,
        FilterPredicate::Compares(order) => read(comparison_condition_parser(order))?,
        // In DeltaForge, the regular expression may match anywhere in the text.
        FilterPredicate::Matches => read(regex_condition_parser(route::compile_unanchored))?,
        FilterPredicate::NotHere(word) => {
            let what = format!("the test `{word}`");
            return Err(reader.report_at_value(
                keys.op.location().unwrap_or(whole),
                FileProblem::NotSupported { what, remedy: None },
            ));
        }
    };
    let field = keys.path.value?;
    Ok(FilterCondition { field, test })
}
