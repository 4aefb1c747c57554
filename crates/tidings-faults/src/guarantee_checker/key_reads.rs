//! Checks the recorded reads of keys against two guarantees: acknowledged writes survive on the node that
//! owns the key, and they reach every other node.

use super::Guarantee::{AcknowledgedWritesSurvive, UpdatesPropagate};
use super::{GuaranteeCheckResults, Violation, delivery_window_if_connected};
use crate::run_history::ClusterCondition::{PreviousRelease, ReportedLoss, Running};
use crate::run_history::{ElapsedSecs, HOSTS, History, Node, Read, RequestOutcome, Value, Write};

pub(super) fn check_key_reads(history: &History, results: &mut GuaranteeCheckResults) {
    for read in &history.reads {
        let observer = read.observer;
        if !history.was_true_throughout(Running(observer), read.time)
            || history.was_true_during(PreviousRelease(observer), read.time)
        {
            continue;
        }
        for owner in HOSTS {
            // The owner must return a write as soon as it is acknowledged. Other nodes have one delivery
            // window to catch up.
            let (guarantee, cutoff) = if owner == observer {
                (AcknowledgedWritesSurvive, read.time.start)
            } else if let Some(window) = delivery_window_if_connected(history, observer, owner, read.time) {
                (UpdatesPropagate, window.start)
            } else {
                continue;
            };
            let error = find_stale_key(history, read, owner, cutoff);
            results.record_check(guarantee, error.is_none(), || Violation {
                time: read.time.end,
                observer,
                subject: owner,
                description: error.unwrap_or_default(),
            });
        }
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
    for (key, writes) in history.writes.iter().filter(|(key, _)| key.owner == owner) {
        let value = read.values.get(key).copied();
        let last_required_index = writes.iter().rposition(is_required);
        let mut candidate_writes = writes[last_required_index.unwrap_or(0)..].iter();
        let is_explained = (last_required_index.is_none() && value.is_none())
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
            return Some(format!(
                "{} returns {actual} for {owner}'s key data/{}, although {expected}",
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
