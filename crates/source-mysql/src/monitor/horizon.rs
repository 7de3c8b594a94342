//! Reports the server's open transactions for a [`HorizonWatch`](tailpost_source::channel::horizons::HorizonWatch). That needs the privilege
//! PROCESS.

use jiff::Timestamp;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_core::report::{ACCOUNT, Diagnosis, diagnosis};
use tailpost_source::channel::horizons::OpenTransactions;

use crate::connection::role::{ReplicationRole, ReplicationStatus};
use crate::connection::server::parse_first_row_cell;
use crate::error::MysqlError;

const ACTION: &str = "list the open transactions";
const PRIVILEGE_MISSING: u16 = 1227;

/// A row gets the time at which its statement began. That statement may still wait, and have no transaction yet. The
/// thread of a scheduled event has the command `Connect`, so every thread with a statement counts.
const BEFORE_OLDEST_STATEMENT: &str = "SELECT UNIX_TIMESTAMP() - CAST(COALESCE(MAX(TIME), 0) AS SIGNED) - 1 FROM \
                                       information_schema.PROCESSLIST WHERE INFO IS NOT NULL \
                                       OR COMMAND IN ('Query', 'Execute', 'Bulk_execute')";

pub(crate) enum TransactionList {
    Current(OpenTransactions),
    /// The server gave an old list, or an error that may pass.
    Unknown,
    /// No list of this server shows which rows were read, for this reason.
    Useless(Diagnosis),
}

pub(crate) async fn query_open_transactions(client: &mut MysqlClient) -> Result<TransactionList, MysqlError> {
    // A replicated row has the time of its origin, and may arrive much later.
    if ReplicationStatus::query(client).await?.role() != ReplicationRole::Origin {
        return Ok(TransactionList::Useless(
            "the server can get rows from another server".into(),
        ));
    }
    let listed = query_in_own_transaction(client).await;
    client.query(ACTION, "COMMIT AND NO CHAIN NO RELEASE").await?;
    match listed {
        Err(MysqlError::Client(MysqlClientError::Server { source, .. })) => Ok(match source.code {
            PRIVILEGE_MISSING => TransactionList::Useless(
                diagnosis!("tailpost cannot see the open transactions").with_remedy(format!(
                    "run GRANT PROCESS ON *.* TO {ACCOUNT} (this shows it the statements of all sessions), and \
                     restart tailpost"
                )),
            ),
            _ => TransactionList::Unknown,
        }),
        listed => Ok(listed?.map_or(TransactionList::Unknown, TransactionList::Current)),
    }
}

/// InnoDB repeats an old list while somebody reads that list often. So the list counts only if it shows this very query.
async fn query_in_own_transaction(client: &mut MysqlClient) -> Result<Option<OpenTransactions>, MysqlError> {
    let time = client.query(ACTION, BEFORE_OLDEST_STATEMENT).await?;
    client
        .query(ACTION, "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        .await?;
    let statement = format!(
        "SELECT trx_mysql_thread_id = CONNECTION_ID() AND trx_query LIKE '%{}%', trx_started FROM \
         information_schema.INNODB_TRX",
        Timestamp::now().as_microsecond()
    );
    let rows = client.query(ACTION, &statement).await?;
    let is_own = |row: &Vec<Option<String>>| matches!(row.first(), Some(Some(answer)) if answer == "1");
    let (own, others): (Vec<_>, Vec<_>) = rows.into_iter().partition(is_own);
    if own.is_empty() {
        return Ok(None);
    }
    Ok(Some(OpenTransactions {
        epoch_seconds: parse_first_row_cell(&time, 0, "the server's time", "a number")?,
        xid: None,
        // A transaction's id changes at its first write, and its thread at XA PREPARE. Its start stays.
        names: others.into_iter().filter_map(|mut row| row.pop()?).collect(),
    }))
}
