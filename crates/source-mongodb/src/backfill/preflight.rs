//! The lines of `tailpost check` about the documents that the outboxes already have.

use tailpost_backfill::preflight::{BACKFILL, EXISTING, ExistingRowsCheck, describe_unsent_rows};
use tailpost_config::MongodbSourceConfig;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::NameCase;
use tailpost_source::SourceError;

use crate::MongodbServer;
use crate::backfill::plan::plan_collections;
use crate::collections::run_side_by_side;

pub(super) async fn check_existing_documents(
    config: &MongodbSourceConfig,
    check: ExistingRowsCheck<'_>,
) -> Result<(), SourceError> {
    let ExistingRowsCheck {
        plan,
        backfills,
        old_rows,
        findings,
        ..
    } = check;
    let server = MongodbServer::connect(&config.dsn).await?;
    let mut others = server.list_outboxes(&config.outbox).await?;
    for &(scope, cursor) in backfills {
        let (server, mut queries) = (&server, Vec::new());
        for planned in plan_collections(plan, server, config, scope, cursor).await? {
            let (name, order) = (planned.collection.full_name(), planned.order.paths.join(", "));
            others.retain(|other| other.full_name() != name);
            queries.push(async move {
                let count = server.count(&planned.collection, planned.wanted.clone()).await?;
                let text = format!(
                    "the backfill publishes {documents} of `{name}`",
                    documents = count_of(count, "documents")
                );
                let counted =
                    if count == 0 && cursor.is_none() && server.query_size(&planned.collection).await?.rows > 0 {
                        Finding::warning(
                            EXISTING,
                            diagnosis!("{text}, because none matches `where`").with_remedy("check its fields' names"),
                        )
                    } else {
                        Finding::good(EXISTING, text)
                    };
                let ordered = match planned.find_risk(server, config).await? {
                    Some(risk) => risk.into_finding(plan, cursor.is_some()),
                    None => Finding::good(BACKFILL, format!("`{name}` is read in the order of {order}")),
                };
                Ok::<_, SourceError>([counted, ordered])
            });
        }
        findings.extend(
            run_side_by_side("checking the backfill", queries)
                .await?
                .into_iter()
                .flatten(),
        );
    }
    others.retain(|other| old_rows.is_new_table(NameCase::Sensitive, &other.database, &other.name));
    others.retain(|_| !old_rows.is_left_to_first_start);
    for size in server.query_sizes(&others).await? {
        let documents = count_of(size.rows, "documents");
        findings.extend(
            (size.rows > 0)
                .then(|| describe_unsent_rows(&size.table, &documents, old_rows.lacks_existing_rows_setting())),
        );
    }
    Ok(())
}
