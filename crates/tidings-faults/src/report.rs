//! Formats the results of a run as a table of guarantees, followed by a timeline for each incident (a group
//! of related violations).

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use crate::guarantee_checker::{
    self, DEGRADED_LINK_WINDOW_SECS, Guarantee, GuaranteeCheckResults, Violation,
};
use crate::run_history::{ElapsedSecs, History, TimelineEvent};

/// The maximum number of incidents (groups of related violations) per guarantee for which the report prints a
/// timeline.
const MAX_EXPLAINED_INCIDENTS: usize = 3;
const MAX_TIMELINE_EVENTS: usize = 25;

pub(crate) struct TestRunReport<'a> {
    pub(crate) history: &'a History,
    pub(crate) results: &'a GuaranteeCheckResults,
    /// The wall-clock time at which the run began. The report prints wall-clock times so that they can be
    /// matched with the agents' logs.
    pub(crate) started_at: SystemTime,
}

impl TestRunReport<'_> {
    pub(crate) fn format_summary(&self) -> String {
        let mut summary = format!("{:<36}{:>8}{:>12}\n", "GUARANTEE", "JUDGED", "VIOLATIONS");
        let mut explanations = String::new();
        for guarantee in Guarantee::ALL {
            let (check_count, violations) = match self.results.0.get(&guarantee) {
                Some(result) => (result.check_count, result.violations.as_slice()),
                None => (0, &[][..]),
            };
            let _ = writeln!(summary, "{guarantee:<36}{check_count:>8}{:>12}", violations.len());
            for incident in group_into_incidents(violations).iter().take(MAX_EXPLAINED_INCIDENTS) {
                let _ = write!(explanations, "\nVIOLATED: {guarantee}\n{}", self.format_incident(incident));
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

    /// Formats every event of the run, one per line.
    pub(crate) fn format_timeline(&self) -> String {
        self.history.events.iter().map(|event| self.format_line(event.time, &event.text)).collect()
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
                && event.time > first_violation.time - 2.0 * DEGRADED_LINK_WINDOW_SECS
        };
        let events: Vec<_> = self.history.events.iter().filter(is_relevant).collect();
        let recent_events = &events[events.len().saturating_sub(MAX_TIMELINE_EVENTS)..];
        let mut text: String =
            recent_events.iter().map(|event| self.format_line(event.time, &event.text)).collect();
        text += &self.format_line(first_violation.time, &format!("WRONG: {}", first_violation.description));
        if let [_, .., last_violation] = incident {
            text += &self.format_line(
                last_violation.time,
                &format!("the last of {} wrong answers about {}", incident.len(), first_violation.subject),
            );
        }
        text
    }

    fn format_line(&self, time: ElapsedSecs, text: &str) -> String {
        let timestamp =
            humantime::format_rfc3339_millis(self.started_at + Duration::from_secs_f64(time)).to_string();
        let time_of_day = timestamp.split_once('T').map_or("", |(_, time)| time.trim_end_matches('Z'));
        format!("  {time_of_day} {time:>7.1} s  {text}\n")
    }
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
