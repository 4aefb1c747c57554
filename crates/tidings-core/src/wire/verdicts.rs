//! The section that says which of the nodes that a message introduces are unreachable for its sender.
//!
//! It lists the positions of their deltas in rising order. A flag in the delta would be simpler, but earlier releases
//! refuse unknown flags, whereas they skip unknown sections.

use super::{Reader, SectionReader, TAG_VERDICTS, WireError, Writer};
use crate::types::delta::Delta;
use crate::wire::message::Body;

/// Writes the section, unless no introduced node is unreachable.
pub(super) fn write_verdicts(out: &mut Writer, deltas: &[Delta]) {
    let is_unreachable = |delta: &Delta| delta.introduction.as_ref().is_some_and(|who| who.is_unreachable);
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

/// Reads the section if it comes next, and marks the introductions in `body` that it lists.
pub(super) fn read_verdicts(sections: &mut SectionReader<'_>, body: &mut Body) -> Result<(), WireError> {
    let deltas = match body {
        Body::Ack(ack) => &mut ack.deltas,
        Body::Ack2(news) => &mut news.deltas,
        Body::Push(push) => &mut push.deltas,
        Body::Rumor(rumor) => &mut rumor.deltas,
        Body::Syn(_) | Body::Ask(_) | Body::Refusal(_) | Body::Help(_) | Body::Report(_) => return Ok(()),
        Body::Fetch(_) | Body::FetchPieces(_) | Body::Piece(_) => return Ok(()),
        Body::Who(_) | Body::Namesake(_) | Body::Reply(_) | Body::Receipt(_) => return Ok(()),
        Body::Check(_) | Body::Seen(_) => return Ok(()),
    };
    sections.read_optional(TAG_VERDICTS, |bytes| mark_unreachable_introductions(bytes, deltas)).map(drop)
}

fn mark_unreachable_introductions(bytes: &mut Reader<'_>, deltas: &mut [Delta]) -> Result<(), WireError> {
    // Each search continues where the last one ended, so positions that don't rise are not found.
    let mut remaining = (0..).zip(deltas);
    loop {
        let wanted = bytes.read_varint()?;
        let delta = remaining.find(|(position, _)| *position == wanted);
        let introduction = delta.and_then(|(_, delta)| delta.introduction.as_mut());
        introduction.ok_or(WireError::Malformed("a verdict without an introduction"))?.is_unreachable = true;
        if bytes.is_empty() {
            return Ok(());
        }
    }
}
