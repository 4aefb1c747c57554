//! The verdicts section, which says which of the nodes introduced by a message's deltas the sender considers
//! unreachable.
//!
//! The section lists the positions of those deltas in ascending order. A flag in the delta would be simpler,
//! but earlier releases reject unknown flags, whereas they skip unknown sections.

use super::{Reader, SectionReader, TAG_VERDICTS, WireError, Writer};
use crate::types::delta::Delta;
use crate::wire::message::Body;

/// Writes the verdicts section if any of `deltas` introduces an unreachable node.
pub(super) fn write_verdicts(out: &mut Writer, deltas: &[Delta]) {
    let is_unreachable =
        |delta: &Delta| delta.introduction.as_ref().is_some_and(|introduction| introduction.is_unreachable);
    if !deltas.iter().any(is_unreachable) {
        return;
    }
    out.write_section(TAG_VERDICTS, |out| {
        for (position, delta) in (0..).zip(deltas) {
            if is_unreachable(delta) {
                out.write_varint(position);
            }
        }
    });
}

/// Reads the verdicts section if it is the next section, and marks the listed introductions in `body` as
/// unreachable.
pub(super) fn read_verdicts(sections: &mut SectionReader<'_>, body: &mut Body) -> Result<(), WireError> {
    let deltas = match body {
        Body::Ack(ack) => &mut ack.deltas,
        Body::Ack2(batch) => &mut batch.deltas,
        Body::Push(push) => &mut push.deltas,
        Body::Rumor(rumor) => &mut rumor.deltas,
        Body::Syn(_) | Body::Ask(_) | Body::Refusal(_) | Body::Help(_) | Body::Report(_) => return Ok(()),
        Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => return Ok(()),
        Body::Who(_) | Body::Namesake(_) | Body::Reply(_) | Body::Receipt(_) => return Ok(()),
        Body::Check(_) | Body::Seen(_) => return Ok(()),
    };
    sections.read_optional(TAG_VERDICTS, |reader| mark_unreachable_introductions(reader, deltas)).map(drop)
}

fn mark_unreachable_introductions(reader: &mut Reader<'_>, deltas: &mut [Delta]) -> Result<(), WireError> {
    // Each search continues where the previous one ended, so positions that are not ascending cause an error.
    let mut remaining_deltas = (0..).zip(deltas);
    loop {
        let listed_position = reader.read_varint()?;
        let delta = remaining_deltas.find(|(position, _)| *position == listed_position);
        let introduction = delta.and_then(|(_, delta)| delta.introduction.as_mut());
        let Some(introduction) = introduction else {
            return Err(WireError::Malformed("a verdict without an introduction"));
        };
        introduction.is_unreachable = true;
        if reader.is_empty() {
            return Ok(());
        }
    }
}
