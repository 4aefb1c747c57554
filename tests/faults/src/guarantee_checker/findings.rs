//! Merges the violations in consecutive answers to one question into a finding, and gives it a class.

use std::collections::BTreeMap;

use super::bounds::SETTLING_SECS;
use super::deadlines::DueTimes;
use super::{AnswerSource, Rule, Violation};
use crate::cluster::service_layout::Service;
use crate::results::finding_class::FindingClass;
use crate::results::run_history::ClusterCondition::Overtime;
use crate::results::run_history::{History, Key, Node, Port};
use crate::results::time_set::ElapsedSecs;

/// Something that clients ask one process repeatedly, through one interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    pub(super) observer: Node,
    /// How often the observer has started.
    pub(super) incarnation: usize,
    pub(super) source: AnswerSource,
    pub(super) about: QuestionSubject,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuestionSubject {
    Instance(Port),
    /// A whole lookup of one service, or of all.
    Service(Option<Service>),
    Key(Key),
    RouteTo(Node),
    RouteWarning,
}

/// Whether a delay of messages can have caused a violation.
#[derive(Debug, Clone, Copy)]
pub(super) enum Explanation {
    /// No delay can have caused it.
    Impossible,
    Delay(DueTimes),
    /// A new agent's first answer is outdated, which only a late peer can have caused.
    LateSource {
        observer_started_at: ElapsedSecs,
        due: DueTimes,
    },
    /// The test itself gave up waiting.
    Timeout,
}

#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) rule: Rule,
    pub(crate) class: FindingClass,
    pub(crate) first: Violation,
    /// The time of the last violation.
    pub(crate) last_at: ElapsedSecs,
    corrected_at: Option<ElapsedSecs>,
}

impl Finding {
    fn new(rule: Rule, first: Violation) -> Self {
        let class = match first.explanation {
            Explanation::Impossible => FindingClass::Wrong,
            Explanation::Timeout => FindingClass::Stuck,
            Explanation::Delay(_) | Explanation::LateSource { .. } => FindingClass::Late,
        };
        Self { rule, class, last_at: first.time, first, corrected_at: None }
    }

    fn due(&self) -> Option<DueTimes> {
        match self.first.explanation {
            Explanation::Delay(due) | Explanation::LateSource { due, .. } => Some(due),
            Explanation::Impossible | Explanation::Timeout => None,
        }
    }

    fn began_at(&self) -> ElapsedSecs {
        self.due().map_or(self.first.time, |due| due.late_at.min(self.first.time))
    }

    /// Returns the time from the missed deadline, or from the first wrong answer, to the last violation.
    pub(crate) fn secs(&self) -> f64 {
        self.last_at - self.began_at()
    }

    /// Returns whether `history` has to go on to tell if this finding is late or stuck. Findings that begin in
    /// overtime do not count, because a slow cluster would never run out of them.
    pub(crate) fn is_open(&self, history: &History) -> bool {
        // A question that has not been asked for that long concerns a process that is gone.
        self.class == FindingClass::Late
            && self.corrected_at.is_none()
            && self.last_at > history.ended_at - SETTLING_SECS
            && !history.times(Overtime).contains(self.first.time)
    }
}

#[derive(Debug, Default)]
pub(super) struct FindingTracker {
    findings: Vec<Finding>,
    /// The index of the finding that each question's next violation would continue.
    uncorrected: BTreeMap<Question, usize>,
}

impl FindingTracker {
    /// Records the answer to `question` at `time`, which is right if it has no `violations`.
    pub(super) fn record_answer(
        &mut self,
        question: Question,
        time: ElapsedSecs,
        violations: Vec<(Rule, Violation)>,
    ) {
        if violations.is_empty()
            && let Some(index) = self.uncorrected.remove(&question)
        {
            self.findings[index].corrected_at = Some(time);
        }
        for (rule, violation) in violations {
            let finding = Finding::new(rule, violation);
            match self.uncorrected.get(&question).map(|&index| &mut self.findings[index]) {
                Some(earlier) if earlier.class >= finding.class => earlier.last_at = time,
                _ => {
                    self.uncorrected.insert(question, self.findings.len());
                    self.findings.push(finding);
                }
            }
        }
    }

    /// Returns all findings, including one for each of the `others`, which answer no repeated question.
    pub(super) fn finish(self, others: Vec<(Rule, Violation)>) -> Vec<Finding> {
        let mut findings = self.findings;
        findings.extend(others.into_iter().map(|(rule, violation)| Finding::new(rule, violation)));
        for index in 0..findings.len() {
            let finding = &findings[index];
            if lacks_late_source(finding, &findings) {
                findings[index].class = FindingClass::Wrong;
            } else if finding.due().is_some_and(|due| finding.last_at > due.stuck_at) {
                findings[index].class = FindingClass::Stuck;
            }
        }
        findings
    }
}

/// Returns whether a new agent was outdated although no peer was late about the same node while it joined.
fn lacks_late_source(finding: &Finding, findings: &[Finding]) -> bool {
    let Explanation::LateSource { observer_started_at, .. } = finding.first.explanation else { return false };
    !findings.iter().any(|other| {
        matches!(other.first.explanation, Explanation::Delay(_))
            && other.first.observer != finding.first.observer
            && other.first.subject == finding.first.subject
            && other.began_at() <= finding.first.time
            && other.corrected_at.unwrap_or(other.last_at) >= observer_started_at
    })
}
