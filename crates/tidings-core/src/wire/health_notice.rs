//! The section that carries health keys ahead of their owner's other writes, and its encoding.

use std::net::SocketAddr;

use super::field_codecs::{read_address, read_digest_entry, write_address, write_digest_entry};
use super::{
    Reader, SectionReader, TAG_HEALTH_AHEAD, TAG_HEALTH_NOTICE, TAG_OWNER_ADDRESS, WireError, Writer,
    read_entry, size, write_entry,
};
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::{Entry, Key, Value};
use crate::types::version::Version;

/// The maximum size of a datagram with a notice, in bytes. Small datagrams fit the narrowest supported path,
/// and are the most likely to find space in a full queue.
pub(crate) const MAX_NOTICE_DATAGRAM: usize = 512;
/// The maximum number of pages that one request may ask for.
pub(crate) const MAX_PAGES_PER_REQUEST: u8 = 8;
/// The maximum number of owners in one offer.
pub(crate) const MAX_OFFERED_OWNERS: usize = 12;
/// The maximum size of a datagram with a page or a preview, without its entries and its cursor's key.
pub(crate) const PAGE_OVERHEAD: usize =
    size::MESSAGE_OVERHEAD + size::MAX_DIGEST_ENTRY_LEN + 2 * size::MAX_VARINT_LEN + 4;
/// The maximum size of the section with [`Page::owner_address`].
pub(crate) const OWNER_ADDRESS_SECTION_LEN: usize = size::SECTION_OVERHEAD + 19;

const KIND_OFFER: u8 = 1;
const KIND_REQUEST: u8 = 2;
const KIND_PAGE: u8 = 3;
const KIND_PREVIEW: u8 = 4;
const KIND_RECEIPT_REQUEST: u8 = 5;
const KIND_RECEIPT: u8 = 6;

/// A message of the exchange by which service registrations overtake their owner's other writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthNotice {
    /// The exchange id of the datagram that this one responds to, or zero.
    pub(crate) echo: u32,
    pub(crate) body: Box<NoticeBody>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoticeBody {
    /// The sender has the health keys of these owners up to these revisions, which its digest does not show.
    Offer(Vec<DigestEntry>),
    /// The sender's lookups have changes of these owners that its replicas lack. This is the only notice that
    /// travels on an ACK, so that a node cannot join without it.
    Ahead(Vec<DigestEntry>),
    Request(PageRequest),
    Page(Page),
    /// An owner's most recently written health keys, ahead of the pages that lead up to them.
    Preview {
        revision: DigestEntry,
        entries: Vec<(Key, Entry)>,
    },
    /// Asks up to which revision the receiver has the sender's own health keys.
    ReceiptRequest,
    Receipt(DigestEntry),
}

/// A request for the health keys of one owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageRequest {
    /// The owner, and the revision up to which the requester has its health keys.
    pub revision: DigestEntry,
    pub page_count: u8,
    /// Where the previous page ended, or `None` to begin a listing.
    pub cursor: Option<Cursor>,
}

/// A part of a listing of one owner's health keys, which is ordered by version and then by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    /// The owner, and the revision up to which the sender has its health keys.
    pub revision: DigestEntry,
    /// The version up to which the sender may lack tombstones.
    pub gc: Version,
    pub start: Cursor,
    pub entries: Vec<(Key, Entry)>,
    /// Whether the value of the last entry continues on the next page.
    pub is_value_cut: bool,
    pub end: PageEnd,
    /// The owner's address, if the page is of a later generation than the requester has. It has a section of its
    /// own.
    pub owner_address: Option<SocketAddr>,
}

/// What follows a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageEnd {
    /// The listing is complete.
    Complete = 0,
    /// The next page is part of the same response.
    MoreSent = 1,
    /// The next page has to be requested.
    MoreOnRequest = 2,
}

/// A position in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub version: Version,
    /// The last listed key of `version`, or `None` if all its keys are listed.
    pub key: Option<Key>,
    /// How many bytes of that key's value are listed, or zero if the whole value is.
    pub offset: usize,
}

impl HealthNotice {
    /// Creates the notice for an ACK, unless there are no `revisions`.
    pub(crate) fn ahead(revisions: Vec<DigestEntry>) -> Option<Self> {
        (!revisions.is_empty()).then(|| Self { echo: 0, body: Box::new(NoticeBody::Ahead(revisions)) })
    }
}

impl Cursor {
    pub(crate) fn after_version(version: Version) -> Self {
        Self { version, key: None, offset: 0 }
    }

    /// Returns how many bytes of `entry`'s value precede this position, which is zero unless the position is
    /// inside that value.
    pub(crate) fn offset_in(&self, key: &Key, entry: &Entry) -> usize {
        let is_inside = entry.version == self.version && self.key.as_ref() == Some(key);
        if is_inside && entry.value.is_some() { self.offset } else { 0 }
    }
}

impl Page {
    /// Returns the position at which the next page starts.
    pub(crate) fn next_cursor(&self) -> Cursor {
        let Some((key, entry)) = self.entries.last() else { return self.start.clone() };
        let cut_value = entry.value.as_ref().filter(|_| self.is_value_cut);
        let offset = cut_value.map_or(0, |value| self.start.offset_in(key, entry) + value.len());
        Cursor { version: entry.version, key: Some(key.clone()), offset }
    }
}

pub(super) fn write_sections(out: &mut Writer, notice: &HealthNotice) {
    if let NoticeBody::Ahead(revisions) = &*notice.body {
        return out.write_section(TAG_HEALTH_AHEAD, |out| super::write_digest_entries(out, revisions));
    }
    out.write_section(TAG_HEALTH_NOTICE, |out| write_notice(out, notice));
    if let NoticeBody::Page(Page { owner_address: Some(address), .. }) = *notice.body {
        out.write_section(TAG_OWNER_ADDRESS, |out| write_address(out, address));
    }
}

pub(super) fn read_sections(sections: &mut SectionReader<'_>) -> Result<Option<HealthNotice>, WireError> {
    let mut notice = sections.read_optional(TAG_HEALTH_NOTICE, read_notice)?;
    if let Some(NoticeBody::Page(page)) = notice.as_mut().map(|notice| &mut *notice.body) {
        page.owner_address = sections.read_optional(TAG_OWNER_ADDRESS, read_address)?;
    }
    Ok(notice)
}

pub(super) fn read_ack_section(sections: &mut SectionReader<'_>) -> Result<Option<HealthNotice>, WireError> {
    let revisions = sections.read_optional_list(TAG_HEALTH_AHEAD, super::read_digest_entries)?;
    Ok(HealthNotice::ahead(revisions))
}

fn write_notice(out: &mut Writer, notice: &HealthNotice) {
    out.write_u32(notice.echo);
    match &*notice.body {
        NoticeBody::Offer(revisions) | NoticeBody::Ahead(revisions) => {
            out.write_u8(KIND_OFFER);
            super::write_digest_entries(out, revisions);
        }
        NoticeBody::Request(request) => {
            out.write_u8(KIND_REQUEST);
            write_digest_entry(out, &request.revision);
            out.write_u8(request.page_count);
            if let Some(cursor) = &request.cursor {
                write_cursor(out, cursor);
            }
        }
        NoticeBody::Page(page) => {
            out.write_u8(KIND_PAGE);
            write_digest_entry(out, &page.revision);
            out.write_varint(page.gc.0);
            write_cursor(out, &page.start);
            out.write_u8((page.end as u8) << 1 | u8::from(page.is_value_cut));
            write_entries(out, &page.entries);
        }
        NoticeBody::Preview { revision, entries } => {
            out.write_u8(KIND_PREVIEW);
            write_digest_entry(out, revision);
            write_entries(out, entries);
        }
        NoticeBody::ReceiptRequest => out.write_u8(KIND_RECEIPT_REQUEST),
        NoticeBody::Receipt(revision) => {
            out.write_u8(KIND_RECEIPT);
            write_digest_entry(out, revision);
        }
    }
}

fn read_notice(reader: &mut Reader<'_>) -> Result<HealthNotice, WireError> {
    if reader.len() > MAX_NOTICE_DATAGRAM {
        return Err(WireError::Malformed("an oversized health notice"));
    }
    let echo = reader.read_u32()?;
    let body = match reader.read_u8()? {
        KIND_OFFER => NoticeBody::Offer(super::read_digest_entries(reader)?),
        KIND_REQUEST => NoticeBody::Request(read_request(reader)?),
        KIND_PAGE => NoticeBody::Page(read_page(reader)?),
        KIND_PREVIEW => {
            NoticeBody::Preview { revision: read_digest_entry(reader)?, entries: read_entries(reader)? }
        }
        KIND_RECEIPT_REQUEST => NoticeBody::ReceiptRequest,
        KIND_RECEIPT => NoticeBody::Receipt(read_digest_entry(reader)?),
        _ => return Err(WireError::Malformed("an unknown kind of health notice")),
    };
    Ok(HealthNotice { echo, body: Box::new(body) })
}

fn read_request(reader: &mut Reader<'_>) -> Result<PageRequest, WireError> {
    let revision = read_digest_entry(reader)?;
    let page_count = reader.read_u8()?;
    if !(1..=MAX_PAGES_PER_REQUEST).contains(&page_count) {
        return Err(WireError::Malformed("a page count that is out of range"));
    }
    let cursor = if reader.is_empty() { None } else { Some(read_cursor(reader)?) };
    Ok(PageRequest { revision, page_count, cursor })
}

fn read_page(reader: &mut Reader<'_>) -> Result<Page, WireError> {
    let revision = read_digest_entry(reader)?;
    let gc = Version(reader.read_varint()?);
    let start = read_cursor(reader)?;
    let flags = reader.read_u8()?;
    let is_value_cut = flags & 1 == 1;
    let end = match flags >> 1 {
        0 if !is_value_cut => PageEnd::Complete,
        1 => PageEnd::MoreSent,
        2 => PageEnd::MoreOnRequest,
        _ => return Err(WireError::Malformed("an unknown kind of page")),
    };
    let page =
        Page { revision, gc, start, entries: read_entries(reader)?, is_value_cut, end, owner_address: None };
    let is_too_long = |(key, entry): &(Key, Entry)| {
        entry
            .value
            .as_ref()
            .is_some_and(|value| page.start.offset_in(key, entry) + value.len() > Value::MAX_LEN)
    };
    if gc > revision.max || page.entries.iter().any(is_too_long) {
        return Err(WireError::Malformed("a page out of bounds"));
    }
    Ok(page)
}

fn write_cursor(out: &mut Writer, cursor: &Cursor) {
    out.write_varint(cursor.version.0);
    out.write_length_prefixed(cursor.key.as_ref().map_or("", Key::as_str).as_bytes());
    if cursor.key.is_some() {
        out.write_varint(cursor.offset as u64);
    }
}

fn read_cursor(reader: &mut Reader<'_>) -> Result<Cursor, WireError> {
    let version = Version(reader.read_varint()?);
    let key_bytes = reader.read_length_prefixed()?;
    if key_bytes.is_empty() {
        return Ok(Cursor::after_version(version));
    }
    let key = str::from_utf8(key_bytes).ok().and_then(|text| Key::new(text).ok()).filter(Key::is_health_key);
    match usize::try_from(reader.read_varint()?) {
        Ok(offset) if key.is_some() && offset <= Value::MAX_LEN => Ok(Cursor { version, key, offset }),
        _ => Err(WireError::Malformed("a cursor out of bounds")),
    }
}

fn write_entries(out: &mut Writer, entries: &[(Key, Entry)]) {
    for (key, entry) in entries {
        write_entry(out, Version(0), key, entry);
    }
}

/// Reads entries up to the end of the section.
fn read_entries(reader: &mut Reader<'_>) -> Result<Vec<(Key, Entry)>, WireError> {
    let mut entries: Vec<(Key, Entry)> = Vec::new();
    while !reader.is_empty() {
        let (key, entry) = read_entry(reader, Version(0), Version(u64::MAX))?;
        if !key.is_health_key() || entries.iter().any(|(earlier_key, _)| *earlier_key == key) {
            return Err(WireError::Malformed("a key that does not belong in a health notice"));
        }
        entries.push((key, entry));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests;
