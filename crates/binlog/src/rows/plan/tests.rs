use tailpost_core::report::Failure;

use super::*;
use crate::rows::table_map::TableMapFlavor;
use crate::rows::tests::golden::GOLDEN;
use crate::rows::tests::sample::{SampleColumn, bare_map, full_map};

fn map(body: Vec<u8>, flavor: TableMapFlavor) -> TableMap {
    TableMap::parse(&body.into(), flavor).unwrap()
}

fn described(columns: &[(&str, &str, Option<&str>)]) -> DescribedTable {
    let columns = columns.iter().map(|(name, column_type, charset)| DescribedColumn {
        name: (*name).to_owned(),
        column_type: (*column_type).to_owned(),
        charset: charset.map(str::to_owned),
        key: *name == "id",
    });
    DescribedTable {
        columns: columns.collect(),
    }
}

fn bytes16() -> SampleColumn {
    SampleColumn::new(254, &[254, 16]).in_collation(63)
}

fn varchar() -> SampleColumn {
    SampleColumn::new(15, &[40, 0])
}

fn error(map: &TableMap, described: Option<&DescribedTable>) -> String {
    TableDecodePlan::new(map, described).unwrap_err().diagnosis().line()
}

#[test]
fn a_table_map_without_column_names_needs_the_table_definition_from_the_database() {
    let map = map(bare_map(&[bytes16(), varchar()]), TableMapFlavor::MySql);
    assert_eq!(
        error(&map, None),
        "the binlog has no column names for `s.t`. Remedy: set binlog_row_metadata=FULL on the server"
    );
    let described = described(&[("id", "binary(16)", None), ("note", "varchar(10)", Some("utf8mb4"))]);
    let plan = TableDecodePlan::new(&map, Some(&described)).unwrap();
    let column = |name: &str, kind, key| Column {
        name: name.to_owned(),
        declared: Default::default(),
        kind,
        key,
    };
    let expected = Table {
        database: "s".to_owned(),
        schema: "s".to_owned(),
        name: "t".to_owned(),
        columns: vec![
            column("id", ColumnKind::Binary, true),
            column("note", ColumnKind::Text, false),
        ],
        name_case: Default::default(),
        keyed: true,
        id_restarts: false,
        id_generation: None,
    };
    assert_eq!(**plan.table(), expected);
}

#[test]
fn building_a_row_decoder_fails_if_the_table_was_altered_after_the_rows_were_logged() {
    let columns = [bytes16(), varchar(), SampleColumn::new(3, b"")];
    let map = map(bare_map(&columns), TableMapFlavor::MySql);
    let mut columns = vec![
        ("id", "binary(16)", None),
        ("note", "varchar(20)", Some("utf8mb4")),
        ("n", "int unsigned", None),
    ];
    let found = error(&map, Some(&described(&columns)));
    let expected = "column `note` of `s.t` is `varchar(20)` in `utf8mb4` in the database, expected VARCHAR or VARBINARY of \
                    40 bytes as in the binlog: the column was altered after the rows were written. Remedy: \
                    set binlog_row_metadata=FULL on the server";
    assert_eq!(found, expected);

    columns.pop();
    let found = error(&map, Some(&described(&columns)));
    assert!(
        found.starts_with("`s.t` has 2 columns in the database, expected 3 as in the binlog"),
        "{found}"
    );
}

/// If a column was altered to another type, its old rows are never decoded as that type.
#[test]
fn building_a_row_decoder_fails_if_a_column_type_differs_between_database_and_binlog() {
    let types = [
        ("tinyint", None),
        ("bigint(20)", None),
        ("year", None),
        ("float", None),
        ("double", None),
        ("decimal(11,3)", None),
        ("bit(5)", None),
        ("date", None),
        ("time(2)", None),
        ("datetime(5)", None),
        ("timestamp(4)", None),
        ("char(7)", Some("utf8mb3")),
        ("varchar(7)", Some("utf8mb3")),
        ("binary(9)", None),
        ("varbinary(9)", None),
        ("enum('a','b','c')", Some("sjis")),
        ("set('a','b','c')", Some("sjis")),
        ("vector(777)", None),
    ];
    let mut refused = 0;
    let unnamed = GOLDEN.iter().filter(|golden| golden.name.contains("-no-log"));
    for (map, described) in unnamed.flat_map(|golden| golden.described_maps()) {
        for (index, column) in described.columns.iter().enumerate() {
            for (column_type, charset) in types {
                let mut altered = described.clone();
                altered.columns[index].column_type = column_type.to_owned();
                altered.columns[index].charset = charset.map(str::to_owned);
                let name = |column_type: &str| column_type.split(['(', ' ']).next().unwrap().to_owned();
                if name(column_type) == name(&column.column_type) {
                    continue;
                }
                match TableDecodePlan::new(&map, Some(&altered)) {
                    Err(PlanError::DoesNotFit { column: found, .. }) => assert_eq!(found, column.name),
                    found => panic!("{} as {column_type}: {found:?}", column.column_type),
                }
                refused += 1;
            }
        }
    }
    assert!(refused > 1000);
}

#[test]
fn column_types_that_the_binlog_hides_are_taken_from_the_table_description() {
    let body = full_map(&[bytes16(), bytes16(), varchar()]);
    let maria = map(body.clone(), TableMapFlavor::MariaDb);
    let kinds = |described: &DescribedTable| {
        let plan = TableDecodePlan::new(&maria, Some(described)).unwrap();
        plan.table()
            .columns
            .iter()
            .map(|column| column.kind)
            .collect::<Vec<_>>()
    };
    // Columns are matched by name, whatever else has changed.
    let found = kinds(&described(&[
        ("new", "int", None),
        ("c1", "inet6", None),
        ("c0", "uuid", None),
    ]));
    assert_eq!(found, [ColumnKind::Uuid, ColumnKind::Text, ColumnKind::Text]);
    let found = kinds(&described(&[("c0", "binary(16)", None), ("c1", "uuid", None)]));
    assert_eq!(found, [ColumnKind::Binary, ColumnKind::Uuid, ColumnKind::Text]);
    // If the log has column names, the key also comes from the log.
    let mut rekeyed = described(&[("c0", "uuid", None), ("c1", "uuid", None)]);
    rekeyed.columns[0].key = true;
    assert!(!TableDecodePlan::new(&maria, Some(&rekeyed)).unwrap().table().keyed);

    let gone = described(&[("c0", "uuid", None)]);
    assert_eq!(
        error(&maria, Some(&gone)),
        "column `c1` of `s.t` is not in the database any more, so its exact type is unknown: the binlog only says CHAR or BINARY of 16 bytes"
    );
    assert_eq!(
        error(&maria, None),
        "cannot find the type (BINARY, UUID, INET4 or INET6) of column `c0` of `s.t` in the binlog or in the \
         database"
    );
    let other = described(&[("c0", "varchar(16)", Some("utf8mb4")), ("c1", "uuid", None)]);
    let found = error(&maria, Some(&other));
    assert!(
        found.starts_with("column `c0` of `s.t` is `varchar(16)` in `utf8mb4`"),
        "{found}"
    );

    // MySQL has no such types.
    let plan = TableDecodePlan::new(&map(body, TableMapFlavor::MySql), None).unwrap();
    assert_eq!(plan.table().columns[0].kind, ColumnKind::Binary);
}

#[test]
fn building_a_row_decoder_fails_for_a_legacy_time_column_of_unknown_precision() {
    let map = map(full_map(&[SampleColumn::new(11, b"")]), TableMapFlavor::MariaDb);
    assert_eq!(
        error(&map, None),
        "cannot find the number of fractional digits of column `c0` of `s.t` in the binlog or in the database"
    );
    assert!(TableDecodePlan::new(&map, Some(&described(&[("c0", "time(6)", None)]))).is_ok());
}

#[test]
fn an_unknown_charset_gives_an_error_that_names_it() {
    let unknown = map(full_map(&[varchar().in_collation(9999)]), TableMapFlavor::MySql);
    assert_eq!(
        error(&unknown, None),
        "column `c0` of `s.t` has the collation 9999, whose charset tailpost does not know"
    );
    let described = described(&[("c", "varchar(40)", Some("klingon"))]);
    assert_eq!(
        error(&map(bare_map(&[varchar()]), TableMapFlavor::MySql), Some(&described)),
        "column `c` of `s.t` has the charset `klingon`, which tailpost does not know"
    );
}

#[test]
fn enum_members_that_are_invalid_in_the_column_charset_are_an_error() {
    let mut column = SampleColumn::new(254, &[247, 1]);
    column.strings = vec![b"ok".to_vec(), b"\xFF".to_vec()];
    assert_eq!(
        error(&map(full_map(&[column]), TableMapFlavor::MySql), None),
        "the ENUM or SET members of column `c0` of `s.t` are not valid text in the column's charset"
    );
}
