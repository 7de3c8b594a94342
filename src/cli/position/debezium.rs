//! Converts the saved offset of a Debezium connector to a start position in a binlog or an oplog.
//!
//! A MongoDB offset has a resume token, of which only the time is used.
//!
//! In a binlog's offset, `gtids` lists the completed transactions, and `file` and `pos` give the start of the current
//! transaction. The progress within that transaction (`event`, `row`) is ignored, so the events that Debezium already
//! sent from it are sent again.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::Value;
use tailpost_config::{GtidStart, MysqlStart};
use tailpost_core::position::ClusterTime;
use tailpost_source::contract::GivenPosition;
use thiserror::Error;

/// Why the input cannot be used as a Debezium offset.
#[derive(Debug, Error)]
pub(in crate::cli) enum OffsetError {
    #[error(
        "the input has no offset in a format of Debezium: expected the JSON value of the connector's record in the \
         offsets topic, Kafka Connect's response to GET /connectors/NAME/offsets, or Debezium Server's offsets file"
    )]
    Json(#[source] serde_json::Error),
    #[error(
        "the input has no offset: expected the JSON value of the connector's record in the offsets topic, Kafka \
         Connect's response to GET /connectors/NAME/offsets, or Debezium Server's offsets file"
    )]
    Nothing,
    #[error(
        "the input has {count} offsets, and not all of them name their server: expected one offset, for this pipeline's \
         server"
    )]
    Several { count: usize },
    #[error(
        "the input has offsets for {found}, expected an offset for `{expected}`: the source's `id` must equal the \
         connector's topic.prefix; or give only the correct offset and pass --as-this"
    )]
    Foreign { found: String, expected: String },
    #[error(
        "a Debezium offset cannot be imported for PostgreSQL, because the replication slot holds the position: set \
         the connector's slot in the pipeline file, and the pipeline continues at the slot's position"
    )]
    Postgres,
    #[error(
        "the Debezium connector was still taking a snapshot at this offset: let the snapshot finish first, or set \
         `start` in the pipeline file"
    )]
    Snapshot,
    #[error("the Debezium offset has neither `gtids` nor `file` and `pos`, nor a `resume_token`")]
    NoPosition,
    #[error("`gtids` in the Debezium offset is `{gtids}`, expected a GTID set of MySQL or MariaDB")]
    Gtids { gtids: String },
}

#[derive(Debug, Deserialize)]
struct Offset {
    file: Option<String>,
    pos: Option<u64>,
    gtids: Option<String>,
    /// Only offsets of a PostgreSQL connector have `lsn`, `lsn_proc` or `lsn_commit`.
    lsn: Option<Value>,
    lsn_proc: Option<Value>,
    lsn_commit: Option<Value>,
    snapshot: Option<Value>,
    snapshot_completed: Option<bool>,
    /// MongoDB's token, as hexadecimal digits or as a BSON document in Base64.
    resume_token: Option<String>,
    /// The cluster time of MongoDB's last event.
    sec: Option<i64>,
    ord: Option<i64>,
    /// Whether a MongoDB connector is taking its snapshot.
    initsync: Option<Value>,
    /// The tables that an incremental snapshot still has to read.
    incremental_snapshot_collections: Option<Value>,
}

/// Kafka Connect's response to `GET /connectors/NAME/offsets`.
#[derive(Debug, Deserialize)]
struct ConnectOffsets {
    offsets: Vec<Partition>,
}

#[derive(Debug, Deserialize)]
struct Partition {
    partition: Option<Value>,
    offset: Value,
}

/// The magic bytes at the start of a file of serialized Java objects.
const JAVA_OBJECTS: [u8; 4] = [0xac, 0xed, 0x00, 0x05];

/// Reads the Debezium offset for `server`, which is the connector's `topic.prefix`.
///
/// The input can be a bare offset, a key and an offset as a console consumer prints them, Kafka Connect's REST
/// response, or Debezium Server's offsets file. If a server has several offsets, the last one wins, as in the offsets
/// topic. With `as_this`, a single offset is accepted even if it names another server.
pub(super) fn parse_start_position(bytes: &[u8], server: &str, as_this: bool) -> Result<GivenPosition, OffsetError> {
    let mut unnamed = Vec::new();
    let mut named: BTreeMap<String, Value> = BTreeMap::new();
    let mut key = None;
    for value in parse_json_values(bytes)? {
        match value {
            // A JSON array is a record key, which names the server of the offset that follows.
            Value::Array(parts) => key = server_name(parts.get(1)),
            Value::Object(_) if value.get("offsets").is_some() => {
                let answer: ConnectOffsets = serde_json::from_value(value).map_err(OffsetError::Json)?;
                for Partition { partition, offset } in answer.offsets {
                    match server_name(partition.as_ref()) {
                        Some(server) => drop(named.insert(server, offset)),
                        None => unnamed.push(offset),
                    }
                }
            }
            Value::Null => drop(key.take().map(|server| named.remove(&server))),
            offset => match key.take() {
                Some(server) => drop(named.insert(server, offset)),
                None => unnamed.push(offset),
            },
        }
    }
    let found = || {
        named
            .keys()
            .map(|server| format!("`{server}`"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let offset = match (unnamed.len(), named.len()) {
        (0, 0) => return Err(OffsetError::Nothing),
        (1, 0) => unnamed.pop(),
        (0, 1) if as_this => named.values().next().cloned(),
        (0, _) => match named.get(server) {
            Some(offset) => Some(offset.clone()),
            None => {
                return Err(OffsetError::Foreign {
                    found: found(),
                    expected: server.to_owned(),
                });
            }
        },
        (count, more) => return Err(OffsetError::Several { count: count + more }),
    };
    position_from_offset(serde_json::from_value(offset.unwrap_or_default()).map_err(OffsetError::Json)?)
}

/// Extracts the server name from a Debezium source partition such as `{"server": "shop"}`.
fn server_name(partition: Option<&Value>) -> Option<String> {
    let name = partition?.get("server").or(partition?.get("server_id"))?;
    Some(name.as_str()?.to_owned())
}

/// Parses a sequence of JSON values. In a file of serialized Java objects, it skips the binary data between them.
fn parse_json_values(bytes: &[u8]) -> Result<Vec<Value>, OffsetError> {
    if !bytes.starts_with(&JAVA_OBJECTS) {
        let values = serde_json::Deserializer::from_slice(bytes).into_iter();
        return values.collect::<Result<_, _>>().map_err(OffsetError::Json);
    }
    let mut values = Vec::new();
    let mut rest = bytes;
    while let Some(at) = rest.iter().position(|byte| b"[{".contains(byte)) {
        rest = &rest[at..];
        let mut stream = serde_json::Deserializer::from_slice(rest).into_iter();
        match stream.next() {
            Some(Ok(value)) => {
                values.push(value);
                rest = &rest[stream.byte_offset()..];
            }
            _ => rest = &rest[1..],
        }
    }
    Ok(values)
}

fn cluster_time_of_token(token: &str) -> Option<ClusterTime> {
    // The digits follow the document's length, the type and name of its one field, and the text's length.
    const DIGITS_START: usize = 4 + 1 + "_data\0".len() + 4;
    let from_bson =
        || ClusterTime::from_token(str::from_utf8(BASE64_STANDARD.decode(token).ok()?.get(DIGITS_START..)?).ok()?);
    from_bson().or_else(|| ClusterTime::from_token(token))
}

fn position_from_offset(offset: Offset) -> Result<GivenPosition, OffsetError> {
    if offset.lsn.or(offset.lsn_proc).or(offset.lsn_commit).is_some() {
        return Err(OffsetError::Postgres);
    }
    let is_snapshot = offset
        .snapshot
        .or(offset.initsync)
        .is_some_and(|snapshot| !matches!(snapshot, Value::Null | Value::Bool(false)));
    let is_incremental = offset.incremental_snapshot_collections.is_some();
    if is_incremental || (is_snapshot && offset.snapshot_completed != Some(true)) {
        return Err(OffsetError::Snapshot);
    }
    let of_event = || {
        Some(ClusterTime::new(
            offset.sec?.try_into().ok()?,
            offset.ord?.try_into().ok()?,
        ))
    };
    if let Some(time) = offset
        .resume_token
        .as_deref()
        .and_then(cluster_time_of_token)
        .or_else(of_event)
    {
        return Ok(GivenPosition::Oplog(time));
    }
    let gtids = offset.gtids.map(|gtids| gtids.split_whitespace().collect::<String>());
    match (gtids.filter(|gtids| !gtids.is_empty()), offset.file, offset.pos) {
        (Some(gtids), ..) => match gtids.parse::<GtidStart>() {
            Ok(gtids) => Ok(GivenPosition::Binlog(MysqlStart::Gtid(gtids))),
            Err(_) => Err(OffsetError::Gtids { gtids }),
        },
        (None, Some(file), Some(position)) => Ok(GivenPosition::Binlog(MysqlStart::File { file, position })),
        (None, ..) => Err(OffsetError::NoPosition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<GivenPosition, OffsetError> {
        super::parse_start_position(text.as_bytes(), "shop", false)
    }

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn gtid(text: &str) -> GivenPosition {
        GivenPosition::Binlog(MysqlStart::Gtid(text.parse().expect("a set")))
    }

    #[test]
    fn the_time_of_a_mongodb_offset_comes_from_its_token() {
        let digits = "826955B900000000072B0229296E04";
        let bson = mongodb::bson::rawdoc! {"_data": digits};
        for token in [digits.to_owned(), BASE64_STANDARD.encode(bson.as_bytes())] {
            let offset = format!(r#"["c",{{"server_id":"shop"}}] {{"sec":0,"ord":-1,"resume_token":"{token}"}}"#);
            assert_eq!(
                read(&offset).unwrap(),
                GivenPosition::Oplog(ClusterTime::new(0x6955_B900, 7))
            );
        }
        assert!(matches!(
            read(r#"{"sec":1,"ord":1,"initsync":true}"#),
            Err(OffsetError::Snapshot)
        ));
    }

    #[test]
    fn a_debezium_offset_is_parsed_into_a_start_position() {
        let set = format!("{UUID}:1-5");
        let offset = format!(
            r#"{{"transaction_id":null,"ts_sec":1,"file":"binlog.000003","pos":197,"gtids":"{set}","row":1,"server_id":1,"event":2}}"#
        );
        let answer = format!(r#"{{"offsets":[{{"partition":{{"server":"shop"}},"offset":{offset}}}]}}"#);
        let printed = format!("[\"c\",{{\"server\":\"shop\"}}]\t{offset}\n");
        let indented = format!("{{\n\t\"offsets\": [{{\n\t\t\"offset\": {offset}}}]}}");
        for text in [&offset, &answer, &printed, &indented] {
            assert_eq!(read(text).unwrap(), gtid(&set), "{text}");
        }
        let two = format!("{UUID}:1-5,\\n4e11fa47-71ca-11e1-9e33-c80aa9429562:1-2");
        let spread = read(&format!(r#"{{"gtids":"{two}"}}"#)).unwrap();
        assert_eq!(spread, gtid(&two.replace("\\n", "")));
        assert_eq!(read(r#"{"gtids":"0-1-5"}"#).unwrap(), gtid("0-1-5"));
        let file = GivenPosition::Binlog(MysqlStart::File {
            file: "binlog.000003".to_owned(),
            position: 197,
        });
        for text in [
            r#"{"file":"binlog.000003","pos":197}"#,
            r#"{"file":"binlog.000003","pos":197,"gtids":"","snapshot":"INITIAL","snapshot_completed":true}"#,
        ] {
            assert_eq!(read(text).unwrap(), file);
        }
    }

    #[test]
    fn an_invalid_offset_is_refused_with_the_reason() {
        let cases = [
            ("", "GET /connectors"),
            ("no", "no offset"),
            (r#"{"lsn_proc":1,"lsn_commit":2}"#, "PostgreSQL"),
            (
                r#"{"gtids":"0-1-5","incremental_snapshot_collections":"[]"}"#,
                "snapshot",
            ),
            (r#"{"gtids":"0-1-5"} {"gtids":"0-1-6"}"#, "2 offsets"),
            (r#"{"lsn":1,"txId":2}"#, "PostgreSQL"),
            (
                r#"{"file":"a.1","pos":4,"snapshot":true,"snapshot_completed":false}"#,
                "snapshot",
            ),
            (r#"{"ts_sec":1}"#, "neither"),
            (r#"{"gtids":"nothing"}"#, "`nothing`"),
            (r#"{"offsets":[]}"#, "no offset"),
            ("[1]", "no offset"),
        ];
        for (text, expected) in cases {
            let error = read(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn the_last_offset_of_the_named_server_is_used_and_that_of_another_server_needs_a_flag() {
        let line =
            |server: &str, gtids: &str| format!("[\"c\",{{\"server\":\"{server}\"}}]\t{{\"gtids\":\"{gtids}\"}}\n");
        let of_two = line("shop", "0-1-5") + &line("shop", "0-1-6") + &line("other", "0-1-9");
        assert_eq!(read(&of_two).unwrap(), gtid("0-1-6"));
        let foreign = line("other", "0-1-9");
        let answer = r#"{"offsets":[{"partition":{"server":"other"},"offset":{"gtids":"0-1-9"}}]}"#;
        for text in [foreign.as_str(), answer] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains("`other`") && error.contains("--as-this"), "{error}");
            assert_eq!(
                super::parse_start_position(text.as_bytes(), "shop", true).unwrap(),
                gtid("0-1-9")
            );
        }
        let both = line("other", "0-1-9") + &line("third", "0-1-8");
        assert!(super::parse_start_position(both.as_bytes(), "shop", true).is_err());
        let deleted = line("shop", "0-1-5") + "[\"c\",{\"server\":\"shop\"}]\tnull\n";
        assert!(matches!(read(&deleted), Err(OffsetError::Nothing)));
    }

    /// The file has a map of byte arrays, in the format that `FileOffsetBackingStore` writes.
    #[test]
    fn an_offset_is_found_in_the_file_of_debezium_server() {
        let mut file = JAVA_OBJECTS.to_vec();
        file.extend(b"sr\0\x11java.util.HashMap\x05\x07\xda\xc1\xc3\x16`\xd1\x03\0\x02F\0\nloadFactorI\0\tthresholdxp?@\0\0\0\0\0\x0c");
        file.extend(b"w\x08\0\0\0\x10\0\0\0\x01ur\0\x02[B\xac\xf3\x17\xf8\x06\x08T\xe0\x02\0\0xp\0\0\0\x1b");
        file.extend(br#"["kafka",{"server":"shop"}]"#);
        file.extend(b"uq\0~\0\x02\0\0\0\x11");
        file.extend(br#"{"gtids":"0-1-5"}"#);
        file.push(b'x');
        assert_eq!(
            super::parse_start_position(&file, "shop", false).unwrap(),
            gtid("0-1-5")
        );
    }
}
