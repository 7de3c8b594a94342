//! The keys at the top of a pipeline file, and the reading of a whole file.

use std::collections::BTreeMap;

use super::spec::{self, PipelineSpec};
use crate::document::{DocumentNode, NodeValue};
use crate::error::FileProblem;
use crate::key::description::KeyDescription;
use crate::key::{
    ConfigKey, ConfigValueParser, Section, SectionPart, ValueDescription, describe_text_format, free_form_mapping,
    keys, keyword_enum, mapping, non_empty_text, text, validated_text,
};
use crate::pipeline::Pipeline;
use crate::reader::{ApiVersion, ConfigField, ConfigReader, ReadResult};

keys! {
    struct FileKeys {
        /// The file's format; `deltaforge/v1` reads a file that was written for DeltaForge.
        api_version: () = api_version_parser().required().named("apiVersion"),
        /// The kind of the file.
        kind: () = keyword_enum([("Pipeline", ())]).required(),
        /// The pipeline's name and labels.
        metadata: PipelineMetadata = mapping(MetadataKeys::section().map_to_settings()).with_missing_key_hint("a mapping with a name").required(),
        /// The pipeline's settings.
        spec: PipelineSpec = mapping(spec::spec_section()).with_missing_key_hint("a mapping with source and sinks").required(),
    }
}

keys! {
    struct PipelineMetadata from MetadataKeys {
        /// The pipeline's unique name in its checkpoint, logs and metrics: at most 63 characters from `a-z 0-9 . _ -`.
        name: String = pipeline_name_parser().required(),
        /// The pipeline's owner, shown in each log line and in `tailpost_pipeline_info`.
        tenant: Option<String> = non_empty_text().optional(),
        /// Your own names and values, shown in the first log line and in the metrics.
        labels: BTreeMap<String, String> = text_map_parser().or_empty(),
        /// More names and values, shown like `labels`.
        annotations: BTreeMap<String, String> = text_map_parser().or_empty(),
    }
}

/// Describes the top-level keys of a pipeline file, and all keys below them.
pub(crate) fn describe_pipeline_file_keys() -> Vec<KeyDescription> {
    FileKeys::section().descriptions()
}

thread_local! {
    /// Building the descriptions of all keys takes longer than reading a file, and a directory can have hundreds of
    /// files.
    static FILE: ConfigValueParser<FileKeys> = mapping(FileKeys::section());
}

/// Reads a whole pipeline file. Violations are recorded in `reader`.
pub(crate) fn read_pipeline(reader: &mut ConfigReader<'_>, root: &DocumentNode) -> ReadResult<Pipeline> {
    let root = ConfigField::root(root);
    if matches!(root.node.value, NodeValue::Null) {
        return Err(reader.report_at_value(&root, FileProblem::Empty));
    }
    let keys = FILE.with(|file| file.read(reader, &root))?;
    keys.api_version.value?;
    keys.kind.value?;
    let (metadata, spec) = (keys.metadata.value?, keys.spec.value?);
    Ok(Pipeline {
        name: metadata.name,
        is_deltaforge_file: reader.is_deltaforge_file(),
        tenant: metadata.tenant,
        labels: metadata.labels,
        annotations: metadata.annotations,
        source: spec.source,
        processors: spec.processors,
        sink: spec.sink,
        further_sinks: spec.further_sinks,
        commit_policy: spec.commit_policy,
        errors: spec.errors,
        dead_letter: spec.dead_letter,
        audit: spec.audit,
        dispatches: spec.dispatches,
        checkpoint: spec.checkpoint,
        is_checkpoint_default: spec.is_checkpoint_default,
        checkpoint_suffix: String::new(),
        is_start_stated: reader.facts.is_start_stated,
        delivery: spec.delivery,
        restart: spec.restart,
        backfill: spec.backfill,
        existing_rows: spec.existing_rows,
        marks: spec.marks,
        cleanup: spec.cleanup,
        is_copy_for_further_sink: false,
        holds: spec.holds,
        refill: spec.refill,
        settings_checksum: 0,
    })
}

/// Sets the format in which the rest of the file is read.
fn api_version_parser() -> ConfigValueParser<()> {
    let versions = keyword_enum([
        ("tailpost/v1", ApiVersion::Tailpost),
        ("deltaforge/v1", ApiVersion::DeltaForge),
    ]);
    let version = versions.wrap_read_function(|reader, field, versions| {
        // Read the file as DeltaForge's even if its DeltaForge version is wrong, so that its keys are not all reported
        // as unknown.
        if matches!(&field.node.value, NodeValue::Text(text) if text.starts_with("deltaforge")) {
            reader.version = ApiVersion::DeltaForge;
        }
        reader.version = versions.read(reader, field)?;
        Ok(())
    });
    version.with_missing_key_hint("`tailpost/v1`")
}

fn pipeline_name_parser() -> ConfigValueParser<String> {
    const NAME: &str =
        "a name of at most 63 characters from a-z, 0-9, `.`, `_` and `-` that begins with a letter or digit";
    let name = validated_text(
        describe_text_format("name", "^[a-z0-9][a-z0-9._-]{0,62}$"),
        NAME,
        |name| {
            let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
            name.len() <= 63
                && name.bytes().next().is_some_and(plain)
                && name.bytes().all(|byte| plain(byte) || b"._-".contains(&byte))
        },
    );
    name.and_then(|reader, field, name| {
        reader.facts.pipeline_name.clone_from(&name);
        reader.facts.name_number = field.value;
        Ok(name)
    })
}

fn text_map_parser() -> ConfigValueParser<BTreeMap<String, String>> {
    free_form_mapping("`{name: text}`", text()).map(BTreeMap::from_iter)
}

/// A section whose only key is a required `config` mapping. `expected` describes that mapping for error messages.
pub(super) fn nest_under_required_config_key<T: 'static>(section: Section<T>, expected: &str) -> Section<T> {
    Section::from_key(
        mapping(section)
            .with_missing_key_hint(expected)
            .required()
            .named("config"),
    )
}

pub(super) const IGNORED: &str = "accepted, but has no effect in tailpost";

/// A DeltaForge key that has no effect in tailpost. It takes any value, and adds a note.
pub(super) fn define_ignored_deltaforge_key(name: &'static str) -> ConfigKey<()> {
    let anything = ConfigValueParser::new(ValueDescription::Anything, |reader, field| {
        reader.add_warning(field, IGNORED);
        Ok(())
    });
    anything.or_empty().named(name).only_in_deltaforge_files()
}
