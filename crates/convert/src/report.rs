//! The conversion report, which tells the user how each connector option was handled.

use std::fmt;

use serde::Serialize;

/// How the conversion handled a connector option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum OptionOutcome {
    /// The option was carried over into the pipeline file.
    Taken,
    /// The option is not needed, because tailpost gives the same result without it.
    NotNeeded,
    /// tailpost behaves differently from the connector for this option.
    Different,
    /// The pipeline file is complete, but the user must do a step before the first start.
    BeforeStart,
    /// The option cannot be converted, and the user must handle it by hand.
    NotPossible,
    /// The converter does not know the option.
    Unknown,
}

impl OptionOutcome {
    const ALL: [Self; 6] = [
        Self::Taken,
        Self::NotNeeded,
        Self::Different,
        Self::BeforeStart,
        Self::NotPossible,
        Self::Unknown,
    ];

    fn heading(self) -> &'static str {
        match self {
            Self::Taken => "taken over",
            Self::NotNeeded => "not needed here",
            Self::Different => "different here",
            Self::BeforeStart => "to do before the first start",
            Self::NotPossible => "not possible: to be done by hand",
            Self::Unknown => "unknown, and left out",
        }
    }
}

/// The report entry for one option. Its text says where the option went, why it is not needed, how tailpost differs, or
/// what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReportEntry {
    pub option: String,
    pub outcome: OptionOutcome,
    pub text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConversionReport {
    entries: Vec<ReportEntry>,
}

impl ConversionReport {
    pub(super) fn add(&mut self, outcome: OptionOutcome, option: impl Into<String>, text: impl Into<String>) {
        let entry = ReportEntry {
            option: option.into(),
            outcome,
            text: text.into(),
        };
        if !self.entries.contains(&entry) {
            self.entries.push(entry);
        }
    }

    /// Whether the option is already reported as impossible to convert or as unknown.
    pub(super) fn needs_manual_work(&self, option: &str) -> bool {
        let is_open =
            |entry: &ReportEntry| matches!(entry.outcome, OptionOutcome::NotPossible | OptionOutcome::Unknown);
        self.entries
            .iter()
            .any(|entry| entry.option == option && is_open(entry))
    }

    /// Removes the entries that report this option as carried over.
    pub(super) fn remove_converted_entries(&mut self, option: &str) {
        self.entries
            .retain(|entry| entry.option != option || entry.outcome != OptionOutcome::Taken);
    }

    /// Returns the entries in the order in which they were added.
    pub fn entries(&self) -> &[ReportEntry] {
        &self.entries
    }

    /// Whether the pipeline file is usable without manual changes.
    pub fn is_complete(&self) -> bool {
        let is_open =
            |entry: &ReportEntry| matches!(entry.outcome, OptionOutcome::NotPossible | OptionOutcome::Unknown);
        !self.entries.iter().any(is_open)
    }
}

impl fmt::Display for ConversionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for outcome in OptionOutcome::ALL {
            let entries: Vec<&ReportEntry> = self.entries.iter().filter(|entry| entry.outcome == outcome).collect();
            if entries.is_empty() {
                continue;
            }
            writeln!(f, "{} ({})", outcome.heading(), entries.len())?;
            for entry in entries {
                writeln!(f, "  {}: {}", entry.option, entry.text)?;
            }
        }
        Ok(())
    }
}
