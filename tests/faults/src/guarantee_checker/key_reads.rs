//! Checks the recorded reads of keys against two guarantees: acknowledged writes survive on the node that
//! owns the key, and they reach every other node.

use super::cluster_model::ClusterModel;
use super::findings::{Explanation, QuestionSubject};
use super::observer_knowledge::Knowledge;
use super::staleness::{LatestAnswers, RecentAnswers};
use super::{AnswerSource, CheckResults, Rule, Violation};
use crate::results::run_history::ClusterCondition::ReportedLoss;
use crate::results::run_history::{HOSTS, Key, Node, Read, RequestOutcome, Value, Write};
use crate::results::time_set::{DISTANT_PAST, ElapsedSecs};

pub(super) fn check_key_reads(model: &ClusterModel<'_>, results: &mut CheckResults) {
    let mut latest = LatestAnswers::default();
    for read in model.history.reads.iter().filter(|read| model.is_under_test(read.observer, read.time)) {
        let source = if read.is_from_events { AnswerSource::KeyEvents } else { AnswerSource::KeyRead };
        results.record_answer(source, |results| {
            for owner in HOSTS.into_iter().filter(|&owner| read.key.is_none_or(|key| key.owner == owner)) {
                check_owner_keys(model, read, source, owner, &mut latest, results);
            }
        });
    }
}

fn check_owner_keys(
    model: &ClusterModel<'_>,
    read: &Read,
    source: AnswerSource,
    owner: Node,
    latest: &mut LatestAnswers<Option<Value>>,
    results: &mut CheckResults,
) {
    let observer = read.observer;
    let knowledge = model.replica_knowledge(observer, owner, read.time);
    let is_local = observer == owner;
    let cutoff = if is_local && !read.is_from_events {
        // The owner must return a write as soon as it is acknowledged.
        read.time.start
    } else {
        knowledge.window.start
    };
    let rule = if is_local {
        Rule::AcknowledgedWritesSurvive
    } else if model.nodes[&owner].restarts().overlaps(knowledge.window) {
        Rule::RestartKeepsKeys
    } else {
        Rule::UpdatesPropagate
    };
    // Once the owner has reported data loss, the writes before that loss are no longer guaranteed.
    let loss_times = model.history.spans_for(ReportedLoss(owner)).iter().map(|loss| loss.start);
    let last_loss_at = loss_times.filter(|&start| start < read.time.end).fold(0.0, ElapsedSecs::max);
    let is_required = |write: &&Write| {
        write.outcome == RequestOutcome::Acknowledged
            && write.time.start > last_loss_at
            && write.time.end <= cutoff
    };
    let first_key = read.key.unwrap_or(Key { owner, index: 0 });
    let last_key = read.key.unwrap_or(Key { owner, index: u8::MAX });
    for (&key, writes) in model.history.writes.range(first_key..=last_key) {
        let position = read.values.binary_search_by_key(&key, |&(key, _)| key);
        let value = position.ok().map(|position| read.values[position].1);
        let question = model.question(observer, read.time, source, QuestionSubject::Key(key));
        let previous = latest.replace(question, value, read.time.end);
        let answer = KeyAnswer { read, key, writes, value, previous };
        let applied_count = answer.applied_count(value);
        let missed = applied_count.and_then(|count| writes[count..].iter().find(is_required));
        let holds = applied_count.is_some() && missed.is_none();
        results.track(question, read.time.end, |results| {
            // Without a cutoff, only a value that was never written is wrong, which proves too little to count.
            if cutoff > DISTANT_PAST || !holds {
                results.record_check(rule, holds, || answer.violation(missed, &knowledge));
            }
        });
    }
}

/// What one read says about one key.
struct KeyAnswer<'a> {
    read: &'a Read,
    key: Key,
    writes: &'a [Write],
    value: Option<Value>,
    previous: Option<RecentAnswers<Option<Value>>>,
}

impl KeyAnswer<'_> {
    /// Returns the greatest number of writes after which the key has `value`, or `None` if it never had it.
    fn applied_count(&self, value: Option<Value>) -> Option<usize> {
        let index = self.writes.iter().rposition(|write| {
            write.value == value
                && write.outcome != RequestOutcome::Refused
                && write.time.start <= self.read.time.end
        });
        index.map(|index| index + 1).or(value.is_none().then_some(0))
    }

    /// Describes an answer that lacks the write `missed`, or else has a value that was never written.
    fn violation(&self, missed: Option<&Write>, knowledge: &Knowledge) -> Violation {
        let Read { observer, time, is_from_events, .. } = *self.read;
        let Key { owner, index } = self.key;
        let explanation = match missed {
            Some(write) if observer != owner || is_from_events => {
                let change = knowledge.missed_update(write.time.end, write.time.secs());
                let is_newer = |value| self.applied_count(value) > self.applied_count(self.value);
                change.explain(time, knowledge.observer_started_at, self.previous, is_newer)
            }
            _ => Explanation::Impossible,
        };
        let expected = match missed {
            Some(write) => format!(
                "the write of {} was acknowledged at {:.1} s",
                describe_value(write.value),
                write.time.end
            ),
            None => "no such value was written".to_owned(),
        };
        let actual = describe_value(self.value);
        let verb = if is_from_events { "streams" } else { "returns" };
        let description =
            format!("{observer} {verb} {actual} for {owner}'s key data/{index}, although {expected}");
        Violation { time: time.end, observer, subject: owner, description, explanation }
    }
}

fn describe_value(value: Option<Value>) -> String {
    value.map_or_else(
        || "no value".to_owned(),
        |value| format!("value {} ({} bytes)", value.number, value.len),
    )
}
