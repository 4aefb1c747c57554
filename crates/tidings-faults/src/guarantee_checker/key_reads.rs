//! Checks the recorded reads of keys against two guarantees: acknowledged writes survive on the node that
//! owns the key, and they reach every other node.

use super::cluster_model::ClusterModel;
use super::{AnswerSource, CheckResults, Rule, Violation};
use crate::run_history::ClusterCondition::ReportedLoss;
use crate::run_history::{HOSTS, History, Key, Node, Read, RequestOutcome, Value, Write};
use crate::time_set::{DISTANT_PAST, ElapsedSecs};

pub(super) fn check_key_reads(model: &ClusterModel<'_>, results: &mut CheckResults) {
    for read in model.history.reads.iter().filter(|read| model.is_under_test(read.observer, read.time)) {
        let source = if read.is_from_events { AnswerSource::KeyEvents } else { AnswerSource::KeyRead };
        results.record_answer(source, |results| {
            for owner in HOSTS.into_iter().filter(|&owner| read.key.is_none_or(|key| key.owner == owner)) {
                check_owner_keys(model, read, owner, results);
            }
        });
    }
}

fn check_owner_keys(model: &ClusterModel<'_>, read: &Read, owner: Node, results: &mut CheckResults) {
    let observer = read.observer;
    let knowledge = model.replica_knowledge(observer, owner, read.time);
    let is_local = observer == owner;
    let cutoff = if is_local && !read.is_from_events {
        // The owner must return a write as soon as it is acknowledged.
        read.time.start
    } else {
        knowledge.window.start
    };
    let error = find_stale_key(model.history, read, owner, cutoff);
    // Without a cutoff, only a value that was never written is wrong, which proves too little to count.
    if cutoff > DISTANT_PAST || error.is_some() {
        let rule = if is_local {
            Rule::AcknowledgedWritesSurvive
        } else if model.nodes[&owner].restarts().overlaps(knowledge.window) {
            Rule::RestartKeepsKeys
        } else {
            Rule::UpdatesPropagate
        };
        results.record_check(rule, error.is_none(), || Violation {
            time: read.time.end,
            observer,
            subject: owner,
            description: error.unwrap_or_default(),
        });
    }
}

/// Describes the first key of `owner` for which `read` returned a stale value, if any. A value is stale if it
/// is older than the last write that was acknowledged by `cutoff`.
fn find_stale_key(history: &History, read: &Read, owner: Node, cutoff: ElapsedSecs) -> Option<String> {
    // Once the owner has reported data loss, the writes before that loss are no longer guaranteed.
    let loss_times = history.spans_for(ReportedLoss(owner)).iter().map(|loss| loss.start);
    let last_loss_at = loss_times.filter(|&start| start < read.time.end).fold(0.0, ElapsedSecs::max);
    let is_required = |write: &Write| {
        write.outcome == RequestOutcome::Acknowledged
            && write.time.start > last_loss_at
            && write.time.end <= cutoff
    };
    let first_key = read.key.unwrap_or(Key { owner, index: 0 });
    let last_key = read.key.unwrap_or(Key { owner, index: u8::MAX });
    for (key, writes) in history.writes.range(first_key..=last_key) {
        let position = read.values.binary_search_by_key(key, |&(key, _)| key);
        let value = position.ok().map(|position| read.values[position].1);
        let last_required_index = writes.iter().rposition(is_required);
        let mut candidate_writes = writes[last_required_index.unwrap_or(0)..].iter();
        let is_explained = (value.is_none() && last_required_index.is_none())
            || candidate_writes.any(|write| {
                write.value == value
                    && write.outcome != RequestOutcome::Refused
                    && write.time.start <= read.time.end
            });
        if !is_explained {
            let expected = match last_required_index {
                Some(index) => format!(
                    "the write of {} was acknowledged at {:.1} s",
                    describe_value(writes[index].value),
                    writes[index].time.end
                ),
                None => "no such value was written".to_owned(),
            };
            let actual = describe_value(value);
            let verb = if read.is_from_events { "streams" } else { "returns" };
            return Some(format!(
                "{} {verb} {actual} for {owner}'s key data/{}, although {expected}",
                read.observer, key.index
            ));
        }
    }
    None
}

fn describe_value(value: Option<Value>) -> String {
    value.map_or_else(
        || "no value".to_owned(),
        |value| format!("value {} ({} bytes)", value.number, value.len),
    )
}
