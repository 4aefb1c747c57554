//! Counts the Python workers of a machine as part of that machine.

use std::collections::BTreeMap;

use tidings::internal::is_same_machine;
use tidings::membership::NodeDescription;
use tidings::{Member, NodeName};

/// Returns the `members` without each worker for which another node of its machine, in the same state, can stand.
pub(crate) fn without_extra_workers(
    members: &[Member],
    descriptions: &BTreeMap<NodeName, NodeDescription>,
) -> Vec<Member> {
    let is_worker =
        |member: &&Member| descriptions.get(&member.name).is_some_and(|description| description.python);
    let (workers, others): (Vec<_>, Vec<_>) = members.iter().partition(is_worker);
    let mut kept: Vec<_> = others.into_iter().cloned().collect();
    for worker in workers {
        let stands_for_it = |other: &Member| {
            other.standing == worker.standing && is_same_machine(other.address.ip(), worker.address.ip())
        };
        if !kept.iter().any(stands_for_it) {
            kept.push(worker.clone());
        }
    }
    kept
}
