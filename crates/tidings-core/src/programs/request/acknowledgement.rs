//! What an owner remembers of a requester, and sends to it.

use std::collections::BTreeMap;

use super::{
    MAX_PENDING_REQUESTS, RequestId, RequestOutcome, decode_utf8, read_revision, reject_trailing_bytes,
    write_revision,
};
use crate::state::replica::Replica;
use crate::types::entry::{Entry, Key, Value};
use crate::types::name::NodeName;
use crate::types::version::{Generation, Version};
use crate::wire::{Reader, WireError, Writer};

/// Most bytes of the reason for a refusal that are sent.
const MAX_REASON_BYTES: usize = 256;

/// What an owner remembers of a requester, as an entry of the owner's state.
///
/// Invariant: `outcomes` has at most 64 requests, and none above `through`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Acknowledgement {
    /// The watermark: all requests up to this one were answered, or never will be.
    pub watermark: RequestId,
    /// The outcomes of requests that the requester still shows.
    outcomes: BTreeMap<RequestId, RequestOutcome>,
}

const TAG_APPLIED: u8 = 0;
const TAG_REFUSED: u8 = 1;
const TAG_CONFLICT: u8 = 2;
const TAG_CONFLICT_NO_VALUE: u8 = 3;
const TAG_NOT_ALLOWED: u8 = 4;
const TAG_ABSENT: u8 = 5;

impl Acknowledgement {
    /// The key of the entry for `requester`.
    pub(crate) fn key(requester: &NodeName) -> Key {
        Key::new_reserved(&format!("{}{requester}", Key::ACK_PREFIX))
    }

    /// The entry in the state of `owner` for `requester`, if there is one.
    pub(crate) fn find(owner: &Replica, requester: &NodeName) -> Option<Self> {
        owner.entries_with_prefix(Key::ACK_PREFIX).next()?; // Mostly there is none at all.
        let value = owner.entry(Self::key(requester).as_str())?.value.as_ref()?;
        Self::decode(value).ok()
    }

    /// Whether there are outcomes left to tell.
    pub(crate) fn has_outcomes(&self) -> bool {
        !self.outcomes.is_empty()
    }

    /// The outcome of `id`, if it is still told.
    pub(crate) fn outcome(&self, id: RequestId) -> Option<&RequestOutcome> {
        self.outcomes.get(&id)
    }

    /// Adds the outcome of `id`, which is the lowest request without an answer.
    pub(crate) fn record_outcome(&mut self, id: RequestId, outcome: RequestOutcome) {
        self.watermark = self.watermark.max(id);
        self.outcomes.insert(id, outcome);
        if self.outcomes.len() > MAX_PENDING_REQUESTS {
            self.outcomes.pop_first();
        }
    }

    /// Keeps only outcomes of requests that the requester still shows. Returns whether any were dropped.
    pub(crate) fn retain_outcomes(&mut self, is_shown: impl Fn(RequestId) -> bool) -> bool {
        let before = self.outcomes.len();
        self.outcomes.retain(|id, _| is_shown(*id));
        self.outcomes.len() < before
    }

    /// The same outcomes, where writes of this `life` have the new versions in `moved`.
    pub(crate) fn with_remapped_versions(
        mut self,
        life: Generation,
        moved: &BTreeMap<Version, Version>,
    ) -> Self {
        for outcome in self.outcomes.values_mut() {
            if let RequestOutcome::Applied(stamp) | RequestOutcome::Conflict(Some(stamp)) = outcome
                && stamp.0 == life
            {
                stamp.1 = moved.get(&stamp.1).copied().unwrap_or(stamp.1);
            }
        }
        self
    }

    /// The value of the entry.
    pub(crate) fn encode(&self) -> Value {
        let mut out = Writer::default();
        self.watermark.encode(&mut out);
        out.write_varint(self.outcomes.len() as u64);
        for (id, outcome) in &self.outcomes {
            id.encode(&mut out);
            match outcome {
                RequestOutcome::Applied(stamp) => {
                    out.write_u8(TAG_APPLIED);
                    write_revision(&mut out, *stamp);
                }
                RequestOutcome::Refused(reason) => {
                    out.write_u8(TAG_REFUSED);
                    out.write_length_prefixed(sanitize_reason(reason).as_bytes());
                }
                RequestOutcome::Conflict(Some(stamp)) => {
                    out.write_u8(TAG_CONFLICT);
                    write_revision(&mut out, *stamp);
                }
                RequestOutcome::Conflict(None) => out.write_u8(TAG_CONFLICT_NO_VALUE),
                RequestOutcome::NotAllowed => out.write_u8(TAG_NOT_ALLOWED),
                RequestOutcome::Absent => out.write_u8(TAG_ABSENT),
            }
        }
        Value::from(out.into_bytes())
    }

    /// The entry for `requester`.
    pub(crate) fn to_entry(&self, requester: &NodeName) -> (Key, Entry) {
        (Self::key(requester), Entry::new(Some(self.encode()), Version(0)))
    }

    pub(crate) fn decode(value: &Value) -> Result<Self, WireError> {
        let bytes = &mut Reader::new(value.as_bytes());
        let through = RequestId::decode(bytes)?;
        let count = bytes.read_item_count(3)?;
        let mut outcomes = BTreeMap::new();
        for _ in 0..count {
            let id = RequestId::decode(bytes)?;
            let outcome = match bytes.read_u8()? {
                TAG_APPLIED => RequestOutcome::Applied(read_revision(bytes)?),
                TAG_REFUSED => RequestOutcome::Refused(read_reason(bytes)?),
                TAG_CONFLICT => RequestOutcome::Conflict(Some(read_revision(bytes)?)),
                TAG_CONFLICT_NO_VALUE => RequestOutcome::Conflict(None),
                TAG_NOT_ALLOWED => RequestOutcome::NotAllowed,
                TAG_ABSENT => RequestOutcome::Absent,
                _ => return Err(WireError::Malformed("an unknown outcome")),
            };
            let is_in_order = id <= through && outcomes.last_key_value().is_none_or(|(last, _)| *last < id);
            if !is_in_order || outcomes.len() == MAX_PENDING_REQUESTS {
                return Err(WireError::Malformed("outcomes out of order"));
            }
            outcomes.insert(id, outcome);
        }
        reject_trailing_bytes(bytes, Self { watermark: through, outcomes })
    }
}

/// `reason` as it is sent: at most [`MAX_REASON_BYTES`] bytes, without control characters.
fn sanitize_reason(reason: &str) -> String {
    let printed: String = reason.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let end = (0..=MAX_REASON_BYTES.min(printed.len())).rev().find(|&end| printed.is_char_boundary(end));
    printed[..end.unwrap_or(0)].to_owned()
}

fn read_reason(bytes: &mut Reader<'_>) -> Result<String, WireError> {
    let reason = decode_utf8(bytes.read_length_prefixed()?)?;
    if reason.len() > MAX_REASON_BYTES || reason.chars().any(char::is_control) {
        return Err(WireError::Malformed("a reason out of bounds"));
    }
    Ok(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{are_strict, id};
    use super::*;

    #[test]
    fn an_acknowledgement_is_read_as_it_was_written_or_not_at_all() {
        let mut acknowledged = Acknowledgement::default();
        for (sequence, outcome) in [
            (1, RequestOutcome::Applied((Generation(8), Version(2)))),
            (2, RequestOutcome::Refused("no".to_owned())),
            (3, RequestOutcome::Conflict(Some((Generation(8), Version(1))))),
            (4, RequestOutcome::Conflict(None)),
            (5, RequestOutcome::NotAllowed),
            (6, RequestOutcome::Absent),
        ] {
            acknowledged.record_outcome(id(9, sequence), outcome);
        }
        let bytes = acknowledged.encode();
        assert_eq!(Acknowledgement::decode(&bytes).as_ref(), Ok(&acknowledged));
        are_strict(bytes.as_bytes(), |value| Acknowledgement::decode(value).is_ok());
        assert!(acknowledged.retain_outcomes(|id| id.sequence > 2));
        assert!(!acknowledged.retain_outcomes(|id| id.sequence > 2));
        assert_eq!(acknowledged.outcome(id(9, 2)), None);
        assert_eq!(acknowledged.watermark, id(9, 6));
    }

    #[test]
    fn a_reason_can_be_printed_and_is_cut_between_characters() {
        let mut acknowledged = Acknowledgement::default();
        acknowledged.record_outcome(id(1, 1), RequestOutcome::Refused(format!("\u{1b}{}", "é".repeat(200))));
        let read = Acknowledgement::decode(&acknowledged.encode()).unwrap();
        assert_eq!(read.outcome(id(1, 1)), Some(&RequestOutcome::Refused(format!(" {}", "é".repeat(127)))));
    }

    /// There is room for as many outcomes as a requester can wait for. Beyond that, the oldest ones go.
    #[test]
    fn so_many_outcomes_are_told_as_a_node_may_ask_for() {
        let most = MAX_PENDING_REQUESTS as u64;
        let mut acknowledged = Acknowledgement::default();
        assert!(!acknowledged.has_outcomes());
        (1..=most).for_each(|number| acknowledged.record_outcome(id(9, number), RequestOutcome::Absent));
        assert!(acknowledged.has_outcomes());
        assert_eq!(acknowledged.outcome(id(9, 1)), Some(&RequestOutcome::Absent));
        assert_eq!(Acknowledgement::decode(&acknowledged.encode()).as_ref(), Ok(&acknowledged));
        acknowledged.record_outcome(id(9, most + 1), RequestOutcome::NotAllowed);
        assert_eq!((acknowledged.outcome(id(9, 1)), acknowledged.watermark), (None, id(9, most + 1)));
        assert_eq!(acknowledged.outcome(id(9, 2)), Some(&RequestOutcome::Absent));
        assert_eq!(Acknowledgement::decode(&acknowledged.encode()).as_ref(), Ok(&acknowledged));
        assert!(!acknowledged.retain_outcomes(|_| true));
        assert!(acknowledged.retain_outcomes(|_| false));
        assert!(!acknowledged.has_outcomes());
    }

    /// An acknowledgement up to request `through`, which says that these requests were refused for this reason.
    fn refusals(through: u64, of: &[u64], reason: &str) -> Value {
        let mut out = Writer::default();
        id(9, through).encode(&mut out);
        out.write_varint(of.len() as u64);
        for number in of {
            id(9, *number).encode(&mut out);
            out.write_u8(TAG_REFUSED);
            out.write_length_prefixed(reason.as_bytes());
        }
        Value::from(out.into_bytes())
    }

    #[test]
    fn outcomes_are_read_in_order_and_within_their_bounds() {
        let many = (1..=MAX_PENDING_REQUESTS as u64 + 1).collect::<Vec<_>>();
        let longest = "x".repeat(MAX_REASON_BYTES);
        for (through, of, reason, is_one) in [
            (3, &[][..], "no", true),
            (3, &[1, 3], "no", true),
            (3, &[1, 4], "no", false),
            (3, &[2, 2], "no", false),
            (3, &[3, 1], "no", false),
            (99, &many[1..], "no", true),
            (99, &many, "no", false),
            (3, &[1], "", true),
            (3, &[1], &longest, true),
            (3, &[1], &format!("{longest}x"), false),
            (3, &[1], "a\nb", false),
        ] {
            let read = Acknowledgement::decode(&refusals(through, of, reason));
            assert_eq!(read.is_ok(), is_one, "{through} {of:?} {reason}");
            let told = read.ok().and_then(|known| known.outcome(id(9, 1)).cloned());
            let expected = (is_one && of.contains(&1)).then(|| RequestOutcome::Refused(reason.to_owned()));
            assert_eq!(told, expected, "{through} {of:?} {reason}");
        }
    }

    #[test]
    fn an_owner_acknowledges_to_each_requester_by_name() {
        let [ann, bob] = ["ann", "bob"].map(|name| NodeName::new(name).unwrap());
        let mut acknowledged = Acknowledgement::default();
        acknowledged.record_outcome(id(9, 1), RequestOutcome::Absent);
        let mut owner = Replica::new(Generation(1));
        assert_eq!(Acknowledgement::find(&owner, &ann), None);
        owner.write(owner.next_version(), [acknowledged.to_entry(&ann)]);
        assert_eq!(Acknowledgement::find(&owner, &ann), Some(acknowledged));
        assert_eq!(Acknowledgement::find(&owner, &bob), None);
    }
}
