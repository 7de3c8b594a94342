//! Compiles the JSON of an Avro schema and of its references into a plan.
//!
//! The parser of `apache-avro` is not used. It refuses schemas that registries hold, such as those with an invalid
//! default, and it turns an invalid decimal into plain bytes. This code checks only the rules that affect the bytes.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde_json::Value;
use tailpost_json::MemberNameMatcher;

use super::defaults::precompute_field_default_bytes;
use super::plan::{
    AvroField, AvroPlan, AvroRecord, AvroScalar, AvroShape, AvroType, AvroTypeId, BinarySize, NameIndex, SubsecondUnit,
    compare_by_length_then_bytes,
};
use crate::input::MAX_DIGITS;
use crate::{SchemaDefinition, UnusableSchema};

/// A decimal is padded to the size of its `fixed`, however short its text is.
const MAX_FIXED_DECIMAL_BYTES: usize = 1024;
const CONNECT_DECIMAL_NAME: &str = "org.apache.kafka.connect.data.Decimal";

/// Returns the plan and its top-level type.
pub(super) fn compile_plan(schema: &SchemaDefinition) -> Result<(AvroPlan, AvroTypeId), UnusableSchema> {
    let mut compiler = PlanCompiler::default();
    let root = compiler.compile_with_references(schema).map_err(invalid_avro_error)?;
    if let Some((name, _)) = compiler
        .named_types
        .iter()
        .find(|(_, named)| named.definition.is_none())
    {
        return Err(invalid_avro_error(format!(
            "neither the schema nor its references define the type `{name}`"
        )));
    }
    precompute_field_default_bytes(&mut compiler.plan);
    Ok((compiler.plan, root))
}

/// The broken rule, with its place in the schema.
type SchemaFault = String;

fn invalid_avro_error(fault: SchemaFault) -> UnusableSchema {
    UnusableSchema(format!("is not valid Avro: {fault}"))
}

#[derive(Default)]
struct PlanCompiler<'a> {
    plan: AvroPlan,
    named_types: BTreeMap<String, NamedAvroType>,
    compiled_references: HashSet<&'a str>,
}

struct NamedAvroType {
    id: AvroTypeId,
    /// `None` while the name has only been used.
    definition: Option<Value>,
}

impl<'a> PlanCompiler<'a> {
    fn compile_with_references(&mut self, schema: &'a SchemaDefinition) -> Result<AvroTypeId, SchemaFault> {
        for reference in &schema.references {
            if self.compiled_references.insert(&reference.schema.text) {
                self.compile_with_references(&reference.schema)
                    .map_err(|fault| format!("reference `{}`: {fault}", reference.name))?;
            }
        }
        // serde_json limits the nesting, and with it the recursion below.
        let json = serde_json::from_str(schema.text.trim_start_matches('\u{feff}'));
        self.compile_type(&json.map_err(|error| format!("the text is not JSON ({error})"))?, "")
    }

    fn compile_type(&mut self, schema: &Value, namespace: &str) -> Result<AvroTypeId, SchemaFault> {
        let word = match (schema, &schema["type"]) {
            (Value::Array(branches), _) => return self.compile_union(branches, namespace),
            (Value::String(word), _) | (_, Value::String(word)) => word.as_str(),
            (_, inner @ (Value::Object(_) | Value::Array(_))) if schema["logicalType"].is_null() => {
                return self.compile_type(inner, namespace);
            }
            _ => return Err("a type must be a name, a union, or an object with a name in `type`".to_owned()),
        };
        let shape = match (word, schema.is_object()) {
            ("record" | "error" | "enum" | "fixed", true) => return self.define_named_type(word, schema, namespace),
            ("array", true) => {
                AvroShape::Array(self.compile_type(required_attribute(schema, "items", Some)?, namespace)?)
            }
            ("map", true) => AvroShape::Map(self.compile_type(required_attribute(schema, "values", Some)?, namespace)?),
            _ => match primitive_type(word) {
                Some(primitive) => AvroShape::Scalar(refine_with_logical_type(primitive, schema)?),
                None => {
                    let id = self.resolve_type_name(word, namespace);
                    return self.refuse_misplaced_decimal(schema, id);
                }
            },
        };
        Ok(add_type(&mut self.plan, word, shape))
    }

    fn compile_union(&mut self, schemas: &[Value], namespace: &str) -> Result<AvroTypeId, SchemaFault> {
        let branches = schemas.iter().map(|schema| self.compile_type(schema, namespace));
        let branches = branches.collect::<Result<Vec<_>, _>>()?;
        if branches
            .iter()
            .any(|&id| matches!(self.plan[id].shape, AvroShape::Union(_)))
        {
            return Err("a union is a branch of another union".to_owned());
        }
        positions_by_unique_name("union branch", branches.iter().map(|&id| self.plan[id].name.as_str()))?;
        Ok(add_type(&mut self.plan, "union", AvroShape::Union(branches)))
    }

    /// Like Avro's Java library, this falls back to a known type without a namespace.
    fn resolve_type_name(&mut self, name: &str, namespace: &str) -> AvroTypeId {
        let full_name = qualify_name(name, namespace);
        match self.named_types.get(&full_name).or_else(|| self.named_types.get(name)) {
            Some(named) => named.id,
            None => self.find_or_declare_named_type(&full_name).id,
        }
    }

    /// A name gets its id at its first use. The definition replaces the shape later.
    fn find_or_declare_named_type(&mut self, full_name: &str) -> &mut NamedAvroType {
        self.named_types
            .entry(full_name.to_owned())
            .or_insert_with(|| NamedAvroType {
                id: add_type(&mut self.plan, full_name, AvroShape::Scalar(AvroScalar::Null)),
                definition: None,
            })
    }

    fn define_named_type(&mut self, kind: &str, schema: &Value, namespace: &str) -> Result<AvroTypeId, SchemaFault> {
        let namespace = schema["namespace"].as_str().unwrap_or(namespace);
        let full_name = qualify_name(required_attribute(schema, "name", Value::as_str)?, namespace);
        let named = self.find_or_declare_named_type(&full_name);
        let id = named.id;
        match &named.definition {
            // Schema generators copy a shared type into each file that uses it.
            Some(earlier) if is_same_definition(earlier, schema) => return Ok(id),
            Some(_) => return Err(format!("the type `{full_name}` has two different definitions")),
            None => named.definition = Some(schema.clone()),
        }
        let shape = match kind {
            "enum" => compile_enum(schema).map(AvroShape::Scalar),
            "fixed" => compile_fixed(schema).map(AvroShape::Scalar),
            _ => self.compile_record(schema, &full_name).map(AvroShape::Record),
        };
        self.plan.types[id.0].shape = shape.map_err(|fault| format!("{kind} `{full_name}`: {fault}"))?;
        Ok(id)
    }

    fn compile_record(&mut self, schema: &Value, full_name: &str) -> Result<AvroRecord, SchemaFault> {
        let namespace = full_name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let declarations = required_attribute(schema, "fields", Value::as_array)?;
        let fields = declarations.iter().map(|field| self.compile_field(field, namespace));
        let mut fields = fields.collect::<Result<Vec<_>, _>>()?;
        let first_in_jsonb = chain_fields_in_jsonb_key_order(&mut fields);
        // A field's own name overrides the alias of another field.
        let mut positions = unambiguous_aliases(declarations);
        positions.extend(positions_by_unique_name(
            "field",
            fields.iter().map(|field| field.name.as_str()),
        )?);
        Ok(AvroRecord {
            member_names: NameIndex::new(positions),
            fields,
            first_in_jsonb,
            may_be_inferred: schema["connect.name"].is_string() || full_name.split('.').next() == Some("payload"),
        })
    }

    /// Avro ignores `logicalType` on a field or beside a type's name, so the amount `"1250"` would be read as Base64.
    fn refuse_misplaced_decimal(&self, annotated: &Value, id: AvroTypeId) -> Result<AvroTypeId, SchemaFault> {
        let is_binary = |id: &AvroTypeId| matches!(self.plan[*id].shape, AvroShape::Scalar(AvroScalar::Binary(_)));
        let takes_base64 = match &self.plan[id].shape {
            AvroShape::Union(branches) => branches.iter().any(is_binary),
            _ => is_binary(&id),
        };
        if takes_base64 && matches!(annotated["logicalType"].as_str(), Some("decimal" | "big-decimal")) {
            return Err("a decimal's `logicalType` must be inside the definition of the type".to_owned());
        }
        Ok(id)
    }

    fn compile_field(&mut self, field: &Value, namespace: &str) -> Result<AvroField, SchemaFault> {
        let name = required_attribute(field, "name", Value::as_str)?;
        let type_id = required_attribute(field, "type", Some).and_then(|schema| self.compile_type(schema, namespace));
        let type_id = type_id.and_then(|id| self.refuse_misplaced_decimal(field, id));
        Ok(AvroField {
            name: name.to_owned(),
            member: MemberNameMatcher::new(name),
            next_in_jsonb: 0,
            type_id: type_id.map_err(|fault| format!("field `{name}`: {fault}"))?,
            declared_default: field.get("default").cloned(),
            bytes_if_missing: None,
        })
    }
}

/// Sets `next_in_jsonb` of each field, and returns the position of the first.
fn chain_fields_in_jsonb_key_order(fields: &mut [AvroField]) -> usize {
    let mut positions: Vec<_> = (0..fields.len()).collect();
    positions.sort_by(|&left, &right| compare_by_length_then_bytes(&fields[left].name, &fields[right].name));
    for pair in positions.windows(2) {
        fields[pair[0]].next_in_jsonb = pair[1];
    }
    positions.first().copied().unwrap_or(0)
}

fn add_type(plan: &mut AvroPlan, name: &str, shape: AvroShape) -> AvroTypeId {
    plan.types.push(AvroType {
        name: name.to_owned(),
        shape,
    });
    AvroTypeId(plan.types.len() - 1)
}

fn required_attribute<'a, T>(
    schema: &'a Value,
    name: &str,
    read: impl Fn(&'a Value) -> Option<T>,
) -> Result<T, SchemaFault> {
    let value = schema.get(name).ok_or_else(|| format!("`{name}` is missing"))?;
    read(value).ok_or_else(|| format!("`{name}` has the wrong type or is out of range"))
}

fn as_unsigned<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

fn qualify_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn is_same_definition(left: &Value, right: &Value) -> bool {
    let attributes = ["type", "fields", "symbols", "size", "logicalType", "precision", "scale"];
    attributes.into_iter().all(|name| left[name] == right[name])
}

fn positions_by_unique_name<'a>(
    noun: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<HashMap<&'a str, usize>, SchemaFault> {
    let mut positions = HashMap::new();
    for (position, name) in names.into_iter().enumerate() {
        if positions.insert(name, position).is_some() {
            return Err(format!("the {noun} `{name}` occurs twice"));
        }
    }
    Ok(positions)
}

/// The position of the field for each alias that only one field has.
fn unambiguous_aliases(fields: &[Value]) -> HashMap<&str, usize> {
    let (mut positions, mut shared) = (HashMap::new(), HashSet::new());
    for (position, field) in fields.iter().enumerate() {
        for alias in field["aliases"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            if *positions.entry(alias).or_insert(position) != position {
                shared.insert(alias);
            }
        }
    }
    positions.retain(|alias, _| !shared.contains(alias));
    positions
}

fn primitive_type(word: &str) -> Option<AvroScalar> {
    Some(match word {
        "null" => AvroScalar::Null,
        "boolean" => AvroScalar::Boolean,
        "int" => AvroScalar::Int,
        "long" => AvroScalar::Long,
        "float" => AvroScalar::Float,
        "double" => AvroScalar::Double,
        "string" => AvroScalar::String,
        "bytes" => AvroScalar::Binary(BinarySize::Variable),
        _ => return None,
    })
}

fn compile_enum(schema: &Value) -> Result<AvroScalar, SchemaFault> {
    let symbols: Vec<_> = required_attribute(schema, "symbols", |list| {
        list.as_array()?.iter().map(Value::as_str).collect()
    })?;
    Ok(AvroScalar::Enum(NameIndex::new(positions_by_unique_name(
        "symbol", symbols,
    )?)))
}

fn compile_fixed(schema: &Value) -> Result<AvroScalar, SchemaFault> {
    let size = BinarySize::Fixed(required_attribute(schema, "size", as_unsigned)?);
    refine_with_logical_type(AvroScalar::Binary(size), schema)
}

/// The specification says to ignore a logical type that is unknown, or that annotates the wrong type.
fn refine_with_logical_type(underlying: AvroScalar, schema: &Value) -> Result<AvroScalar, SchemaFault> {
    use AvroScalar::{Binary, Int, Long};
    use SubsecondUnit::{Micros, Millis, Nanos};
    Ok(match (schema["logicalType"].as_str().unwrap_or_default(), underlying) {
        ("decimal", Binary(size)) => compile_decimal(schema, size)?,
        ("", Binary(size @ BinarySize::Variable)) if schema["connect.name"] == CONNECT_DECIMAL_NAME => {
            compile_connect_decimal(&schema["connect.parameters"], size)?
        }
        ("big-decimal", Binary(BinarySize::Variable)) => AvroScalar::BigDecimal,
        ("uuid", AvroScalar::String) => AvroScalar::UuidString,
        ("uuid", Binary(BinarySize::UUID)) => AvroScalar::UuidFixed,
        ("duration", Binary(BinarySize::DURATION)) => AvroScalar::Duration,
        ("date", Int) => AvroScalar::Date,
        ("time-millis", Int) => AvroScalar::TimeOfDay(Millis),
        ("time-micros", Long) => AvroScalar::TimeOfDay(Micros),
        ("timestamp-millis", Long) => AvroScalar::Timestamp(Millis),
        ("timestamp-micros", Long) => AvroScalar::Timestamp(Micros),
        ("timestamp-nanos", Long) => AvroScalar::Timestamp(Nanos),
        ("local-timestamp-millis", Long) => AvroScalar::LocalTimestamp(Millis),
        ("local-timestamp-micros", Long) => AvroScalar::LocalTimestamp(Micros),
        ("local-timestamp-nanos", Long) => AvroScalar::LocalTimestamp(Nanos),
        (_, underlying) => underlying,
    })
}

/// An invalid decimal must not count as plain bytes: the amount `"1250"` would be read as Base64.
fn compile_decimal(schema: &Value, size: BinarySize) -> Result<AvroScalar, SchemaFault> {
    let precision = required_attribute(schema, "precision", as_unsigned)?;
    let scale = if schema["scale"].is_null() {
        0
    } else {
        required_attribute(schema, "scale", as_unsigned)?
    };
    if precision == 0 || scale > precision {
        return Err("a decimal's `precision` must be at least 1, and at least its `scale`".to_owned());
    }
    if matches!(size, BinarySize::Fixed(bytes) if bytes > MAX_FIXED_DECIMAL_BYTES) {
        return Err(format!("a decimal's `size` must be at most {MAX_FIXED_DECIMAL_BYTES}"));
    }
    Ok(AvroScalar::Decimal { precision, scale, size })
}

/// Kafka Connect's decimal has the same bytes as Avro's. Its parameters are strings, and its precision is optional.
fn compile_connect_decimal(parameters: &Value, size: BinarySize) -> Result<AvroScalar, SchemaFault> {
    let read_number = |name| required_attribute(parameters, name, |value| value.as_str()?.parse::<u32>().ok());
    Ok(AvroScalar::Decimal {
        precision: read_number("connect.decimal.precision").unwrap_or(MAX_DIGITS as u32),
        scale: read_number("scale")?,
        size,
    })
}
