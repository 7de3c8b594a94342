//! Sets up logging to standard error.

use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;

/// Earlier names of modules, which log filters may still use, with their next names. A later line may move them again.
const MOVED: &[(&str, &str)] = &[
    ("audit", "stores::audit"),
    ("checkpoint", "stores::checkpoints"),
    ("checkpoint::saver", "relay::saver"),
    ("http_client", "clients::http"),
    ("letters", "stores::dead_letters"),
    ("processor", "processors"),
    ("schema_registry", "clients::schema_registry"),
    ("sequences", "stores::sequences"),
    ("sink", "sinks"),
    ("sink::http", "sinks::engine"),
    ("sink::kafka", "clients::kafka"),
    ("source", "sources"),
    ("telemetry", "observe"),
    ("telemetry::otlp", "clients::otlp"),
    ("tls", "clients::tls"),
    ("model::finding", "model::report::finding"),
    ("model::status", "status"),
    ("model::trace", "status::trace"),
    ("processors::sieve", "processors::replay_filter"),
    ("relay::census", "supervisor::census"),
    ("relay::claim", "supervisor::claim"),
    ("relay::connect", "supervisor::connect"),
    ("relay::optional_sink", "supervisor::optional_sink"),
    ("relay::relays", "supervisor::relays"),
    ("relay::replay", "supervisor::replay"),
    ("relay::saver", "supervisor::saver"),
    ("relay::session", "supervisor::session"),
    ("relay::supervise", "supervisor"),
    ("relay::tail", "supervisor::tail"),
    ("relay::upkeep", "supervisor::upkeep"),
    ("sinks::kafka::committing", "sinks::kafka::exactly_once::committing"),
    ("sinks::kafka::reach", "sinks::kafka::diagnosis::reachability"),
    ("sources::mysql::coverage", "sources::mysql::monitor::coverage"),
    ("sources::mysql::session", "sources::mysql::start::session"),
    ("sources::mysql::setup", "sources::mysql::start::setup"),
    ("sources::mysql::stored", "sources::mysql::table_access"),
    ("sources::mysql::tables", "sources::mysql::assemble::tables"),
    (
        "sources::postgres::choice",
        "sources::postgres::connection::server_choice",
    ),
    ("sources::postgres::link", "sources::postgres::stream::socket"),
    ("sources::postgres::ownership", "sources::postgres::start::ownership"),
    (
        "sources::postgres::replay_slot",
        "sources::postgres::monitor::replay_slot",
    ),
    ("sources::postgres::session", "sources::postgres::start::session"),
    (
        "sources::postgres::slot_creation",
        "sources::postgres::start::slot_creation",
    ),
    (
        "sources::postgres::table_watch",
        "sources::postgres::monitor::table_watch",
    ),
    ("sources::stored", "sources::table_access"),
    ("clients::aws::search", "clients::aws::credential_search"),
    ("clients::kafka::asking", "clients::kafka::bootstrap_state"),
    (
        "clients::kafka::group::exchange",
        "clients::kafka::group::file_comparer",
    ),
    ("clients::redis::uncopied", "clients::redis::unreplicated_writes"),
    ("relay::search", "relay::refusal_search"),
    ("relay::turns", "relay::main_loop"),
    ("sinks::engine::dropped", "sinks::engine::dropped_duplicates"),
    ("sinks::worker", "sinks::writer_thread"),
    ("sources::backfill::diversion", "sources::backfill::log_redirect"),
    ("sources::backfill::reading", "sources::backfill::row_sender"),
    ("sources::capture", "sources::table_coverage"),
    ("sources::cleanup::give_up", "sources::cleanup::delete_unpublished"),
    (
        "sources::mysql::history::decide",
        "sources::mysql::history::choose_columns",
    ),
    (
        "sources::postgres::assemble::mistakes",
        "sources::postgres::assemble::message_warnings",
    ),
    ("stores::audit::book", "stores::audit::shared_log"),
    ("stores::audit::journal", "stores::audit::handles"),
    ("stores::delivered::book", "stores::delivered::note_store"),
    ("stores::delivered::keeper", "stores::delivered::store_task"),
    ("supervisor::census", "supervisor::metric_tasks"),
    ("supervisor::optional_sink", "supervisor::several_sinks::optional_sink"),
    ("supervisor::saver", "supervisor::checkpoint_saver"),
    ("cli::progress", "cli::shared::progress"),
    ("supervisor::replay", "readers::replay"),
    ("supervisor::tail", "readers::tail"),
    ("cli::run::signals", "cli::shared::signals"),
    ("cli::verify::reencoder", "readers::comparison::reencoder"),
];

/// The place of each layer that is outside the binary's crate. A log filter names a layer without its crate, as in
/// `tailpost::relay`. A part that has a place of its own comes after its layer.
const LAYERS: &[(&str, &str)] = &[
    ("model", "tailpost_core"),
    ("config", "tailpost_config"),
    ("status", "tailpost_core::status"),
    ("json", "tailpost_json"),
    ("encoding", "tailpost_encoding"),
    ("clients", "tailpost_clients"),
    ("stores", "tailpost_stores"),
    ("sources", "tailpost_source"),
    ("sources::backfill", "tailpost_backfill"),
    ("sources::cleanup", "tailpost_cleanup"),
    ("sources::database", "tailpost_factories::sources"),
    ("sources::mongodb", "tailpost_source_mongodb"),
    ("sources::mysql", "tailpost_source_mysql"),
    ("sources::mysql::binlog", "tailpost_binlog::events"),
    ("sources::mysql::rows", "tailpost_binlog::rows"),
    ("sources::postgres", "tailpost_source_postgres"),
    ("sources::sql", "tailpost_sql"),
    ("sinks", "tailpost_sink"),
    ("sinks::any", "tailpost_factories::sinks"),
    ("sinks::http", "tailpost_sink_http"),
    ("sinks::kafka", "tailpost_sink_kafka"),
    ("sinks::lines", "tailpost_sink_file"),
    ("sinks::queues", "tailpost_sink_queues"),
    ("sinks::read_back", "tailpost_readers::read_back"),
    ("processors", "tailpost_processors"),
    ("relay", "tailpost_relay::relay"),
    ("supervisor", "tailpost_relay::supervisor"),
    ("readers", "tailpost_readers"),
    ("convert", "tailpost_convert"),
    ("observe", "tailpost_observe"),
];

/// Switches off the logs of client libraries, unless a filter names them. They repeat tailpost's own messages, and at
/// the lower levels they can show payloads and credentials.
const QUIET_CLIENTS: &str = "async_nats=off,lapin=off,amq_protocol=off,reqsign=off,tokio_postgres=off";

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging; `TAILPOST_LOG` takes a filter such as `debug` or `tailpost::sources=trace`, `info` by default.
pub fn start(format: LogFormat) {
    // Turn off librdkafka's own log: it repeats for as long as a broker is down, and the sink logs the important errors
    // itself.
    let default = "info,librdkafka=off,rdkafka=off";
    let filter = std::env::var("TAILPOST_LOG").ok();
    let filter = filter.and_then(|filter| {
        let filter = name_crates(&add_renamed_module_directives(&filter));
        EnvFilter::try_new(format!("{QUIET_CLIENTS},{filter}")).ok()
    });
    let filter = filter.unwrap_or_else(|| EnvFilter::new(format!("{QUIET_CLIENTS},{default}")));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr);
    // If logging is already set up in this process, the first setup stays in effect.
    let _ = match format {
        LogFormat::Text => lines
            .with_ansi(io::stderr().is_terminal())
            .with_target(false)
            .try_init(),
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .try_init(),
    };
}

/// Rewrites each directive for a layer, so that it names the crates of the layer and of its parts.
fn name_crates(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let path = directive.trim().strip_prefix("tailpost::").unwrap_or_default();
        let (module, rest) = path.split_at(path.find(['=', '[']).unwrap_or(path.len()));
        let own = LAYERS
            .iter()
            .rev()
            .find_map(|(name, place)| strip_module_prefix(module, name).map(|below| format!("{place}{below}{rest}")));
        directives.push((module.len(), own.unwrap_or_else(|| directive.to_owned())));
        let parts = LAYERS
            .iter()
            .filter(|(name, _)| strip_module_prefix(name, module).is_some_and(|below| !below.is_empty()));
        directives.extend(parts.map(|(_, place)| (module.len(), format!("{place}{rest}"))));
    }
    // The last directive for a module wins, so the one that named it most exactly must come last.
    directives.sort_by_key(|(exactness, _)| *exactness);
    Vec::from_iter(directives.into_iter().map(|(_, directive)| directive)).join(",")
}

/// Adds a directive with the present name for each directive that names a module by an earlier one.
fn add_renamed_module_directives(filter: &str) -> String {
    let mut directives: Vec<String> = filter.split(',').map(str::to_owned).collect();
    for (earlier, next) in MOVED {
        let mut moved: Vec<_> = directives
            .iter()
            .filter_map(|directive| directive_for_moved_module(directive, earlier, next))
            .collect();
        // The last directive for a module wins, so the one that named it most exactly must come last.
        moved.sort_by_key(|(exactness, _)| *exactness);
        directives.extend(moved.into_iter().map(|(_, directive)| directive));
    }
    directives.join(",")
}

/// The directive for the module's next name, and the length of the name in the given one. `None` if the move does not
/// affect the directive.
fn directive_for_moved_module(directive: &str, earlier: &str, next: &str) -> Option<(usize, String)> {
    let path = directive.trim().strip_prefix("tailpost::")?;
    let (module, rest) = path.split_at(path.find(['=', '[']).unwrap_or(path.len()));
    // A filter for a module also meant the parts that have moved out of it.
    let has_left = strip_module_prefix(earlier, module).is_some() && strip_module_prefix(next, module).is_none();
    let below = strip_module_prefix(module, earlier).or(has_left.then_some(""))?;
    Some((module.len(), format!("tailpost::{next}{below}{rest}")))
}

fn strip_module_prefix<'a>(path: &'a str, module: &str) -> Option<&'a str> {
    path.strip_prefix(module)
        .filter(|below| below.is_empty() || below.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_filter_names_a_layer_without_its_crate() {
        for (filter, module, is_enabled) in [
            ("tailpost=trace", module_path!(), true),
            ("tailpost::observe::logs", module_path!(), true),
            (
                "warn, tailpost::sources=trace",
                "tailpost_source_postgres::stream",
                true,
            ),
            ("tailpost::sources=trace", "tailpost_backfill::row_sender", true),
            (
                "tailpost::sources=trace",
                "tailpost_factories::sources::dev_source",
                true,
            ),
            (
                "tailpost::sources::mysql::stream=trace",
                "tailpost_source_mysql::stream",
                true,
            ),
            ("tailpost::sources::mysql=trace", "tailpost_source_postgres", false),
            (
                "tailpost::sinks::kafka=off,tailpost::sinks=trace",
                "tailpost_sink_kafka",
                false,
            ),
            (
                "tailpost::sinks::kafka=off,tailpost::sinks=trace",
                "tailpost_sink_http",
                true,
            ),
            (
                "tailpost::relay=trace",
                "tailpost_relay::supervisor::checkpoint_saver",
                true,
            ),
            ("tailpost::source=trace", "tailpost_source_mysql", true),
            ("tailpost::sources=trace", "tailpost_sink_kafka", false),
            ("tailpost=trace,tailpost::stores=off", "tailpost_stores::audit", false),
            ("tailpost::cli=trace", "tailpost::cli::run", true),
        ] {
            let rewritten = name_crates(&add_renamed_module_directives(filter));
            let targets: tracing_subscriber::filter::Targets = rewritten.parse().unwrap();
            assert_eq!(
                targets.would_enable(module, &tracing::Level::TRACE),
                is_enabled,
                "{filter}"
            );
        }
    }

    #[test]
    fn relay_log_filter_directives_also_apply_to_the_supervisor_modules() {
        let filter = add_renamed_module_directives("tailpost::relay::saver=off,tailpost::relay=debug");
        let targets: tracing_subscriber::filter::Targets = filter.parse().unwrap();
        assert!(targets.would_enable("tailpost::supervisor::session", &tracing::Level::DEBUG));
        assert!(!targets.would_enable("tailpost::supervisor::saver", &tracing::Level::ERROR));
    }

    #[test]
    fn a_log_filter_may_use_the_former_name_of_a_module() {
        for (filter, added) in [
            ("debug,tailpost::sinks=trace,tailpost::sources=off", ""),
            (
                "tailpost::source::mysql::session=off",
                ",tailpost::sources::mysql::session=off,tailpost::sources::mysql::start::session=off",
            ),
            ("tailpost::source=trace", ",tailpost::sources=trace"),
            ("warn,tailpost::source::mysql", ",tailpost::sources::mysql"),
            (
                "tailpost::sink=debug",
                ",tailpost::sinks=debug,tailpost::sinks::engine=debug,tailpost::clients::kafka=debug",
            ),
        ] {
            assert_eq!(add_renamed_module_directives(filter), format!("{filter}{added}"));
        }
    }
}
