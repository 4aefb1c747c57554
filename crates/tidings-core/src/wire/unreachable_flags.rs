//! The message section that flags newly announced nodes as unreachable ("verdicts" in
//! docs/protocol/wire-format.md).
//!
//! A node's first delta introduces that node to the receiver, with its name and address. This section lists
//! the positions of the deltas whose node the sender considers unreachable, in ascending order. A flag in the
//! delta would be simpler, but earlier releases reject unknown flags, whereas they skip unknown sections.

use super::{Reader, SectionReader, TAG_UNREACHABLE_FLAGS, WireError, Writer};
use crate::types::delta::Delta;
use crate::wire::message::Body;

/// Writes the section of unreachable flags, if any of `deltas` announces a node that the sender considers
/// unreachable.
pub(super) fn write_unreachable_flags(out: &mut Writer, deltas: &[Delta]) {
    let is_unreachable =
        |delta: &Delta| delta.introduction.as_ref().is_some_and(|introduction| introduction.is_unreachable);
    if !deltas.iter().any(is_unreachable) {
        return;
    }
    out.write_section(TAG_UNREACHABLE_FLAGS, |out| {
        for (position, delta) in (0..).zip(deltas) {
            if is_unreachable(delta) {
                out.write_varint(position);
            }
        }
    });
}

/// Reads the section of unreachable flags, if it is the next section. For each delta of `body` that the
/// section lists, marks the delta's owner as unreachable.
pub(super) fn read_unreachable_flags(
    sections: &mut SectionReader<'_>,
    body: &mut Body,
) -> Result<(), WireError> {
    let deltas = match body {
        Body::Ack(ack) => &mut ack.deltas,
        Body::Ack2(batch) => &mut batch.deltas,
        Body::Push(push) => &mut push.deltas,
        Body::Rumor(rumor) => &mut rumor.deltas,
        Body::Syn(_)
        | Body::RumorRequest(_)
        | Body::Refusal(_)
        | Body::IndirectProbe(_)
        | Body::ProbeReport(_) => return Ok(()),
        Body::HealthNotice(_) | Body::Transfer(_) => return Ok(()),
        Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => return Ok(()),
        Body::NameQuery(_) | Body::NameQueryResponse(_) | Body::Reply(_) | Body::Receipt(_) => return Ok(()),
        Body::ConnectivityCheck(_) | Body::ConnectivityResponse(_) | Body::Watch | Body::Unwatch => {
            return Ok(());
        }
    };
    sections
        .read_optional(TAG_UNREACHABLE_FLAGS, |reader| mark_listed_owners_unreachable(reader, deltas))
        .map(drop)
}

fn mark_listed_owners_unreachable(reader: &mut Reader<'_>, deltas: &mut [Delta]) -> Result<(), WireError> {
    // Each search continues where the previous one ended, so positions that are not ascending cause an error.
    let mut remaining_deltas = (0..).zip(deltas);
    loop {
        let listed_position = reader.read_varint()?;
        let listed_delta = remaining_deltas.find(|(position, _)| *position == listed_position);
        let introduction = listed_delta.and_then(|(_, delta)| delta.introduction.as_mut());
        let Some(introduction) = introduction else {
            return Err(WireError::Malformed("an unreachable flag for a node that it does not identify"));
        };
        introduction.is_unreachable = true;
        if reader.is_empty() {
            return Ok(());
        }
    }
}
