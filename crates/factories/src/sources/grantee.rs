//! Puts the account of the DSN's user into the SQL of remedies, so that an administrator can run that SQL as it is.
//!
//! An error does not know the account. It writes one of the phrases in this file instead.

use tailpost_config::SourceConfig;
use tailpost_core::report::diagnosis::Diagnosis;
use tailpost_core::report::finding::Finding;

/// Each phrase, with the SQL that comes before the account.
const PHRASES: [(&str, &str); 2] = [(" to the DSN's user", " TO"), ("ALTER ROLE ...", "ALTER ROLE")];

pub async fn insert_db_user_into_advice(source: &SourceConfig, findings: &mut [Finding]) {
    let has_phrase = |finding: &Finding| PHRASES.iter().any(|(phrase, _)| finding.to_string().contains(phrase));
    if !findings.iter().any(has_phrase) {
        return;
    }
    let Some(account) = super::of(source).query_account().await else {
        return;
    };
    for finding in findings {
        let fill = |text: String, (phrase, sql)| text.replace(phrase, &format!("{sql} {account}"));
        finding.diagnosis = Diagnosis::from_message(PHRASES.into_iter().fold(finding.diagnosis.to_string(), fill));
    }
}
