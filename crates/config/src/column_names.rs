//! Reads the meaning of a column from its name.

use crate::lowercase_alphanumerics;
use crate::pipeline::column_names_match_loosely;

/// Words around a column's name that do not change its meaning, as in `event_payload_json`.
const PREFIXES: &str = "event message msg outbox domainevent integrationevent kafka mq nats amqp ce record \
    target destination serialized raw json broker rabbit rabbitmq pubsub sns sqs evt notification command \
    txt nam num ind dat idt";
const SUFFIXES: &str = "json jsonb text bytes blob base64 utc str string bin binary xml";

/// The words for a sent row, in the name of a column or as a status. The clearest come first.
pub const SENT: &str = "sent published dispatched delivered relayed forwarded produced emitted processed completed handled \
    acked finished done success succeeded successful complete ok";
/// Further parts of the names of the columns with the time of sending.
const SENDING_TIMES: &str = "sendtime senddate publishtime publishdate dispatchtime processtime completion deletedat";

/// Whether a name is one of `names`, also with a usual prefix or suffix.
pub fn matches_any_ignoring_affixes(name: &str, names: &str) -> bool {
    let name = lowercase_alphanumerics(name);
    let mut stems = vec![name.as_str()];
    stems.extend(SUFFIXES.split(' ').filter_map(|suffix| name.strip_suffix(suffix)));
    stems.into_iter().any(|stem| {
        let mut prefixes = names.split(' ').filter_map(|listed| stem.strip_suffix(listed));
        // `target_id` and `record_type` describe another thing than the event.
        let is_reference = [
            "targetid",
            "targettype",
            "targetname",
            "recordid",
            "destinationid",
            "destinationtype",
        ]
        .contains(&stem);
        prefixes.any(|prefix| prefix.is_empty() || (!is_reference && PREFIXES.split(' ').any(|usual| usual == prefix)))
    })
}

pub fn name_contains_any_part(name: &str, parts: &str) -> bool {
    let name = lowercase_alphanumerics(name);
    parts.split(' ').any(|part| name.contains(part))
}

pub fn is_status_name(name: &str) -> bool {
    matches_any_ignoring_affixes(name, "status state statusname statuscode statusid")
        || (name_contains_any_part(name, "status state")
            && name_contains_any_part(name, "publi deliver send sent dispatch process relay"))
}

pub fn is_sent_flag_name(name: &str) -> bool {
    let name = lowercase_alphanumerics(name);
    let word = name.trim_start_matches("is").trim_end_matches("flag");
    matches_any_ignoring_affixes(word, SENT) || word.starts_with("sentto") || word.starts_with("publishedto")
}

/// Parts of the names of the columns with the time of sending. The clearest come first.
pub fn sending_time_words() -> impl Iterator<Item = &'static str> {
    let words = SENT.split(' ').take_while(|word| *word != "done");
    words.chain(SENDING_TIMES.split(' '))
}

/// Whether a poller may mark a sent row in this column, if its type fits too.
pub fn may_be_sent_mark(name: &str) -> bool {
    is_status_name(name)
        || is_sent_flag_name(name)
        || sending_time_words().any(|word| name_contains_any_part(name, word))
}

/// Whether a poller would hold an event back until the time in this column. Only whole names count, because
/// `flight_delayed_until` is the application's own data.
pub fn is_due_time_name(name: &str) -> bool {
    const VERBS: &str = "available delay delayed deliver dispatch due emit execute fire process publish run schedule \
        scheduled send trigger visible";
    const OTHERS: &str = "availablefrom delayuntil delayeduntil notbefore scheduledfor scheduledtime";
    let name = lowercase_alphanumerics(name);
    let verb = name.strip_suffix("at").or_else(|| name.strip_suffix("after"));
    match verb {
        Some(verb) => VERBS.split(' ').any(|known| known == verb),
        None => OTHERS.split(' ').any(|known| known == name),
    }
}

/// Whether a poller would drop an event after the time in this column.
pub fn is_expiry_name(name: &str) -> bool {
    const NAMES: &str = "expireat expires expiresat expireson expiration expirationat expirationdate expirationtime \
        expiry expiryat expirydate expirytime notafter validuntil";
    NAMES.split(' ').any(|known| column_names_match_loosely(known, name))
}
