//! Formats the results of a run as tables of answers and rules, followed by a timeline for
//! each incident (a group of related findings).

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use crate::guarantee_checker::{self, AnswerCount, AnswerSource, CheckResults, Finding, Rule};
use crate::results::finding_class::FindingClass::{Late, Stuck, Wrong};
use crate::results::run_history::{History, TimelineEvent};
use crate::results::time_set::ElapsedSecs;

/// The maximum number of wrong or stuck incidents per rule for which the report prints a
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
        let _ = writeln!(summary, "\n{:<48}{:>10}{Wrong:>7}{Stuck:>7}{Late:>7}", "RULE", "CHECKS");
        let mut explanations = String::new();
        for rule in Rule::ALL {
            let check_count = self.results.check_counts.get(&rule).unwrap_or(&0);
            let _ = write!(summary, "{rule:<48}{check_count:>10}");
            for class in [Wrong, Stuck, Late] {
                let findings = self.results.findings.iter();
                let incidents = group_into_incidents(
                    findings.filter(|finding| finding.rule == rule && finding.class == class),
                );
                let _ = write!(summary, "{:>7}", incidents.len());
                let max_explained = if class.fails_run() { MAX_EXPLAINED_INCIDENTS } else { usize::MAX };
                for incident in incidents.iter().take(max_explained) {
                    let _ = write!(explanations, "\n{class}: {rule}\n{}", self.format_incident(incident));
                }
            }
            summary.push('\n');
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

    /// Formats the longest finding of an incident. Unless it is merely late, the recent events on the nodes involved
    /// come first.
    fn format_incident(&self, incident: &[&Finding]) -> String {
        let longest = incident.iter().max_by(|left, right| left.secs().total_cmp(&right.secs()));
        let finding = longest.expect("an incident has a finding");
        let first_violation = &finding.first;
        let is_relevant = |event: &&TimelineEvent| {
            let concerns_nodes = event
                .node
                .is_none_or(|node| node == first_violation.observer || node == first_violation.subject);
            finding.class.fails_run()
                && concerns_nodes
                && event.time <= first_violation.time
                && event.time > first_violation.time - MAX_TIMELINE_SECS
        };
        let events: Vec<_> = self.history.events.iter().filter(is_relevant).collect();
        let recent_events = &events[events.len().saturating_sub(MAX_TIMELINE_EVENTS)..];
        let mut text: String =
            recent_events.iter().map(|event| format_line(self.history, event.time, &event.text)).collect();
        text += &format_line(self.history, first_violation.time, &first_violation.description);
        let since = if finding.class == Wrong { "the first" } else { "the deadline" };
        let duration = format!("the last such answer, {:.1} s after {since}", finding.secs());
        text + &format_line(self.history, finding.last_at, &duration)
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

/// Groups findings that are about the same node and follow each other closely, since they usually have one
/// cause.
fn group_into_incidents<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<Vec<&'a Finding>> {
    let by_time = |left: &Finding, right: &Finding| left.first.time.total_cmp(&right.first.time);
    let mut sorted: Vec<_> = findings.collect();
    sorted.sort_by(|left, right| left.first.subject.cmp(&right.first.subject).then(by_time(left, right)));
    let groups = sorted.chunk_by(|earlier, later| {
        earlier.first.subject == later.first.subject && later.first.time - earlier.last_at < 10.0
    });
    let mut incidents: Vec<_> = groups.map(<[_]>::to_vec).collect();
    incidents.sort_by(|left, right| by_time(left[0], right[0]));
    incidents
}
