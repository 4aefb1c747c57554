//! Resource use, exits, and the conditions for calling a run clean.

use super::*;
use crate::results::run_history::{ResourceSample, TimelineEvent};

#[test]
fn memory_must_stay_bounded_and_level_off() {
    let judge_memory = |uptime_secs: u32, memory_kib_at: fn(u64) -> u64| {
        let mut history = Scenario::new().history();
        let sample_at = |time: u32| ResourceSample {
            time: time.into(),
            memory_kib: memory_kib_at(time.into()),
            open_fd_count: 20,
            disk_kib: 0,
        };
        history.resource_samples.insert((OWNER, 1), (0..uptime_secs).map(sample_at).collect());
        judge(&history)
    };
    assert_eq!(judge_memory(10, |_| 200_000), Breaks(BoundedResources));
    assert_eq!(judge_memory(3_600, |time| 10_000 + 5 * time), Breaks(BoundedResources));
    assert_eq!(judge_memory(3_600, |time| 10_000 + 20 * time.min(600)), Accepted);
}

#[test]
fn an_unexpected_agent_exit_is_a_violation() {
    let mut history = Scenario::new().history();
    let text = "exited unexpectedly".to_owned();
    history.process_failures.push(TimelineEvent { time: NOW, node: Some(OWNER), text });
    assert_eq!(judge(&history), Breaks(AgentKeepsRunning));
}

#[test]
fn stalls_or_unjudged_answers_make_a_run_inconclusive() {
    let is_conclusive = |scenario: Scenario, judged_routes| {
        let count = AnswerCount { recorded: 10, judged: 10 };
        let answers = AnswerSource::all().map(|source| (source, count)).collect();
        let mut results = CheckResults { answers, ..CheckResults::default() };
        results.answers.insert(AnswerSource::Route, AnswerCount { judged: judged_routes, ..count });
        why_inconclusive(&scenario.history(), &results).is_none()
    };
    assert!(is_conclusive(Scenario::new().with(Stall, ago(25.0, 24.0)), 6));
    assert!(!is_conclusive(Scenario::new().with(Stall, ago(15.0, 14.0)), 10));
    assert!(!is_conclusive(Scenario::new().with(Stall, ago(150.0, 100.0)), 10));
    assert!(!is_conclusive(Scenario::new(), 5));
}

#[test]
fn an_answer_counts_as_judged_only_if_a_rule_applies() {
    let judged_count = |scenario: Scenario| {
        let results =
            check_history(&scenario.history_with_lookup(LookupInterface::ConsulPassing, Err("500")));
        results.answers[&AnswerSource::Lookup(LookupInterface::ConsulPassing)].judged
    };
    assert_eq!(judged_count(Scenario::new()), 1);
    assert_eq!(judged_count(Scenario::new().with(Paused(OBSERVER), since(1.0))), 0);
}
