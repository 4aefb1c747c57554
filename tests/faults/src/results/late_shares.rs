//! How often each rule has late results, and whether that share has risen.
//!
//! The unit is a run, because one delay makes many answers of the same run late.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::guarantee_checker::CheckResults;
use crate::results::finding_class::FindingClass;

/// A rise is significant if chance would cause it less often than this.
const SIGNIFICANCE_LEVEL: f64 = 0.01;

#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LateShare {
    /// The runs in which the rule applied.
    runs: u32,
    late_runs: u32,
}

impl LateShare {
    /// Applies Fisher's exact test, one-sided. Unlike an approximation, it also works for a handful of runs.
    pub(crate) fn has_risen_from(self, recorded: Self) -> bool {
        let all_late = self.late_runs + recorded.late_runs;
        let chance_of = |late| {
            let ways = ln_binomial(self.runs, late) + ln_binomial(recorded.runs, all_late - late);
            (ways - ln_binomial(self.runs + recorded.runs, all_late)).exp()
        };
        let p_value: f64 = (self.late_runs..=all_late.min(self.runs)).map(chance_of).sum();
        p_value < SIGNIFICANCE_LEVEL
    }
}

impl fmt::Display for LateShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{} of {}", self.late_runs, self.runs))
    }
}

fn ln_binomial(n: u32, k: u32) -> f64 {
    (0..k).map(|index| (f64::from(n - index) / f64::from(index + 1)).ln()).sum()
}

/// The share of each rule, by its name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LateShares(pub(crate) BTreeMap<String, LateShare>);

impl LateShares {
    pub(crate) fn of_run(results: &CheckResults) -> Self {
        let mut shares = Self::default();
        for &rule in results.check_counts.keys() {
            let mut findings = results.findings.iter();
            let is_late = findings.any(|finding| finding.rule == rule && finding.class == FindingClass::Late);
            shares.record_result(&format!("{rule:?}"), is_late);
        }
        shares
    }

    /// Adds one result to the shares of a single run.
    pub(crate) fn record_result(&mut self, rule: &str, is_late: bool) {
        let share = self.0.entry(rule.to_owned()).or_insert(LateShare { runs: 1, late_runs: 0 });
        share.late_runs = share.late_runs.max(is_late.into());
    }

    pub(crate) fn add_runs(&mut self, other: Self) {
        for (rule, added) in other.0 {
            let share = self.0.entry(rule).or_default();
            share.runs += added.runs;
            share.late_runs += added.late_runs;
        }
    }

    /// Returns the rules whose shares are significantly higher than the `recorded` ones.
    pub(crate) fn risen_rules(&self, recorded: &Self) -> Vec<&str> {
        let risen = self
            .0
            .iter()
            .filter(|(rule, share)| recorded.0.get(*rule).is_some_and(|&old| share.has_risen_from(old)));
        risen.map(|(rule, _)| rule.as_str()).collect()
    }

    pub(crate) fn load(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))?;
        let shares = serde_json::from_str::<Self>(text.trim_start_matches('\u{feff}')).ok();
        shares
            .filter(|shares| shares.0.values().all(|share| share.late_runs <= share.runs))
            .with_context(|| format!("{} is damaged; restore it, or record it again", path.display()))
    }

    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        fs::write(path, serde_json::to_string_pretty(self)? + "\n")
            .with_context(|| format!("could not write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::LateShare;

    #[test]
    fn only_a_rise_that_chance_rarely_causes_is_significant() {
        let share = |late_runs, runs| LateShare { runs, late_runs };
        assert!(!share(1, 1).has_risen_from(share(0, 16)));
        assert!(!share(3, 8).has_risen_from(share(0, 16)));
        assert!(share(4, 8).has_risen_from(share(0, 16)));
        assert!(!share(4, 8).has_risen_from(share(2, 16)));
        assert!(share(15, 40).has_risen_from(share(2, 40)));
        assert!(!share(0, 2_000).has_risen_from(share(1_000, 2_000)));
    }
}
