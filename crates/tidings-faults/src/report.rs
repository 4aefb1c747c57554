//! Formats the verdict of a run, with a timeline for its violations.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use crate::check::{self, CheckResults, DEGRADED_WINDOW_SECS, Guarantee, Violation};
use crate::history::{ElapsedSecs, History, TimelineEvent};

/// How many violations of one guarantee get a timeline.
const MAX_EXPLAINED_INCIDENTS: usize = 3;
const MAX_TIMELINE_EVENTS: usize = 25;

pub(crate) struct Report<'a> {
    pub(crate) history: &'a History,
    pub(crate) results: &'a CheckResults,
    /// The wall-clock time at which the run began. The agents' logs use that clock.
    pub(crate) started_at: SystemTime,
}

impl Report<'_> {
    pub(crate) fn format_summary(&self) -> String {
        let mut text = format!("{:<36}{:>8}{:>12}\n", "GUARANTEE", "JUDGED", "VIOLATIONS");
        let mut explanations = String::new();
        for guarantee in Guarantee::ALL {
            let (judged, violations) = self
                .results
                .0
                .get(&guarantee)
                .map_or((0, &[][..]), |tally| (tally.check_count, &tally.violations));
            let _ = writeln!(text, "{guarantee:<36}{judged:>8}{:>12}", violations.len());
            for incident in group_into_incidents(violations).iter().take(MAX_EXPLAINED_INCIDENTS) {
                let _ = write!(explanations, "\nVIOLATED: {guarantee}\n{}", self.format_incident(incident));
            }
        }
        for trend in check::resource_trends(self.history) {
            let _ = writeln!(
                text,
                "{}'s {} by quarter: {:?}",
                trend.node, trend.resource, trend.usage_by_quarter
            );
        }
        text + &explanations
    }

    /// Returns every event of the run.
    pub(crate) fn format_timeline(&self) -> String {
        self.history.events.iter().map(|event| self.format_line(event.time, &event.text)).collect()
    }

    /// Returns the recent events that concern the nodes of an incident, followed by its first and last violation.
    fn format_incident(&self, incident: &[&Violation]) -> String {
        let first = incident[0];
        let is_relevant = |event: &&TimelineEvent| {
            let concerns_nodes =
                event.node.is_none_or(|node| node == first.observer || node == first.subject);
            concerns_nodes && event.time <= first.time && event.time > first.time - 2.0 * DEGRADED_WINDOW_SECS
        };
        let events: Vec<_> = self.history.events.iter().filter(is_relevant).collect();
        let recent = &events[events.len().saturating_sub(MAX_TIMELINE_EVENTS)..];
        let mut text: String = recent.iter().map(|event| self.format_line(event.time, &event.text)).collect();
        text += &self.format_line(first.time, &format!("WRONG: {}", first.description));
        if let [_, .., last] = incident {
            text += &self.format_line(
                last.time,
                &format!("the last of {} wrong answers about {}", incident.len(), first.subject),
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

/// Groups violations that are about the same node and follow each other closely, since they usually have one cause.
fn group_into_incidents(violations: &[Violation]) -> Vec<Vec<&Violation>> {
    let mut sorted: Vec<_> = violations.iter().collect();
    sorted.sort_by(|a, b| a.subject.cmp(&b.subject).then(a.time.total_cmp(&b.time)));
    let groups = sorted.chunk_by(|a, b| a.subject == b.subject && b.time - a.time < 10.0);
    let mut incidents: Vec<_> = groups.map(<[_]>::to_vec).collect();
    incidents.sort_by(|a, b| a[0].time.total_cmp(&b[0].time));
    incidents
}
