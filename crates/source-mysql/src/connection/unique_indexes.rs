//! Reads the unique indexes of tables.

use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config::UniqueIndex;
use tailpost_source::SqlDialect;

use super::catalog::{CatalogQuery, CatalogRows};
use crate::error::MysqlError;

/// Only MySQL has functional indexes.
const KEY_PARTS: CatalogQuery = CatalogQuery {
    action: "read the unique indexes",
    cells: "INDEX_NAME, COLUMN_NAME, CONCAT('' /*!80013 , IFNULL(EXPRESSION, '') */)",
    view: "STATISTICS",
    rest: "AND NON_UNIQUE = 0 ORDER BY INDEX_NAME, SEQ_IN_INDEX",
};
const FILLED_COLUMNS: CatalogQuery = CatalogQuery {
    action: "read the columns of the unique indexes",
    cells: "COLUMN_NAME, GENERATION_EXPRESSION, EXTRA, COLUMN_DEFAULT",
    view: "COLUMNS",
    rest: "",
};

/// Returns the indexes of each table.
pub(crate) async fn query_unique_indexes(
    client: &mut MysqlClient,
    tables: &[(&str, &str)],
) -> Result<Vec<Vec<UniqueIndex>>, MysqlError> {
    let parts = KEY_PARTS.run(client, tables).await?;
    let columns = FILLED_COLUMNS.run(client, tables).await?;
    let answers = tables.iter().zip(parts.iter().zip(&columns));
    Ok(answers
        .map(|(table, (parts, columns))| build_indexes(*table, parts, columns))
        .collect())
}

fn build_indexes((schema, table): (&str, &str), parts: &CatalogRows, columns: &CatalogRows) -> Vec<UniqueIndex> {
    let build = |parts: &[Vec<Option<String>>]| {
        let name = parts[0][0].clone().unwrap_or_default();
        let [schema, table, quoted] = [schema, table, &name].map(|name| SqlDialect::Mysql.quote_name(name));
        let mut index = UniqueIndex {
            name,
            expressions: Vec::from_iter(parts.iter().filter_map(|part| part[2].clone())).join(" "),
            drop_sql: format!("ALTER TABLE {schema}.{table} DROP INDEX {quoted}"),
            ..UniqueIndex::default()
        };
        for column in columns
            .iter()
            .filter(|column| parts.iter().any(|part| part[1] == column[0]))
        {
            let [name, generated, extra, default] = [0, 1, 2, 3].map(|at| column[at].as_deref().unwrap_or_default());
            let starts_at_zero = ["0", "1970"]
                .iter()
                .any(|zero| default.trim_matches('\'').starts_with(zero));
            index.has_generated_id |= extra.contains("auto_increment") || default.contains("uuid");
            index
                .expressions
                .extend([" ", generated, " ", if starts_at_zero { name } else { "" }]);
            index.columns.push(name.to_owned());
        }
        index
    };
    parts.chunk_by(|one, other| one[0] == other[0]).map(build).collect()
}
