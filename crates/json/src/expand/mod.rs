//! Rewrites JSON as Debezium's event router does when it expands a payload. The router converts the JSON to Kafka
//! Connect's data model and back.
//!
//! Connect's data has a fixed shape. All items of an array have the same type, and all objects in an array have the
//! same members. A member without a type (null or an empty array) is dropped or kept as configured. JSON that fits no
//! shape is not expanded.
//!
//! This module differs from Connect where Connect would lose data. Objects nested in an array's objects also get a
//! common shape. An integer beyond 64 bits keeps its digits. A top-level array is only made compact.

mod schema;

use std::collections::HashMap;
use std::rc::Rc;

pub use schema::infer_connect_schema;
use tailpost_config::pipeline::OmittedMembers;

use super::compact::compact;
use super::double::format_java_double;
use super::reescape_like_kafka_connect;
use super::scan::JsonScanner;

/// JSON that is nested deeper than this is not expanded, because each level uses stack. (Jackson's limit is 1000.)
const MAX_DEPTH: usize = 200;
/// An object with at most this many members is searched linearly, without a hash map.
const FEW: usize = 16;

/// Expands a JSON payload as Debezium does. Returns `None` if the text does not begin with `{` or `[`, or cannot be
/// expanded.
pub fn expand_like_debezium(text: &str, left_out: OmittedMembers) -> Option<Vec<u8>> {
    if text.starts_with('[') {
        return compact(text, left_out);
    }
    if !text.starts_with('{') {
        return None;
    }
    let mut scanner = JsonScanner::new(text);
    let node = JsonNode::read(&mut scanner, 1)?;
    scanner.skip_space();
    if !scanner.is_at_end() {
        return None;
    }
    let InferredShape::Shape(shape) = JsonShape::infer(&node, left_out)? else {
        return None;
    };
    let mut out = Vec::with_capacity(text.len());
    node.write(&mut out, Some(&shape));
    Some(out)
}

/// Writes a JSON number. An integer keeps its digits, and any other number is written as Java prints a double.
pub fn write_number(out: &mut Vec<u8>, text: &str) {
    match text {
        "-0" => out.push(b'0'),
        _ if is_integer(text) => out.extend_from_slice(text.as_bytes()),
        _ => match text.parse::<f64>() {
            Ok(number) if number.is_finite() => out.extend_from_slice(format_java_double(number).as_bytes()),
            _ if text.starts_with('-') => out.extend_from_slice(br#""-Infinity""#),
            _ => out.extend_from_slice(br#""Infinity""#),
        },
    }
}

fn is_integer(number: &str) -> bool {
    !number.contains(['.', 'e', 'E'])
}

/// The members of an object, in the order in which their names first appeared.
#[derive(Debug)]
struct ObjectMembers<T> {
    list: Vec<(Rc<[u8]>, T)>,
    /// Each name's index in `list`. The map is empty while the object has at most `FEW` members.
    places: HashMap<Rc<[u8]>, usize>,
}

impl<T> Default for ObjectMembers<T> {
    fn default() -> Self {
        Self {
            list: Vec::new(),
            places: HashMap::new(),
        }
    }
}

impl<T> ObjectMembers<T> {
    fn index_of_member(&self, name: &[u8]) -> Option<usize> {
        match self.list.len() {
            0..=FEW => self.list.iter().position(|(known, _)| **known == *name),
            _ => self.places.get(name).copied(),
        }
    }

    fn get(&self, name: &[u8]) -> Option<&T> {
        self.index_of_member(name)
            .and_then(|place| self.list.get(place))
            .map(|(_, value)| value)
    }

    /// Appends a member. Its name must not be in the list yet.
    fn push(&mut self, name: Rc<[u8]>, value: T) {
        self.list.push((name, value));
        if self.list.len() > FEW {
            let known = self.places.len();
            let new = self.list.iter().enumerate().skip(known);
            self.places
                .extend(new.map(|(place, (name, _))| (Rc::clone(name), place)));
        }
    }
}

/// A parsed JSON value whose scalars keep their original text.
#[derive(Debug)]
enum JsonNode<'a> {
    Null,
    Scalar(ScalarType, &'a str),
    Array(Vec<JsonNode<'a>>),
    /// A JSON object. The names of its members are already quoted and escaped for the output.
    Object(ObjectMembers<JsonNode<'a>>),
}

/// The type of a scalar value. All scalars in one array must have the same type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScalarType {
    Boolean,
    Text,
    Int32,
    Int64,
    /// A floating-point number, or an integer beyond 64 bits.
    Double,
}

impl<'a> JsonNode<'a> {
    /// Parses the value at the scanner's offset. Returns `None` if it is not valid JSON or is nested too deeply.
    fn read(scanner: &mut JsonScanner<'a>, depth: usize) -> Option<Self> {
        if matches!(scanner.peek()?, b'{' | b'[') && depth > MAX_DEPTH {
            return None;
        }
        match scanner.peek()? {
            b'{' => Self::read_object(scanner, depth).map(Self::Object),
            b'[' => Self::read_array(scanner, depth).map(Self::Array),
            first => {
                let text = scanner.scan_value()?;
                Some(match first {
                    b'n' => Self::Null,
                    b't' | b'f' => Self::Scalar(ScalarType::Boolean, text),
                    b'"' => Self::Scalar(ScalarType::Text, text),
                    _ => Self::Scalar(ScalarType::from_number_text(text), text),
                })
            }
        }
    }

    fn read_object(scanner: &mut JsonScanner<'a>, depth: usize) -> Option<ObjectMembers<Self>> {
        let mut members = ObjectMembers::default();
        scanner.consume_if_next(b'{');
        scanner.skip_space();
        let mut ends = scanner.consume_if_next(b'}');
        while !ends {
            let mut name = Vec::new();
            reescape_like_kafka_connect(&mut name, scanner.scan_member_name()?.quoted);
            let value = Self::read(scanner, depth + 1)?;
            match members.index_of_member(&name) {
                Some(place) => members.list[place].1 = value,
                None => members.push(Rc::from(name), value),
            }
            ends = consume_comma_or_end(scanner, b'}')?;
        }
        Some(members)
    }

    fn read_array(scanner: &mut JsonScanner<'a>, depth: usize) -> Option<Vec<Self>> {
        let mut items = Vec::new();
        scanner.consume_if_next(b'[');
        scanner.skip_space();
        let mut ends = scanner.consume_if_next(b']');
        while !ends {
            items.push(Self::read(scanner, depth + 1)?);
            ends = consume_comma_or_end(scanner, b']')?;
        }
        Some(items)
    }

    /// Writes the value in the given shape. `shape` is `None` inside an array whose item type is unknown.
    fn write(&self, out: &mut Vec<u8>, shape: Option<&JsonShape>) {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Scalar(ScalarType::Boolean, text) => out.extend_from_slice(text.as_bytes()),
            Self::Scalar(ScalarType::Text, quoted) => reescape_like_kafka_connect(out, quoted),
            Self::Scalar(ScalarType::Int32 | ScalarType::Int64 | ScalarType::Double, text) => write_number(out, text),
            Self::Array(items) => {
                let inside = match shape {
                    Some(JsonShape::Array(inside)) => inside.as_deref(),
                    _ => None,
                };
                write_list(out, *b"[]", items, |out, item| item.write(out, inside));
            }
            Self::Object(members) => match shape {
                Some(JsonShape::Object(shapes)) => write_list(out, *b"{}", &shapes.list, |out, (name, shape)| {
                    write_member_name(out, name);
                    members.get(name).unwrap_or(&Self::Null).write(out, Some(shape));
                }),
                _ => write_list(out, *b"{}", &members.list, |out, (name, value)| {
                    write_member_name(out, name);
                    value.write(out, None);
                }),
            },
        }
    }
}

/// Consumes the comma or the closing bracket after an item. Returns true for the closing bracket.
fn consume_comma_or_end(scanner: &mut JsonScanner<'_>, end: u8) -> Option<bool> {
    scanner.skip_space();
    if scanner.consume_if_next(end) {
        return Some(true);
    }
    let goes_on = scanner.consume_if_next(b',');
    scanner.skip_space();
    goes_on.then_some(false)
}

fn write_list<T>(out: &mut Vec<u8>, [begin, end]: [u8; 2], items: &[T], mut write: impl FnMut(&mut Vec<u8>, &T)) {
    out.push(begin);
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(end);
}

fn write_member_name(out: &mut Vec<u8>, name: &[u8]) {
    out.extend_from_slice(name);
    out.push(b':');
}

impl ScalarType {
    fn from_number_text(text: &str) -> Self {
        match (is_integer(text), text.parse::<i64>()) {
            (true, Ok(number)) if i32::try_from(number).is_ok() => Self::Int32,
            (true, Ok(_)) => Self::Int64,
            _ => Self::Double,
        }
    }
}

/// The type that all items of an array share, or that a member has in all objects of an array.
#[derive(Debug)]
enum JsonShape {
    /// The shape of null, which is compatible with every other shape.
    Null,
    Scalar(ScalarType),
    /// An array with the shape of its items; `None` if that shape is unknown.
    Array(Option<Box<JsonShape>>),
    Object(ObjectMembers<JsonShape>),
}

/// The result of inferring the shape of a JSON value.
enum InferredShape {
    Shape(JsonShape),
    /// An empty array, which is dropped if it is an object's member.
    Empty,
    /// An array that contains only nulls. It has no shape if null members are dropped.
    Nulls,
}

impl JsonShape {
    /// Infers the shape of a JSON value; `None` if the value fits no shape.
    fn infer(node: &JsonNode<'_>, left_out: OmittedMembers) -> Option<InferredShape> {
        let shape = match node {
            JsonNode::Null => Self::Null,
            JsonNode::Scalar(scalar, _) => Self::Scalar(*scalar),
            JsonNode::Array(items) if items.is_empty() => {
                if left_out.empty_arrays {
                    return Some(InferredShape::Empty);
                }
                Self::Array(None)
            }
            JsonNode::Array(items) => {
                let mut common: Option<Self> = None;
                for item in items.iter().filter(|item| !matches!(item, JsonNode::Null)) {
                    common = match (Self::infer(item, left_out)?, common) {
                        (InferredShape::Shape(shape), None) => Some(shape),
                        (InferredShape::Shape(shape), Some(common)) => Some(common.merge(shape)?),
                        // The first item determines the array's shape, so it must have a shape itself.
                        (InferredShape::Empty | InferredShape::Nulls, None) => return None,
                        (InferredShape::Empty | InferredShape::Nulls, common) => common,
                    };
                }
                if common.is_none() && left_out.null_members {
                    return Some(InferredShape::Nulls);
                }
                Self::Array(Some(Box::new(common.unwrap_or(Self::Null))))
            }
            JsonNode::Object(members) => {
                let mut shapes = ObjectMembers::default();
                for (name, value) in &members.list {
                    let shape = match (value, Self::infer(value, left_out)?) {
                        (JsonNode::Null, _) if left_out.null_members => continue,
                        (_, InferredShape::Empty) => continue,
                        (_, InferredShape::Nulls) => return None,
                        (_, InferredShape::Shape(shape)) => shape,
                    };
                    // Kafka Connect does not allow a member with an empty name.
                    if **name == *br#""""# {
                        return None;
                    }
                    shapes.push(Rc::clone(name), shape);
                }
                Self::Object(shapes)
            }
        };
        Some(InferredShape::Shape(shape))
    }

    /// Merges two shapes into one that fits both; `None` if they are incompatible.
    fn merge(self, other: Self) -> Option<Self> {
        Some(match (self, other) {
            (Self::Null, shape) | (shape, Self::Null) => shape,
            (Self::Scalar(scalar), Self::Scalar(other)) if scalar == other => Self::Scalar(scalar),
            (Self::Array(inside), Self::Array(other)) => Self::Array(match (inside, other) {
                (Some(inside), Some(other)) => Some(Box::new(inside.merge(*other)?)),
                (inside, other) => inside.or(other),
            }),
            (Self::Object(members), Self::Object(others)) => {
                let mut members = members;
                for (name, shape) in others.list {
                    match members.index_of_member(&name) {
                        None => members.push(name, shape),
                        Some(place) => {
                            let known = &mut members.list[place].1;
                            *known = std::mem::replace(known, Self::Null).merge(shape)?;
                        }
                    }
                }
                Self::Object(members)
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests;
