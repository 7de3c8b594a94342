use tailpost_binlog::rows::DescribedColumn;
use tailpost_core::row::ColumnKind;

use super::*;

/// MariaDB's description of `s.t`, whose key `id` has 16 bytes.
const BODY: &[u8] = b"\x01s\0\x01t\0\x01\xfe\x02\xfe\x10\0\x02\x01\x3f\x04\x03\x02id\x08\x01\0";

fn tables() -> BinlogTables {
    let mut tables = BinlogTables::new(ChangeSelector::from_patterns(Vec::new(), Vec::new(), Vec::new()));
    tables.begin_file(TableMapFlavor::MariaDb);
    tables
}

/// Registers the table map under this id, supplies the database's answer, and returns the plan.
fn answered(
    tables: &mut BinlogTables,
    id: u64,
    answer: TableLookupResult,
) -> Result<Arc<TableDecodePlan>, MissingPlanInput> {
    tables.store_table_map(id, &Bytes::from_static(BODY)).unwrap();
    assert!(matches!(
        tables.cached_or_new_decode_plan(id),
        Err(MissingPlanInput::Description)
    ));
    tables.store_table_lookup_result(id, answer);
    tables.cached_or_new_decode_plan(id)
}

fn column(name: &str, column_type: &str) -> TableLookupResult {
    TableLookupResult::Table(DescribedTable {
        columns: vec![DescribedColumn {
            name: name.to_owned(),
            column_type: column_type.to_owned(),
            charset: None,
            key: true,
        }],
    })
}

fn kind(plan: Result<Arc<TableDecodePlan>, MissingPlanInput>) -> ColumnKind {
    plan.unwrap().table().columns[0].kind
}

#[test]
fn a_column_type_change_of_the_same_width_is_reported_once() {
    let mut tables = tables();
    assert_eq!(kind(answered(&mut tables, 1, column("id", "uuid"))), ColumnKind::Uuid);
    assert_eq!(kind(answered(&mut tables, 2, column("id", "uuid"))), ColumnKind::Uuid);
    let retyped = RetypedColumn {
        name: "id".to_owned(),
        before: "uuid".to_owned(),
        now: "binary(16)".to_owned(),
        key: true,
    };
    let found = answered(&mut tables, 3, column("id", "binary(16)"));
    assert!(matches!(found, Err(MissingPlanInput::Retyped(found)) if found == [retyped]));
    tables.forget_table_definition("s.t");
    assert_eq!(kind(tables.cached_or_new_decode_plan(3)), ColumnKind::Binary);
    assert_eq!(
        kind(answered(&mut tables, 4, column("id", "binary(16)"))),
        ColumnKind::Binary
    );
    // Table maps that were described earlier keep their types.
    assert_eq!(kind(tables.cached_or_new_decode_plan(1)), ColumnKind::Uuid);
}

#[test]
fn a_dropped_table_uses_its_last_known_column_types_or_falls_back_to_binary() {
    let mut tables = tables();
    let Err(MissingPlanInput::GuessOfGone(guessed)) = answered(&mut tables, 1, TableLookupResult::Gone) else {
        panic!()
    };
    tables.store_guessed_definition(1, guessed.table);
    assert_eq!(kind(tables.cached_or_new_decode_plan(1)), ColumnKind::Binary);
    // A guess is not remembered as the table's real description.
    assert_eq!(kind(answered(&mut tables, 2, column("id", "uuid"))), ColumnKind::Uuid);
    assert_eq!(
        kind(answered(&mut tables, 3, TableLookupResult::Gone)),
        ColumnKind::Uuid
    );
}

#[test]
fn column_types_are_guessed_for_a_hidden_table_or_a_renamed_or_retyped_column() {
    for answer in [
        TableLookupResult::Hidden,
        column("ident", "uuid"),
        column("id", "varchar(36)"),
    ] {
        let mut tables = tables();
        let found = answered(&mut tables, 1, answer.clone());
        assert!(matches!(found, Err(MissingPlanInput::Guess(_))), "{answer:?}");
    }
}
