//! Splits a DSN as it is written in the pipeline file, with its `${...}` placeholders still unresolved.

use super::syntax::{DsnSetting, parse_key_value_settings, parse_url_settings};
use crate::syntax::placeholder::{TextSegment, split_into_segments};

/// Characters that enclose a placeholder's number while the DSN is split. They are not separators in any DSN.
const MARKS: [char; 2] = ['\u{E000}', '\u{E001}'];

/// Returns the DSN's settings as names and values, with placeholders unchanged. A URL also has the setting `scheme`.
/// Returns `None` if the DSN cannot be split; any piece of it may then be part of the password.
pub fn parse_unexpanded_settings(dsn: &str) -> Option<Vec<(String, String)>> {
    let segments = split_into_segments(dsn).ok()?;
    let marked: String = segments
        .iter()
        .enumerate()
        .map(|(number, segment)| match segment {
            TextSegment::Literal(text) => text.clone(),
            TextSegment::Placeholder(_) => format!("{}{number}{}", MARKS[0], MARKS[1]),
        })
        .collect();
    let written = |text: &str| {
        let mut text = text.to_owned();
        for (number, segment) in segments.iter().enumerate() {
            if let TextSegment::Placeholder(inside) = segment {
                text = text.replace(&format!("{}{number}{}", MARKS[0], MARKS[1]), &format!("${{{inside}}}"));
            }
        }
        text
    };
    let marked = super::rewrites::normalize_jdbc_url(&marked);
    let (scheme, settings) = match marked.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), parse_url_settings(rest, "").ok()?),
        None => (None, parse_key_value_settings(&marked, "").ok()?),
    };
    let settings = settings.into_iter().map(|DsnSetting { name, value, .. }| {
        let value = String::from_utf8(value).ok()?;
        Some((written(&name), written(&value)))
    });
    let scheme = scheme.map(|scheme| Some(("scheme".to_owned(), written(scheme))));
    scheme.into_iter().chain(settings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(dsn: &str) -> Option<String> {
        let settings = parse_unexpanded_settings(dsn)?;
        let settings: Vec<_> = settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        Some(settings.join(" "))
    }

    #[test]
    fn splitting_a_dsn_into_settings_leaves_placeholders_unexpanded() {
        let cases = [
            (
                "postgres://u:${file:/run/secrets/p@ss}@${H:-db}:${env:PORT},b/d?sslmode=${M}",
                "scheme=postgres user=u password=${file:/run/secrets/p@ss} host=${H:-db},b port=${env:PORT}, dbname=d \
                 sslmode=${M}",
            ),
            ("mysql://u@db", "scheme=mysql user=u host=db"),
            (
                r"host=db password='a\'b ${A B}' dbname=${D}",
                "host=db password=a'b ${A B} dbname=${D}",
            ),
        ];
        for (dsn, expected) in cases {
            assert_eq!(settings(dsn).as_deref(), Some(expected), "{dsn}");
        }
        for dsn in [
            "${DSN}",
            "u:p@ss@db",
            "mysql://u:p@ss@db",
            "mysql://u:p/ss@db",
            "host=db password='x",
            "a${",
        ] {
            assert_eq!(settings(dsn), None, "{dsn}");
        }
    }
}
