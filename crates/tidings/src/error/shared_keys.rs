//! The suggested fixes for errors of shared keys.

use tidings_core::SharedError;

pub(crate) fn suggest_fix(error: &SharedError) -> Option<&'static str> {
    Some(match error {
        SharedError::Disabled => "start the node with `Builder::shared_keys(true)` and a `data_dir`",
        SharedError::Name => "choose a name such as config/color",
        SharedError::ValueTooLong { .. } => "store the data elsewhere and share its location, or split it",
        SharedError::Full { .. } => "delete keys that are no longer needed, or store large values elsewhere",
        SharedError::NoNewNames { .. } => {
            "reuse a deleted name, or move the keys to a new store (see docs/shared-keys.md, \"Start a new store\")"
        }
        SharedError::Overgrown => "delete keys at a node that has them",
        SharedError::Founding => "try again later, or check the node's seeds",
        SharedError::NotJoined => {
            "try again later, or check the node's seeds; if it is the first node, or all others are gone for good, \
             call `Node::found`"
        }
        SharedError::SilentSeeds { .. } => {
            "start a node there, or take it out of the seeds with `Node::set_seeds`; if its keys are lost, restore \
             them with `SharedKeys::import`"
        }
        SharedError::NotReady { awaited } if awaited.is_empty() => {
            "try again later, or start a node that has them; if the only copy is damaged or partial, call \
             `SharedKeys::import`, or accept a damaged disk's loss as its node's status says"
        }
        SharedError::NotReady { .. } => {
            "try again later, and start those nodes if they are down; if they are gone for good, call `Node::remove` \
             for each; if they are running, their status has the reason"
        }
        SharedError::Disk => {
            "check the disk and its free space, or write at another node; `Node::status` says how much space to free"
        }
        SharedError::Leaving => "write at another node",
        _ => return None,
    })
}

/// Returns the fix for `error` in terms of the agent's commands.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "the library's advice suits all other errors")]
pub fn suggest_fix_for_agent(error: &SharedError) -> Option<&'static str> {
    Some(match error {
        SharedError::NotJoined => {
            "try again later, or check the node's seeds; if all other nodes are gone for good, take them out of its \
             seeds and run `tidings reload`, and `tidings remove` each that is missing"
        }
        SharedError::SilentSeeds { .. } => {
            "start a node there, or take it out of the seeds and run `tidings reload`; if its keys are lost, restore \
             them with `tidings shared import --restore`"
        }
        SharedError::NotReady { awaited } if awaited.is_empty() => {
            "try again later, or start a node that has them; if the only copy is damaged or partial, run \
             `tidings shared import --restore`, or accept a damaged disk's loss as its node's status says"
        }
        SharedError::NotReady { .. } => {
            "try again later, and start those nodes if they are down; if they are gone for good, remove each with \
             `tidings remove`; if they are running, their `tidings status` has the reason"
        }
        SharedError::Disk => {
            "check the disk and its free space, or write at another node; `tidings status` says how much space to free"
        }
        _ => return suggest_fix(error),
    })
}
