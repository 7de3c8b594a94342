//! Verifies that the lines of an audit log are unchanged, complete and in order, and reports the first fault. Does no
//! I/O.

use super::chain::{CONTINUES, ChainLink, HashChainHead, LineHash};

/// A fault that verification found in a line of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineFault {
    #[error("torn: the line is truncated; found {bytes} bytes without a line break, expected a whole line")]
    Torn { bytes: usize },
    #[error("changed: the line does not end with the fields `seq`, `prev` and `hash` of an audit log line")]
    NoLink,
    #[error("changed: found hash {found} in the line, expected {expected} from its content")]
    Changed { found: LineHash, expected: LineHash },
    #[error("missing: found line {found} of the chain, expected line {expected}")]
    Missing { found: u64, expected: u64 },
    #[error("reordered: found line {found} of the chain, expected line {expected}")]
    Reordered { found: u64, expected: u64 },
    #[error("the line does not link to the previous line: found `prev` {found}, expected {expected}")]
    Unlinked { found: LineHash, expected: LineHash },
}

impl LineFault {
    /// The fault's name in JSON output.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Torn { .. } => "torn",
            Self::NoLink | Self::Changed { .. } => "changed",
            Self::Missing { .. } => "missing",
            Self::Reordered { .. } => "reordered",
            Self::Unlinked { .. } => "unlinked",
        }
    }
}

/// Verifies an audit log line by line, up to the first fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditVerifier<P> {
    /// The first line's sequence number, and the hash of the line before it. Earlier lines were not verified.
    first: Option<HashChainHead>,
    /// The sequence number and hash of the last valid line.
    last: HashChainHead,
    lines: u64,
    fault: Option<(P, LineFault)>,
}

impl<P> Default for AuditVerifier<P> {
    fn default() -> Self {
        Self {
            first: None,
            last: HashChainHead::NONE,
            lines: 0,
            fault: None,
        }
    }
}

impl<P> AuditVerifier<P> {
    /// Verifies the next line, which must include its line break if it has one. `place` is the line's location,
    /// reported with a fault.
    pub fn verify_next_line(&mut self, place: P, line: &[u8]) {
        match &mut self.fault {
            None => match self.verify_line(line) {
                Ok(()) => self.lines += 1,
                Err(fault) => self.fault = Some((place, fault)),
            },
            // If the line that was reported as missing appears later, report it as reordered instead.
            Some((_, fault @ LineFault::Missing { .. })) => {
                let LineFault::Missing { found, expected } = *fault else {
                    return;
                };
                let link = line.strip_suffix(b"\n").and_then(ChainLink::parse);
                if link.is_some_and(|link| link.head.seq == expected) {
                    *fault = LineFault::Reordered { found, expected };
                }
            }
            Some(_) => {}
        }
    }

    fn verify_line(&mut self, line: &[u8]) -> Result<(), LineFault> {
        let Some(whole) = line.strip_suffix(b"\n") else {
            return Err(LineFault::Torn { bytes: line.len() });
        };
        let ChainLink { head, prev, computed } = ChainLink::parse(whole).ok_or(LineFault::NoLink)?;
        if head.hash != computed {
            return Err(LineFault::Changed {
                found: head.hash,
                expected: computed,
            });
        }
        // Verification may start in the middle of the hash chain, but only at a file whose first line says that it
        // continues another file.
        let begins_later = self.first.is_none() && whole.starts_with(CONTINUES);
        let expected = self.last.seq.saturating_add(1);
        if !begins_later {
            match head.seq {
                found if found > expected => return Err(LineFault::Missing { found, expected }),
                found if found < expected => return Err(LineFault::Reordered { found, expected }),
                _ if prev != self.last.hash => {
                    let expected = self.last.hash;
                    return Err(LineFault::Unlinked { found: prev, expected });
                }
                _ => {}
            }
        }
        self.first.get_or_insert(HashChainHead {
            seq: head.seq,
            hash: prev,
        });
        self.last = head;
        Ok(())
    }

    /// The sequence number of the first verified line, and the hash of the line before it.
    pub fn chain_start(&self) -> Option<HashChainHead> {
        self.first
    }

    /// The sequence number and hash of the last valid line.
    pub fn last_valid_head(&self) -> HashChainHead {
        self.last
    }

    /// The number of valid lines before the first fault.
    pub fn valid_line_count(&self) -> u64 {
        self.lines
    }

    /// The first fault found in the audit log, with the location of its line.
    pub fn fault(&self) -> Option<&(P, LineFault)> {
        self.fault.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn chain(bodies: &[String]) -> Vec<Vec<u8>> {
        let mut head = HashChainHead::NONE;
        let line = |body: &String| {
            let mut line = format!("{{\"a\":{body:?}").into_bytes();
            head.finish_line_with_chain_fields(&mut line, 0);
            line
        };
        bodies.iter().map(line).collect()
    }

    fn verified(lines: &[Vec<u8>]) -> AuditVerifier<usize> {
        let mut verifier = AuditVerifier::default();
        for (index, line) in lines.iter().enumerate() {
            verifier.verify_next_line(index, line);
        }
        verifier
    }

    fn fault(lines: &[Vec<u8>]) -> Option<(usize, &'static str)> {
        verified(lines).fault().map(|(at, fault)| (*at, fault.kind()))
    }

    fn bodies() -> impl Strategy<Value = Vec<String>> {
        prop::collection::vec("[a-z\"{,]{0,6}", 3..9)
    }

    proptest! {
        #[test]
        fn an_unmodified_audit_log_passes_verification(bodies in bodies()) {
            let lines = chain(&bodies);
            let verifier = verified(&lines);
            prop_assert_eq!(verifier.fault(), None);
            prop_assert_eq!(verifier.valid_line_count(), lines.len() as u64);
            prop_assert_eq!(verifier.last_valid_head().seq, lines.len() as u64);
        }

        /// This also holds for the last line, although no later line refers to its hash.
        #[test]
        fn verification_reports_the_line_of_any_changed_byte(bodies in bodies(), at: prop::sample::Index, byte: prop::sample::Index, bit in 0..8u32) {
            let mut lines = chain(&bodies);
            let at = at.index(lines.len());
            let byte = byte.index(lines[at].len());
            lines[at][byte] ^= 1 << bit;
            // Split the lines again, as when reading a file: the change can add or remove a line break.
            let text = lines.concat();
            let split: Vec<Vec<u8>> = text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
            let found = fault(&split);
            prop_assert_eq!(found.map(|(line, _)| line), Some(at), "{:?}", found);
        }

        #[test]
        fn a_deleted_line_is_reported_as_missing(bodies in bodies(), at: prop::sample::Index) {
            let mut lines = chain(&bodies);
            // A missing last line cannot be detected.
            let at = at.index(lines.len() - 1);
            lines.remove(at);
            prop_assert_eq!(fault(&lines), Some((at, "missing")));
        }

        #[test]
        fn two_swapped_lines_are_reported_as_reordered(bodies in bodies(), one: prop::sample::Index, other: prop::sample::Index) {
            let mut lines = chain(&bodies);
            let (one, other) = (one.index(lines.len()), other.index(lines.len()));
            prop_assume!(one != other);
            lines.swap(one, other);
            prop_assert_eq!(fault(&lines), Some((one.min(other), "reordered")));
        }

        #[test]
        fn a_duplicated_line_is_reported_as_reordered(bodies in bodies(), at: prop::sample::Index) {
            let mut lines = chain(&bodies);
            let at = at.index(lines.len());
            lines.insert(at, lines[at].clone());
            prop_assert_eq!(fault(&lines), Some((at + 1, "reordered")));
        }
    }

    #[test]
    fn a_rehashed_line_breaks_the_link_of_the_next_line() {
        let words = ["a", "b", "c"].map(str::to_owned);
        let mut lines = chain(&words);
        let mut head = HashChainHead::NONE;
        lines[0] = b"{\"a\":\"x\"".to_vec();
        head.finish_line_with_chain_fields(&mut lines[0], 0);
        assert_eq!(fault(&lines), Some((1, "unlinked")));
    }

    #[test]
    fn a_truncated_log_is_reported() {
        let mut lines = chain(&["a", "b"].map(str::to_owned));
        lines[1].pop();
        assert_eq!(fault(&lines), Some((1, "torn")));
        lines.pop();
        let verifier = verified(&lines);
        assert_eq!((verifier.fault(), verifier.valid_line_count()), (None, 1));
    }

    #[test]
    fn a_log_may_start_mid_chain_only_with_a_continuation_line() {
        let mut lines = chain(&["a", "b"].map(str::to_owned));
        let mut head = verified(&lines).last_valid_head();
        let mut opening = [CONTINUES, br#""l.1""#].concat();
        head.finish_line_with_chain_fields(&mut opening, 0);
        lines.push(opening);
        assert_eq!(fault(&lines), None);
        let verifier = verified(&lines[2..]);
        assert_eq!((verifier.fault(), verifier.valid_line_count()), (None, 1));
        assert_eq!(verifier.chain_start().unwrap().seq, 3);
        assert_eq!(fault(&lines[1..]), Some((0, "missing")));
    }
}
