//! The classes of findings, which all parts of the test share.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FindingClass {
    /// A missed deadline, a needless doubt or a corrected verdict. It fails no single run.
    Late,
    /// A result that is still missing after [`stuck_after_secs`], although it could have arrived.
    Stuck,
    /// An answer that no delay of messages explains.
    Wrong,
}

impl FindingClass {
    /// Classifies a result that took `secs`. Returns `None` if it met its deadline.
    pub(crate) fn of_duration(secs: f64, deadline_secs: f64) -> Option<Self> {
        if secs > stuck_after_secs(deadline_secs) {
            Some(Self::Stuck)
        } else {
            (secs > deadline_secs).then_some(Self::Late)
        }
    }

    pub(crate) fn fails_run(self) -> bool {
        self != Self::Late
    }
}

impl fmt::Display for FindingClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Late => "LATE",
            Self::Stuck => "STUCK",
            Self::Wrong => "WRONG",
        })
    }
}

/// Returns the time after which a result with the given deadline is stuck.
pub(crate) fn stuck_after_secs(deadline_secs: f64) -> f64 {
    (5.0 * deadline_secs).max(deadline_secs + 10.0)
}

/// Names the outcome of a run whose worst finding has the class `worst`.
pub(crate) fn describe_outcome(worst: Option<FindingClass>) -> &'static str {
    match worst {
        None => "clean",
        Some(FindingClass::Late) => "passed with late results",
        Some(FindingClass::Stuck | FindingClass::Wrong) => "FAILED",
    }
}

#[cfg(test)]
mod tests {
    use super::FindingClass::{self, Late, Stuck};

    #[test]
    fn a_result_is_stuck_after_five_deadlines_but_at_least_ten_more_seconds() {
        for (deadline, limit) in [(2.0, 12.0), (4.0, 20.0)] {
            let classes =
                [deadline, limit, limit + 0.1].map(|secs| FindingClass::of_duration(secs, deadline));
            assert_eq!(classes, [None, Some(Late), Some(Stuck)]);
        }
    }
}
