//! The entry in which an owner reports the outcomes of one requester's requests, and the encoding of that
//! entry.
//!
//! The entry also holds a watermark (the highest answered request id), which ensures that no request is
//! applied twice.

use std::collections::BTreeMap;

use super::{
    MAX_PENDING_REQUESTS, RequestId, RequestOutcome, decode_utf8, read_revision, reject_trailing_bytes,
    write_revision,
};
use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key, Value};
use crate::types::node_name::NodeName;
use crate::types::version::{Generation, Version};
use crate::wire::{Reader, WireError, Writer};

/// The maximum length of a refusal reason on the wire, in bytes.
const MAX_REFUSAL_REASON_BYTES: usize = 256;

/// An owner's record of the requests that it has answered for one requester, stored in the owner's state.
///
/// Invariant: `outcomes` has at most [`MAX_PENDING_REQUESTS`] entries, and none above `highest_answered_id`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Acknowledgement {
    /// The highest answered request. All requests up to this one have been answered, or never will be.
    pub highest_answered_id: RequestId,
    /// The outcomes of the requests that the requester has not removed from its state yet.
    outcomes: BTreeMap<RequestId, RequestOutcome>,
}

const TAG_APPLIED: u8 = 0;
const TAG_REFUSED: u8 = 1;
const TAG_CONFLICT: u8 = 2;
const TAG_CONFLICT_NO_VALUE: u8 = 3;
const TAG_NOT_ALLOWED: u8 = 4;
const TAG_ABSENT: u8 = 5;

impl Acknowledgement {
    /// Returns the reserved key under which an owner records the outcomes of the requests from `requester`.
    pub(crate) fn key(requester: &NodeName) -> Key {
        Key::new_reserved(&format!("{}{requester}", Key::CHANGE_RESPONSE_PREFIX))
    }

    /// Returns the acknowledgement for `requester` in `owner_replica`, or `None` if there is no valid one.
    pub(crate) fn find(owner_replica: &Replica, requester: &NodeName) -> Option<Self> {
        // Most owners have no acknowledgements at all, and this check avoids building the key.
        owner_replica.entries_with_prefix(Key::CHANGE_RESPONSE_PREFIX).next()?;
        let value = owner_replica.entry(Self::key(requester).as_str())?.value.as_ref()?;
        Self::decode(value).ok()
    }

    /// Returns whether the acknowledgement still holds any outcomes.
    pub(crate) fn has_retained_outcomes(&self) -> bool {
        !self.outcomes.is_empty()
    }

    /// Returns the outcome of request `id`, if it is still held.
    pub(crate) fn outcome(&self, id: RequestId) -> Option<&RequestOutcome> {
        self.outcomes.get(&id)
    }

    /// Adds the outcome of request `id`, which must be the lowest unanswered request, and raises
    /// `highest_answered_id` to `id`.
    pub(crate) fn record_outcome(&mut self, id: RequestId, outcome: RequestOutcome) {
        self.highest_answered_id = self.highest_answered_id.max(id);
        self.outcomes.insert(id, outcome);
        if self.outcomes.len() > MAX_PENDING_REQUESTS {
            self.outcomes.pop_first();
        }
    }

    /// Keeps only the outcomes of requests for which `is_still_pending` is true. Returns whether any were
    /// dropped.
    pub(crate) fn retain_outcomes(&mut self, is_still_pending: impl Fn(RequestId) -> bool) -> bool {
        let previous_len = self.outcomes.len();
        self.outcomes.retain(|id, _| is_still_pending(*id));
        self.outcomes.len() < previous_len
    }

    /// Returns the acknowledgement with the versions in its outcomes replaced according to
    /// `renumbered_versions`. Only versions of this `generation` are replaced. This is needed when a slow
    /// disk causes unsaved writes to get new versions.
    pub(crate) fn with_remapped_versions(
        mut self,
        generation: Generation,
        renumbered_versions: &BTreeMap<Version, Version>,
    ) -> Self {
        for outcome in self.outcomes.values_mut() {
            if let RequestOutcome::Applied(revision) | RequestOutcome::Conflict(Some(revision)) = outcome
                && revision.0 == generation
            {
                revision.1 = renumbered_versions.get(&revision.1).copied().unwrap_or(revision.1);
            }
        }
        self
    }

    /// Encodes the acknowledgement as the value of an entry.
    pub(crate) fn encode(&self) -> Value {
        let mut writer = Writer::default();
        self.highest_answered_id.encode(&mut writer);
        writer.write_varint(self.outcomes.len() as u64);
        for (id, outcome) in &self.outcomes {
            id.encode(&mut writer);
            match outcome {
                RequestOutcome::Applied(revision) => {
                    writer.write_u8(TAG_APPLIED);
                    write_revision(&mut writer, *revision);
                }
                RequestOutcome::Refused(reason) => {
                    writer.write_u8(TAG_REFUSED);
                    writer.write_length_prefixed(sanitize_reason(reason).as_bytes());
                }
                RequestOutcome::Conflict(Some(revision)) => {
                    writer.write_u8(TAG_CONFLICT);
                    write_revision(&mut writer, *revision);
                }
                RequestOutcome::Conflict(None) => writer.write_u8(TAG_CONFLICT_NO_VALUE),
                RequestOutcome::NotAllowed => writer.write_u8(TAG_NOT_ALLOWED),
                RequestOutcome::Absent => writer.write_u8(TAG_ABSENT),
            }
        }
        Value::from(writer.into_bytes())
    }

    /// Returns the key and entry that store this acknowledgement for `requester`.
    pub(crate) fn to_entry(&self, requester: &NodeName) -> (Key, Entry) {
        (Self::key(requester), Entry::new(Some(self.encode()), Version(0)))
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let reader = &mut Reader::new(value.as_bytes());
        let watermark = RequestId::decode(reader)?;
        let count = reader.read_item_count(3)?;
        let mut outcomes = BTreeMap::new();
        for _ in 0..count {
            let id = RequestId::decode(reader)?;
            let outcome = match reader.read_u8()? {
                TAG_APPLIED => RequestOutcome::Applied(read_revision(reader)?),
                TAG_REFUSED => RequestOutcome::Refused(read_reason(reader)?),
                TAG_CONFLICT => RequestOutcome::Conflict(Some(read_revision(reader)?)),
                TAG_CONFLICT_NO_VALUE => RequestOutcome::Conflict(None),
                TAG_NOT_ALLOWED => RequestOutcome::NotAllowed,
                TAG_ABSENT => RequestOutcome::Absent,
                _ => return Err(WireError::Malformed("an unknown outcome")),
            };
            let is_in_order =
                id <= watermark && outcomes.last_key_value().is_none_or(|(previous_id, _)| *previous_id < id);
            if !is_in_order || outcomes.len() == MAX_PENDING_REQUESTS {
                return Err(WireError::Malformed("outcomes out of order"));
            }
            outcomes.insert(id, outcome);
        }
        reject_trailing_bytes(reader, Self { highest_answered_id: watermark, outcomes })
    }
}

/// Returns `reason` with control characters replaced by spaces, truncated to [`MAX_REFUSAL_REASON_BYTES`].
fn sanitize_reason(reason: &str) -> String {
    let printable: String =
        reason.chars().map(|character| if character.is_control() { ' ' } else { character }).collect();
    let end = (0..=MAX_REFUSAL_REASON_BYTES.min(printable.len()))
        .rev()
        .find(|&end| printable.is_char_boundary(end));
    printable[..end.unwrap_or(0)].to_owned()
}

fn read_reason(reader: &mut Reader<'_>) -> Result<String, WireError> {
    let reason = decode_utf8(reader.read_length_prefixed()?)?;
    if reason.len() > MAX_REFUSAL_REASON_BYTES || reason.chars().any(char::is_control) {
        return Err(WireError::Malformed("a reason out of bounds"));
    }
    Ok(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{assert_rejects_truncated_and_extended, request_id};
    use super::*;

    #[test]
    fn acknowledgement_round_trips_and_rejects_wrong_lengths() {
        let mut acknowledgement = Acknowledgement::default();
        for (sequence, outcome) in [
            (1, RequestOutcome::Applied((Generation(8), Version(2)))),
            (2, RequestOutcome::Refused("no".to_owned())),
            (3, RequestOutcome::Conflict(Some((Generation(8), Version(1))))),
            (4, RequestOutcome::Conflict(None)),
            (5, RequestOutcome::NotAllowed),
            (6, RequestOutcome::Absent),
        ] {
            acknowledgement.record_outcome(request_id(9, sequence), outcome);
        }
        let encoded = acknowledgement.encode();
        assert_eq!(Acknowledgement::decode(&encoded).as_ref(), Ok(&acknowledgement));
        assert_rejects_truncated_and_extended(encoded.as_bytes(), |value| {
            Acknowledgement::decode(value).is_ok()
        });
        assert!(acknowledgement.retain_outcomes(|id| id.sequence > 2));
        assert!(!acknowledgement.retain_outcomes(|id| id.sequence > 2));
        assert_eq!(acknowledgement.outcome(request_id(9, 2)), None);
        assert_eq!(acknowledgement.highest_answered_id, request_id(9, 6));
    }

    #[test]
    fn refusal_reason_is_sanitized_and_truncated_between_characters() {
        let mut acknowledgement = Acknowledgement::default();
        acknowledgement
            .record_outcome(request_id(1, 1), RequestOutcome::Refused(format!("\u{1b}{}", "é".repeat(200))));
        let decoded = Acknowledgement::decode(&acknowledgement.encode()).unwrap();
        assert_eq!(
            decoded.outcome(request_id(1, 1)),
            Some(&RequestOutcome::Refused(format!(" {}", "é".repeat(127))))
        );
    }

    /// An acknowledgement holds as many outcomes as a requester can have pending.
    #[test]
    fn drops_the_oldest_outcome_beyond_the_pending_request_limit() {
        let max_outcomes = MAX_PENDING_REQUESTS as u64;
        let mut acknowledgement = Acknowledgement::default();
        assert!(!acknowledgement.has_retained_outcomes());
        for sequence in 1..=max_outcomes {
            acknowledgement.record_outcome(request_id(9, sequence), RequestOutcome::Absent);
        }
        assert!(acknowledgement.has_retained_outcomes());
        assert_eq!(acknowledgement.outcome(request_id(9, 1)), Some(&RequestOutcome::Absent));
        assert_eq!(Acknowledgement::decode(&acknowledgement.encode()).as_ref(), Ok(&acknowledgement));
        acknowledgement.record_outcome(request_id(9, max_outcomes + 1), RequestOutcome::NotAllowed);
        assert_eq!(
            (acknowledgement.outcome(request_id(9, 1)), acknowledgement.highest_answered_id),
            (None, request_id(9, max_outcomes + 1))
        );
        assert_eq!(acknowledgement.outcome(request_id(9, 2)), Some(&RequestOutcome::Absent));
        assert_eq!(Acknowledgement::decode(&acknowledgement.encode()).as_ref(), Ok(&acknowledgement));
        assert!(!acknowledgement.retain_outcomes(|_| true));
        assert!(acknowledgement.retain_outcomes(|_| false));
        assert!(!acknowledgement.has_retained_outcomes());
    }

    /// Encodes an acknowledgement whose highest answered request has the number `watermark`, and in which
    /// each request with a number in `sequences` was refused for `reason`.
    fn encode_refusals(watermark: u64, sequences: &[u64], reason: &str) -> Value {
        let mut writer = Writer::default();
        request_id(9, watermark).encode(&mut writer);
        writer.write_varint(sequences.len() as u64);
        for sequence in sequences {
            request_id(9, *sequence).encode(&mut writer);
            writer.write_u8(TAG_REFUSED);
            writer.write_length_prefixed(reason.as_bytes());
        }
        Value::from(writer.into_bytes())
    }

    #[test]
    fn rejects_outcomes_that_are_unordered_or_out_of_bounds() {
        let too_many = (1..=MAX_PENDING_REQUESTS as u64 + 1).collect::<Vec<_>>();
        let longest_reason = "x".repeat(MAX_REFUSAL_REASON_BYTES);
        for (watermark, sequences, reason, is_valid) in [
            (3, &[][..], "no", true),
            (3, &[1, 3], "no", true),
            (3, &[1, 4], "no", false),
            (3, &[2, 2], "no", false),
            (3, &[3, 1], "no", false),
            (99, &too_many[1..], "no", true),
            (99, &too_many, "no", false),
            (3, &[1], "", true),
            (3, &[1], &longest_reason, true),
            (3, &[1], &format!("{longest_reason}x"), false),
            (3, &[1], "a\nb", false),
        ] {
            let decoded = Acknowledgement::decode(&encode_refusals(watermark, sequences, reason));
            assert_eq!(decoded.is_ok(), is_valid, "{watermark} {sequences:?} {reason}");
            let first_outcome =
                decoded.ok().and_then(|acknowledgement| acknowledgement.outcome(request_id(9, 1)).cloned());
            let expected =
                (is_valid && sequences.contains(&1)).then(|| RequestOutcome::Refused(reason.to_owned()));
            assert_eq!(first_outcome, expected, "{watermark} {sequences:?} {reason}");
        }
    }

    #[test]
    fn finds_an_acknowledgement_by_requester_name() {
        let [ann, bob] = ["ann", "bob"].map(|name| NodeName::new(name).unwrap());
        let mut acknowledgement = Acknowledgement::default();
        acknowledgement.record_outcome(request_id(9, 1), RequestOutcome::Absent);
        let mut owner_replica = Replica::new(Generation(1));
        assert_eq!(Acknowledgement::find(&owner_replica, &ann), None);
        owner_replica.write(owner_replica.next_version(), [acknowledgement.to_entry(&ann)]);
        assert_eq!(Acknowledgement::find(&owner_replica, &ann), Some(acknowledgement));
        assert_eq!(Acknowledgement::find(&owner_replica, &bob), None);
    }
}
