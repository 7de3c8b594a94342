//! The tables that the stream has described so far.
//!
//! The server describes a table before its first change on a connection, and again after the table is altered. An
//! unchanged description keeps the same `Arc`, so callers may cache results by its pointer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tailpost_core::row::{Column, NameCase, Table};

use super::types::{built_in_type_id, column_kind, declared_type};
use super::{RelationColumn, RelationMessage, ReplicaIdentity};
use crate::connection::control::quote_identifier;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RelationName {
    pub(crate) schema: String,
    pub(crate) name: String,
}

impl RelationName {
    pub(crate) fn from_table(table: &Table) -> Self {
        Self {
            schema: table.schema.clone(),
            name: table.name.clone(),
        }
    }

    /// The schema and table name, quoted for SQL.
    pub(crate) fn quoted(&self) -> String {
        format!("{}.{}", quote_identifier(&self.schema), quote_identifier(&self.name))
    }
}

impl fmt::Display for RelationName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}

/// The described tables, by relation id. This may outlive a connection, because the server describes each table again.
#[derive(Debug)]
pub(crate) struct Relations {
    database: String,
    tables: BTreeMap<u32, Arc<Table>>,
    /// The id of each domain's base type, if that is a known built-in type.
    domains: BTreeMap<u32, u32>,
}

/// The stream has a change for a table that the server has not described.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server sent a change for relation {id} without first describing that table")]
pub struct UnknownRelation {
    pub id: u32,
}

impl Relations {
    /// The database's name is passed in, because table descriptions do not contain it.
    pub(crate) fn new(database: String) -> Self {
        Self {
            database,
            tables: BTreeMap::new(),
            domains: BTreeMap::new(),
        }
    }

    /// Records a Type message, which precedes the table description that uses the type. For a domain, the message has
    /// the domain's id but the schema and name of the base type.
    pub(crate) fn register_type(&mut self, id: u32, schema: &str, name: &str) {
        match built_in_type_id(name).filter(|_| is_catalog_schema(schema)) {
            Some(base) => self.domains.insert(id, base),
            None => self.domains.remove(&id),
        };
    }

    /// Stores a table description and returns the table. If nothing changed, the existing `Arc` is returned.
    pub(crate) fn register_relation(&mut self, relation: &RelationMessage<'_>) -> &Arc<Table> {
        let table = self.build_table(relation);
        match self.tables.entry(relation.id) {
            Entry::Vacant(entry) => entry.insert(Arc::new(table)),
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                if **known != table {
                    *known = Arc::new(table);
                }
                known
            }
        }
    }

    /// Lets the rows of a child table arrive under the name of its parent.
    pub(crate) fn rename_to_parent(&mut self, id: u32, parent: &RelationName) {
        if let Some(table) = self.tables.get_mut(&id).map(Arc::make_mut) {
            table.schema.clone_from(&parent.schema);
            table.name.clone_from(&parent.name);
        }
    }

    /// Sets the key columns of a table with REPLICA IDENTITY FULL. Returns false if the table lacks one of these
    /// columns.
    pub(crate) fn try_set_key_columns(&mut self, id: u32, key: &[String]) -> bool {
        let Some(table) = self.tables.get_mut(&id) else {
            return false;
        };
        if key.iter().any(|name| table.column_index(name).is_none()) {
            return false;
        }
        let mut keyed = Table::clone(table);
        for column in &mut keyed.columns {
            column.key = key.contains(&column.name);
        }
        keyed.keyed = true;
        *table = Arc::new(keyed);
        true
    }

    /// # Errors
    /// The stream has not described the relation.
    pub(crate) fn table(&self, id: u32) -> Result<&Arc<Table>, UnknownRelation> {
        self.tables.get(&id).ok_or(UnknownRelation { id })
    }

    pub(crate) fn build_table(&self, relation: &RelationMessage<'_>) -> Table {
        let RelationMessage {
            schema, name, identity, ..
        } = *relation;
        let columns: Vec<_> = relation
            .columns
            .iter()
            .map(|described| self.build_column(identity, described))
            .collect();
        let by_key = matches!(identity, ReplicaIdentity::Default | ReplicaIdentity::Index);
        Table {
            database: self.database.clone(),
            schema: if is_catalog_schema(schema) { CATALOG } else { schema }.to_owned(),
            name: name.to_owned(),
            name_case: NameCase::Sensitive,
            keyed: by_key && columns.iter().any(|column| column.key),
            id_restarts: false,
            id_generation: None,
            columns,
        }
    }

    fn build_column(&self, identity: ReplicaIdentity, described: &RelationColumn<'_>) -> Column {
        let key = match identity {
            ReplicaIdentity::Default | ReplicaIdentity::Index => described.key,
            ReplicaIdentity::Full => true,
            ReplicaIdentity::Nothing => false,
        };
        let type_id = *self.domains.get(&described.type_id).unwrap_or(&described.type_id);
        Column {
            name: described.name.to_owned(),
            kind: column_kind(type_id),
            declared: declared_type(type_id, described.type_modifier),
            key,
        }
    }
}

/// pgoutput sends the schema `pg_catalog` as an empty name.
fn is_catalog_schema(schema: &str) -> bool {
    schema.is_empty() || schema == CATALOG
}

const CATALOG: &str = "pg_catalog";

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use tailpost_core::row::ColumnKind;

    use super::*;
    use crate::pgoutput::{PgoutputMessage, decode};

    fn relations() -> Relations {
        Relations::new("db".to_owned())
    }

    fn described(identity: ReplicaIdentity, columns: &[(&'static str, u32, bool)]) -> RelationMessage<'static> {
        let column = |&(name, type_id, key)| RelationColumn {
            key,
            name,
            type_id,
            type_modifier: -1,
        };
        RelationMessage {
            id: 7,
            schema: "s",
            name: "t",
            identity,
            columns: columns.iter().map(column).collect(),
        }
    }

    #[test]
    fn a_cached_table_is_replaced_only_when_its_relation_message_changes() {
        let mut relations = relations();
        let message = described(ReplicaIdentity::Default, &[("id", 20, true)]);
        let first = relations.register_relation(&message).clone();
        assert!(Arc::ptr_eq(&first, relations.register_relation(&message)));
        assert!(Arc::ptr_eq(&first, relations.table(7).unwrap()));

        let wider = described(ReplicaIdentity::Default, &[("id", 20, true), ("note", 25, false)]);
        let second = relations.register_relation(&wider).clone();
        assert_eq!((first.columns.len(), second.columns.len()), (1, 2));
        assert!(Arc::ptr_eq(&second, relations.table(7).unwrap()));
    }

    #[test]
    fn looking_up_a_table_before_its_relation_message_is_an_error() {
        let error = relations().table(16_920).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the server sent a change for relation 16920 without first describing that table"
        );
    }

    #[test]
    fn the_replica_identity_decides_which_columns_are_the_key() {
        use crate::pgoutput::ReplicaIdentity::{Default, Full, Index, Nothing};
        let cases = [
            (Default, true, [true, false], true),
            (Default, false, [false, false], false),
            (Index, true, [true, false], true),
            (Full, true, [true, true], false),
            (Nothing, true, [false, false], false),
        ];
        for (identity, first_flag, keys, keyed) in cases {
            let message = described(identity, &[("a", 23, first_flag), ("b", 25, false)]);
            let mut relations = relations();
            let table = relations.register_relation(&message);
            let found: Vec<_> = table.columns.iter().map(|column| column.key).collect();
            assert_eq!(
                (found.as_slice(), table.keyed),
                (keys.as_slice(), keyed),
                "{identity:?} {first_flag}"
            );
        }
    }

    #[test]
    fn key_columns_can_be_set_for_a_table_with_replica_identity_full() {
        let message = described(ReplicaIdentity::Full, &[("a", 23, false), ("b", 25, false)]);
        let mut relations = relations();
        assert!(!relations.register_relation(&message).keyed);
        assert!(!relations.try_set_key_columns(7, &["b".to_owned(), "c".to_owned()]));
        assert!(!relations.table(7).unwrap().keyed);
        assert!(relations.try_set_key_columns(7, &["b".to_owned()]));
        let table = relations.table(7).unwrap();
        let keys: Vec<_> = table.columns.iter().map(|column| column.key).collect();
        assert_eq!((keys.as_slice(), table.keyed), (&[false, true][..], true));
        assert!(!relations.try_set_key_columns(8, &[]));
    }

    #[test]
    fn built_in_type_ids_map_to_their_column_kinds() {
        use tailpost_core::row::ColumnKind::{Binary, Boolean, Float, Integer, Json, Numeric, Text, Uuid};
        let kinds = [
            (16, Boolean),
            (17, Binary),
            (20, Integer),
            (21, Integer),
            (23, Integer),
            (25, Text),
            (26, Integer),
            (114, Json),
            (199, Text),
            (700, Float),
            (701, Float),
            (1700, Numeric),
            (2950, Uuid),
            (3802, Json),
            (16_744, Text),
        ];
        for (id, kind) in kinds {
            assert_eq!(column_kind(id), kind, "type {id}");
        }
    }

    #[test]
    fn a_domain_column_gets_the_kind_of_its_base_type() {
        let mut relations = relations();
        let payload = Bytes::from_static(b"Y\0\0\x41\x68\0bytea\0");
        let Ok(PgoutputMessage::Type { id, schema, name }) = decode(&payload) else {
            panic!()
        };
        relations.register_type(id, schema, name);
        let message = described(ReplicaIdentity::Default, &[("body", 0x4168, false)]);
        assert_eq!(
            relations.register_relation(&message).columns[0].kind,
            ColumnKind::Binary
        );

        // An application may define its own type with the same name.
        relations.register_type(id, "app", "bytea");
        assert_eq!(relations.register_relation(&message).columns[0].kind, ColumnKind::Text);
    }

    #[test]
    fn an_empty_schema_name_is_read_as_pg_catalog() {
        let message = RelationMessage {
            schema: "",
            ..described(ReplicaIdentity::Nothing, &[])
        };
        assert_eq!(relations().register_relation(&message).schema, "pg_catalog");
    }

    proptest! {
        #[test]
        fn any_relation_message_gives_a_table_with_the_same_column_count(
            ids in prop::collection::vec(0_u32..4000, 0..9),
            flags: u16,
            identity in prop::sample::select(b"dnfi".to_vec()),
        ) {
            let mut payload = b"R\0\0\0\x07\0t\0".to_vec();
            payload.push(identity);
            payload.extend(u16::try_from(ids.len()).unwrap().to_be_bytes());
            for (index, id) in ids.iter().enumerate() {
                payload.push(u8::from(flags >> index & 1 == 1));
                payload.extend(b"c\0");
                payload.extend(id.to_be_bytes());
                payload.extend((-1_i32).to_be_bytes());
            }
            let payload = Bytes::from(payload);
            let Ok(PgoutputMessage::Relation(message)) = decode(&payload) else { panic!() };
            let mut relations = relations();
            let first = relations.register_relation(&message).clone();
            prop_assert_eq!(first.columns.len(), ids.len());
            prop_assert!(!first.keyed || first.columns.iter().any(|column| column.key));
            prop_assert!(Arc::ptr_eq(&first, relations.register_relation(&message)));
        }
    }
}
