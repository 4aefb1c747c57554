//! Formats the results of a run as tables of answers and rules, followed by a timeline for
//! each incident (a group of related violations).

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use crate::guarantee_checker::{self, AnswerCount, AnswerSource, CheckResults, Rule, Violation};
use crate::run_history::{History, TimelineEvent};
use crate::time_set::ElapsedSecs;

/// The maximum number of incidents (groups of related violations) per rule for which the report prints a
/// timeline.
const MAX_EXPLAINED_INCIDENTS: usize = 3;
const MAX_TIMELINE_EVENTS: usize = 25;
/// How far back the timeline of an incident goes, in seconds.
const MAX_TIMELINE_SECS: f64 = 90.0;

pub(crate) struct TestRunReport<'a> {
    pub(crate) history: &'a History,
    pub(crate) results: &'a CheckResults,
}

impl TestRunReport<'_> {
    pub(crate) fn format_summary(&self) -> String {
        let mut summary = self.format_answer_counts();
        let _ = writeln!(summary, "\n{:<48}{:>10}{:>12}", "RULE", "CHECKS", "VIOLATIONS");
        let mut explanations = String::new();
        for rule in Rule::ALL {
            let (check_count, violations) = match self.results.rules.get(&rule) {
                Some(result) => (result.check_count, result.violations.as_slice()),
                None => (0, &[][..]),
            };
            let _ = writeln!(summary, "{rule:<48}{check_count:>10}{:>12}", violations.len());
            for incident in group_into_incidents(violations).iter().take(MAX_EXPLAINED_INCIDENTS) {
                let _ = write!(explanations, "\nVIOLATED: {rule}\n{}", self.format_incident(incident));
            }
        }
        for trend in guarantee_checker::resource_trends(self.history) {
            let _ = writeln!(
                summary,
                "{}'s {} in each quarter of the run: {:?}",
                trend.node, trend.resource, trend.usage_by_quarter
            );
        }
        summary + &explanations
    }

    fn format_answer_counts(&self) -> String {
        let mut table = format!("{:<48}{:>10}{:>12}\n", "INTERFACE", "ANSWERS", "JUDGED");
        for (source, AnswerCount { recorded, judged }) in &self.results.answers {
            let name = match source {
                AnswerSource::Lookup(interface) => format!("{interface:?}"),
                AnswerSource::Route | AnswerSource::KeyRead | AnswerSource::KeyEvents => {
                    format!("{source:?}")
                }
            };
            let _ = writeln!(table, "{name:<48}{recorded:>10}{judged:>12}");
        }
        table
    }

    /// Formats one incident (a group of related violations): the recent events on the nodes involved,
    /// followed by the first and the last violation.
    fn format_incident(&self, incident: &[&Violation]) -> String {
        let first_violation = incident[0];
        let is_relevant = |event: &&TimelineEvent| {
            let concerns_nodes = event
                .node
                .is_none_or(|node| node == first_violation.observer || node == first_violation.subject);
            concerns_nodes
                && event.time <= first_violation.time
                && event.time > first_violation.time - MAX_TIMELINE_SECS
        };
        let events: Vec<_> = self.history.events.iter().filter(is_relevant).collect();
        let recent_events = &events[events.len().saturating_sub(MAX_TIMELINE_EVENTS)..];
        let mut text: String =
            recent_events.iter().map(|event| format_line(self.history, event.time, &event.text)).collect();
        text += &format_line(
            self.history,
            first_violation.time,
            &format!("WRONG: {}", first_violation.description),
        );
        if let [_, .., last_violation] = incident {
            text += &format_line(
                self.history,
                last_violation.time,
                &format!("the last of {} wrong answers about {}", incident.len(), first_violation.subject),
            );
        }
        text
    }
}

/// Formats every event of the run, one per line.
pub(crate) fn format_timeline(history: &History) -> String {
    history.events.iter().map(|event| format_line(history, event.time, &event.text)).collect()
}

fn format_line(history: &History, time: ElapsedSecs, text: &str) -> String {
    // Wall-clock times can be matched with the agents' logs.
    let started_at = history.started_at.unwrap_or(SystemTime::UNIX_EPOCH);
    let timestamp = humantime::format_rfc3339_millis(started_at + Duration::from_secs_f64(time)).to_string();
    let time_of_day = timestamp.split_once('T').map_or("", |(_, time)| time.trim_end_matches('Z'));
    format!("  {time_of_day} {time:>7.1} s  {text}\n")
}

/// Groups violations that are about the same node and follow each other closely, since they usually have one
/// cause.
fn group_into_incidents(violations: &[Violation]) -> Vec<Vec<&Violation>> {
    let mut sorted_violations: Vec<_> = violations.iter().collect();
    sorted_violations
        .sort_by(|left, right| left.subject.cmp(&right.subject).then(left.time.total_cmp(&right.time)));
    let groups = sorted_violations
        .chunk_by(|earlier, later| earlier.subject == later.subject && later.time - earlier.time < 10.0);
    let mut incidents: Vec<_> = groups.map(<[_]>::to_vec).collect();
    incidents.sort_by(|left, right| left[0].time.total_cmp(&right[0].time));
    incidents
}
