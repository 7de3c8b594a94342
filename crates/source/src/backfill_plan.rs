//! The purpose and the settings of a backfill, whatever its database.

use tailpost_config::{BackfillConfig, ExistingRows, NamePattern, Pipeline, SourceConfig};
use tailpost_core::position::{BackfillScope, RowsBeforeGap};

use crate::replay::rows::RowReplay;

/// The rows to read before the log.
#[derive(Debug)]
pub struct BackfillPlan {
    pub source: SourceConfig,
    pub purpose: BackfillPurpose,
}

#[derive(Debug)]
pub enum BackfillPurpose {
    None,
    /// Publish the old rows, if the pipeline file asks for that.
    Pipeline(Box<Pipeline>),
    /// Publish the rows that a gap in the log may have had.
    Refill(Box<Pipeline>, RowsBeforeGap),
    Replay(Box<RowReplay>),
}

pub fn checksum_of_row_selection(backfill: &BackfillConfig) -> u32 {
    let texts = backfill
        .tables
        .iter()
        .map(NamePattern::as_str)
        .chain(backfill.condition.as_deref());
    crc32fast::hash(Vec::from_iter(texts).join("\n").as_bytes())
}

/// Whether the selection with this checksum is more than `where: "true"`.
pub fn leaves_rows_out(checksum: u32) -> bool {
    checksum != crc32fast::hash(BackfillConfig::EVERY_ROW.as_bytes())
}

/// The columns that the pipeline file names for the order of a table. `matches` compares a pattern with that table.
pub fn named_order(pipeline: &Pipeline, matches: impl Fn(&NamePattern) -> bool) -> &[String] {
    let applies = |backfill: &&BackfillConfig| backfill.tables.is_empty() || backfill.tables.iter().any(&matches);
    let backfill = pipeline.backfill.as_ref().filter(applies);
    backfill.map_or(&[], |backfill| &backfill.order_by)
}

impl BackfillPlan {
    /// The pipeline file's settings; `None` if it asks for no backfill.
    pub fn backfill_settings(&self) -> Option<&BackfillConfig> {
        match &self.purpose {
            BackfillPurpose::Pipeline(pipeline) => pipeline.backfill.as_ref(),
            BackfillPurpose::None | BackfillPurpose::Refill(..) | BackfillPurpose::Replay(_) => None,
        }
    }

    pub fn existing_rows_setting(&self) -> Option<ExistingRows> {
        match &self.purpose {
            BackfillPurpose::Pipeline(pipeline) => pipeline.existing_rows,
            BackfillPurpose::None | BackfillPurpose::Refill(..) | BackfillPurpose::Replay(_) => None,
        }
    }

    /// `None` for a reader beside the pipeline.
    pub fn to_refill_plan(&self, before: RowsBeforeGap) -> Option<Self> {
        let BackfillPurpose::Pipeline(pipeline) = &self.purpose else {
            return None;
        };
        Some(Self {
            source: self.source.clone(),
            purpose: BackfillPurpose::Refill(pipeline.clone(), before),
        })
    }

    /// The plan for the waiting rows of a first start; `None` if the pipeline file has decided about them.
    pub fn to_default_backfill_plan(&self) -> Option<Self> {
        let BackfillPurpose::Pipeline(pipeline) = &self.purpose else {
            return None;
        };
        (pipeline.backfill.is_none() && pipeline.existing_rows.is_none()).then(|| Self {
            source: self.source.clone(),
            purpose: BackfillPurpose::Pipeline(Box::new(Pipeline {
                backfill: Some(BackfillConfig::default()),
                ..Pipeline::clone(pipeline)
            })),
        })
    }

    /// Whether delivered rows can vanish from the wanted ones: a refill wants such rows, and a mark can come before the
    /// checkpoint.
    pub fn may_lose_rows_harmlessly(&self) -> bool {
        let BackfillPurpose::Pipeline(pipeline) = &self.purpose else {
            return true;
        };
        pipeline.marks.is_some()
    }

    /// A checksum of the settings that choose the rows.
    pub fn row_selection_settings_checksum(&self) -> Option<u32> {
        self.backfill_settings().map(checksum_of_row_selection)
    }

    pub fn replay_settings(&self) -> Option<&RowReplay> {
        match &self.purpose {
            BackfillPurpose::Replay(replay) => Some(replay),
            BackfillPurpose::None | BackfillPurpose::Pipeline(_) | BackfillPurpose::Refill(..) => None,
        }
    }

    /// The patterns that limit a backfill of this scope; empty if there is no limit.
    pub fn table_patterns(&self, scope: Option<&BackfillScope>) -> &[NamePattern] {
        let is_first = scope.is_none_or(|scope| scope.earlier.is_empty());
        self.backfill_settings()
            .filter(|_| is_first)
            .map_or(&[], |backfill| &backfill.tables)
    }
}
