//! Decides when a warm-up is complete.

/// A value counts as an improvement if it is below this fraction of the best value so far.
const FALLS: f64 = 0.95;
/// The warm-up ends after this many rounds in a row without improvement. A single round could be a disturbance.
const TIMEOUT: usize = 2;
/// Maximum number of rounds: on a shared machine, the value may never settle.
const ROUNDS: usize = 12;

/// Tracks whether a value such as CPU time or latency still falls from round to round, while a server's JIT compiler
/// works.
#[derive(Debug)]
pub struct Settling {
    best: f64,
    rounds: usize,
    since_best: usize,
}

impl Settling {
    pub fn new() -> Self {
        Self {
            best: f64::MAX,
            rounds: 0,
            since_best: 0,
        }
    }

    /// Adds a round's value. Returns false if the value has settled, or the round limit is reached.
    pub fn goes_on(&mut self, value: f64) -> bool {
        self.rounds += 1;
        self.since_best += 1;
        if value < FALLS * self.best {
            self.since_best = 0;
        }
        self.best = self.best.min(value);
        self.since_best < TIMEOUT && self.rounds < ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warm_up_ends_after_two_rounds_without_improvement() {
        let rounds = |values: &[f64]| {
            let mut settling = Settling::new();
            values.iter().take_while(|value| settling.goes_on(**value)).count() + 1
        };
        assert_eq!(rounds(&[6.0, 6.1, 3.0, 2.9, 3.1, 1.0]), 5);
        let falling: Vec<f64> = (0..20).map(|round| 0.5_f64.powi(round)).collect();
        assert_eq!(rounds(&falling), ROUNDS);
    }
}
