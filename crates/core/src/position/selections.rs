//! The patterns with which a pipeline has run. A replay knows from them which events the pipeline cannot have published.

use serde::{Deserialize, Serialize};

use crate::scope::Scope;

/// A checkpoint must stay small, also if two machines with different files take turns.
const MAX_PERIODS: usize = 8;

/// The last selections of a pipeline, oldest first. Times are microseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SelectionHistory(Vec<SelectionPeriod>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SelectionPeriod {
    since_us: i64,
    scope: Scope,
}

impl SelectionHistory {
    /// The history after a start.
    pub fn with_current_patterns(&self, scope: &Scope, since_us: i64) -> Self {
        let mut periods = self.0.clone();
        if periods.last().is_none_or(|last| last.scope != *scope) {
            periods.push(SelectionPeriod {
                since_us,
                scope: scope.clone(),
            });
        }
        Self(periods.split_off(periods.len().saturating_sub(MAX_PERIODS)))
    }

    /// The patterns that the pipeline had at some time after `since_us`, and has no longer.
    pub fn patterns_dropped_after(&self, since_us: i64) -> Scope {
        let changes = self.0.iter().zip(self.0.iter().skip(1));
        let earlier = changes
            .filter(|(_, next)| next.since_us > since_us)
            .fold(Scope::default(), |all, (period, _)| all.union(&period.scope));
        self.0
            .last()
            .map(|last| earlier.difference(&last.scope))
            .unwrap_or_default()
    }

    /// The time of the first scope that passes the test, or `now_us` if the pipeline has never had one. `None` if it may
    /// always have had one.
    pub fn first_selected_at_us(&self, selects: impl Fn(&Scope) -> bool, now_us: i64) -> Option<i64> {
        match self.0.iter().position(|period| selects(&period.scope)) {
            Some(at) => (at > 0).then(|| self.0[at].since_us),
            None => (1..MAX_PERIODS).contains(&self.0.len()).then_some(now_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One start for each list of prefixes, at the times 0, 1, 2 and so on.
    fn history(starts: &[&str]) -> SelectionHistory {
        starts
            .iter()
            .zip(0..)
            .fold(SelectionHistory::default(), |history, (prefixes, since_us)| {
                let scope = Scope {
                    prefixes: prefixes.split(' ').map(str::to_owned).collect(),
                    ..Scope::default()
                };
                history.with_current_patterns(&scope, since_us)
            })
    }

    #[test]
    fn a_removed_and_restored_pattern_counts_as_neither_added_nor_dropped() {
        let history = history(&["a b c", "a b c", "a", "a b d"]);
        let added = |name: &str| history.first_selected_at_us(|scope| scope.prefixes.contains(name), 9);
        assert_eq!(["a", "b", "d", "e"].map(added), [None, None, Some(3), Some(9)]);
        assert_eq!(history.patterns_dropped_after(1).to_string(), "prefix `c`");
        assert!(history.patterns_dropped_after(2).is_empty());
    }

    #[test]
    fn the_history_of_selected_tables_stays_bounded_across_restarts_and_config_changes() {
        assert_eq!(history(&["a"; 20]).0.len(), 1);
        assert_eq!(history(&["a", "b"].repeat(20)).0.len(), MAX_PERIODS);
    }
}
