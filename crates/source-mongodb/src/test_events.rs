//! The document of a test event for MongoDB. The test file declares a collection like a table, with BSON's type names.

use bson::spec::BinarySubtype;
use bson::{Binary, Bson, Document, RawDocumentBuf, Uuid};
use tailpost_config::MongodbSourceConfig;
use tailpost_config::test_file::{TestCell, TestRow, TestTable};
use tailpost_core::event::{Change, Operation};

use crate::{DocumentDecoder, parse_extended_json};

const TYPES: &str = "string, int, long, double, decimal, bool, date, objectId, uuid, binData, object or array";

pub(crate) fn build_change(
    config: &MongodbSourceConfig,
    (database, name): (&str, &str),
    table: &TestTable,
    written: &TestRow,
) -> Result<Change, String> {
    if written.operation != Operation::Insert {
        return Ok(DocumentDecoder::change_without_fields(
            database,
            name,
            written.operation,
        ));
    }
    let mut document = Document::new();
    for (field, cell) in &written.row {
        let declared = table.columns.iter().find(|(name, _)| name == field);
        let (_, type_name) =
            declared.ok_or_else(|| format!("the collection has no field `{field}`: add it to `columns`"))?;
        let value = parse_value(type_name, cell);
        let value = value.ok_or_else(|| {
            format!("field `{field}`: expected a value of the type `{type_name}`. The types are {TYPES}")
        })?;
        document.insert(field, value);
    }
    let document = RawDocumentBuf::try_from(&document).map_err(|error| error.to_string())?;
    Ok(DocumentDecoder::new(config).decode(database, name, &document))
}

fn parse_value(type_name: &str, cell: &TestCell) -> Option<Bson> {
    let binary = |bytes: &[u8]| Binary {
        subtype: BinarySubtype::Generic,
        bytes: bytes.to_vec(),
    };
    let text = match cell {
        TestCell::Null => return Some(Bson::Null),
        TestCell::Bytes(bytes) => return (type_name == "binData").then(|| binary(bytes).into()),
        TestCell::Text(text) => text,
    };
    Some(match type_name {
        "string" => text.into(),
        "int" => Bson::Int32(text.parse().ok()?),
        "long" => Bson::Int64(text.parse().ok()?),
        "double" => Bson::Double(text.parse().ok()?),
        "decimal" => Bson::Decimal128(text.parse().ok()?),
        "bool" => Bson::Boolean(text.parse().ok()?),
        "date" => bson::DateTime::parse_rfc3339_str(text).ok()?.into(),
        "objectId" => Bson::ObjectId(text.parse().ok()?),
        "uuid" => Uuid::parse_str(text).ok()?.into(),
        "binData" => binary(text.as_bytes()).into(),
        "object" | "array" => parse_extended_json(&format!(r#"{{"v": {text}}}"#)).ok()?.remove("v")?,
        _ => return None,
    })
}
