//! Builds the response to a request for health keys. The responder keeps no state about the requester.

use std::net::SocketAddr;

use super::view::HealthView;
use crate::types::digest_entry::DigestEntry;
use crate::types::key_value::{Entry, Key, Value};
use crate::types::time::Moment;
use crate::types::version::Version;
use crate::wire::health_notice::{
    Cursor, NoticeBody, OWNER_ADDRESS_SECTION_LEN, PAGE_OVERHEAD, Page, PageEnd, PageRequest,
};
use crate::wire::size;

/// Returns the pages that `request` asks for, followed by a preview if they do not complete the listing. Each
/// fits a datagram of `max_bytes`.
pub(crate) fn respond(
    view: &HealthView,
    owner_address: Option<SocketAddr>,
    request: &PageRequest,
    now: Moment,
    max_bytes: usize,
) -> Vec<NoticeBody> {
    let (generation, max) = view.revision();
    let revision = DigestEntry { id: request.revision.id, generation, max };
    let needs_all_keys =
        (generation, view.gc_version()) > (request.revision.generation, request.revision.max);
    let base_version = if needs_all_keys { Version(0) } else { request.revision.max };
    let mut start = request.cursor.clone().unwrap_or(Cursor::after_version(base_version));
    let owner_address = owner_address.filter(|_| generation > request.revision.generation);
    let max_bytes = max_bytes.saturating_sub(owner_address.map_or(0, |_| OWNER_ADDRESS_SECTION_LEN));
    let mut response = Vec::new();
    for number in 1..=request.page_count {
        let end = if number < request.page_count { PageEnd::MoreSent } else { PageEnd::MoreOnRequest };
        let mut page = Page {
            revision,
            gc: view.gc_version(),
            start,
            entries: Vec::new(),
            is_value_cut: false,
            end,
            owner_address,
        };
        if fill_page(&mut page, view, now, max_bytes) {
            response.push(NoticeBody::Page(Page { end: PageEnd::Complete, ..page }));
            return response;
        }
        start = page.next_cursor();
        response.push(NoticeBody::Page(page));
    }
    let entries = newest_entries(view, start.version, now, max_bytes);
    if !entries.is_empty() {
        response.push(NoticeBody::Preview { revision, entries });
    }
    response
}

/// Adds the entries that follow the page's start. Returns whether all of them fit.
fn fill_page(page: &mut Page, view: &HealthView, now: Moment, max_bytes: usize) -> bool {
    let start = &page.start;
    let mut free_bytes =
        max_bytes.saturating_sub(PAGE_OVERHEAD + start.key.as_ref().map_or(0, |key| key.len()));
    let first = match &start.key {
        Some(key) => (start.version, key.clone()),
        None => (Version(start.version.0.saturating_add(1)), Key::lower_bound()),
    };
    for (key, entry) in view.store().entries_from(first) {
        if start.offset == 0 && (entry.version, Some(key)) == (start.version, start.key.as_ref()) {
            continue;
        }
        let entry = entry.to_relative_time(now);
        let value = entry.value.as_deref().unwrap_or_default();
        let header_len = size::entry_len(Version(0), key, &entry) - value.len();
        let unsent = value.get(start.offset_in(key, &entry)..).unwrap_or_default();
        if header_len >= free_bytes {
            return false;
        }
        let part = &unsent[..unsent.len().min(free_bytes - header_len)];
        free_bytes -= header_len + part.len();
        page.is_value_cut = part.len() < unsent.len();
        page.entries
            .push((key.clone(), Entry { value: entry.value.as_ref().map(|_| Value::from(part)), ..entry }));
        if page.is_value_cut {
            return false;
        }
    }
    true
}

/// Returns as many of the newest entries above `listed_version` as fit a datagram of `max_bytes`.
fn newest_entries(
    view: &HealthView,
    listed_version: Version,
    now: Moment,
    max_bytes: usize,
) -> Vec<(Key, Entry)> {
    let mut used_bytes = PAGE_OVERHEAD;
    let unlisted =
        view.store().entries_from((Version(listed_version.0.saturating_add(1)), Key::lower_bound()));
    unlisted
        .rev()
        .take_while(|(key, entry)| {
            used_bytes += size::entry_len(Version(0), key, entry);
            used_bytes <= max_bytes
        })
        .map(|(key, entry)| (key.clone(), entry.to_relative_time(now)))
        .collect()
}
