//! Puts the account of the DSN's user into the SQL of remedies.

use tailpost_config::SourceConfig;
use tailpost_core::report::finding::Finding;

pub async fn insert_db_user_into_advice(source: &SourceConfig, findings: &mut [Finding]) {
    if findings.iter().any(|finding| finding.diagnosis.needs_account())
        && let Some(account) = super::of(source).account().await
    {
        for finding in findings {
            finding.diagnosis.fill_in_account(&account);
        }
    }
}
