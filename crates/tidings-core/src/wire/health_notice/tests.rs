//! The golden bytes of health notices, and the notices that the decoder must reject.

use std::time::Duration;

use expect_test::expect_file;

use super::*;
use crate::internal::{Body, DeltaBatch, HeartbeatState, MessageParts, Sender};
use crate::{Generation, Heartbeat, Message, MessageCodec, Moment, NodeName};

fn revision(name: &str) -> DigestEntry {
    DigestEntry {
        id: NodeName::new(name).unwrap().id(),
        generation: Generation(1_799_999_000_000),
        max: Version(300),
    }
}

fn message(body: NoticeBody) -> Message {
    let DigestEntry { id, generation, .. } = revision("carl");
    let sender =
        Sender { id, heartbeat: HeartbeatState { generation, heartbeat: Heartbeat(1_000) }, max: Version(9) };
    Message::new(
        sender,
        0x0a0b_0c0d,
        Body::HealthNotice(HealthNotice { echo: 0x0102_0304, body: Box::new(body) }),
    )
}

fn cursor(key: &str, offset: usize) -> Cursor {
    Cursor { version: Version(200), key: Some(Key::new(key).unwrap()), offset }
}

fn page() -> Page {
    let expires = Moment::default() + Duration::from_secs(3);
    let registration = Entry { expires, ..Entry::new(Some(Value::from(r#"{"port":80}"#)), Version(200)) };
    Page {
        revision: revision("ann"),
        gc: Version(2),
        start: Cursor::after_version(Version(0)),
        entries: vec![
            (Key::new("service/db/1").unwrap(), Entry::new(None, Version(7))),
            (Key::new("service/web/1").unwrap(), registration),
        ],
        is_value_cut: false,
        end: PageEnd::Complete,
        owner_address: None,
    }
}

fn request(page_count: u8, cursor: Option<Cursor>) -> NoticeBody {
    NoticeBody::Request(PageRequest { revision: revision("me"), page_count, cursor })
}

#[test]
fn notices_encode_to_and_decode_from_the_golden_bytes() {
    let codec = MessageCodec::new("golden");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
    for (name, body) in [
        ("offer", NoticeBody::Offer(vec![revision("ann"), revision("bob")])),
        ("request", request(3, None)),
        ("request_next", request(8, Some(cursor("service/web/1", 11)))),
        ("page", NoticeBody::Page(page())),
        ("page_cut", NoticeBody::Page(Page { is_value_cut: true, end: PageEnd::MoreOnRequest, ..page() })),
        ("preview", NoticeBody::Preview { revision: revision("ann"), entries: page().entries }),
        ("receipt_request", NoticeBody::ReceiptRequest),
        ("receipt", NoticeBody::Receipt(revision("me"))),
    ] {
        let message = message(body);
        let bytes = codec.encode(&message);
        let empty_ack2 = Message { body: Body::Ack2(DeltaBatch::default()), ..message.clone() };
        let (start, section) = bytes.split_at(codec.encode(&empty_ack2).len());
        let dump =
            format!("# health_{name}\n{} # an empty ACK2\n{} # health notice\n", hex(start), hex(section));
        expect_file![format!("../../../tests/golden/health_{name}.hex")].assert_eq(&dump);
        assert_eq!(codec.decode(&bytes, 0), Ok(message));
    }
}

#[test]
fn notices_out_of_bounds_are_malformed() {
    let codec = MessageCodec::new("golden");
    let reserved_entry = (Key::departed_key(), Entry::new(None, Version(1)));
    for body in [
        request(0, None),
        request(MAX_PAGES_PER_REQUEST + 1, None),
        request(1, Some(cursor("color", 0))),
        request(1, Some(cursor("service/web/1", usize::MAX))),
        NoticeBody::Offer(vec![revision("ann"); 40]),
        NoticeBody::Page(Page { entries: vec![reserved_entry], ..page() }),
        NoticeBody::Page(Page { entries: [page().entries, page().entries].concat(), ..page() }),
        NoticeBody::Page(Page { start: cursor("service/web/1", Value::MAX_LEN), ..page() }),
        NoticeBody::Page(Page { gc: Version(301), ..page() }),
        NoticeBody::Page(Page { is_value_cut: true, ..page() }),
    ] {
        let decoded = codec.decode(&codec.encode(&message(body)), 0);
        assert!(matches!(decoded, Err(WireError::Malformed(_))), "{decoded:?}");
    }
}

/// A node skips trailing sections that it does not know, but refuses anything else.
#[test]
fn owner_address_and_changes_ahead_are_trailing_sections() {
    let codec = MessageCodec::new("golden");
    let owner_address = Some(([10, 0, 0, 7], 0x0102).into());
    let page = message(NoticeBody::Page(Page { owner_address, ..page() }));
    let mut ack = crate::protocol::digest::empty_ack(crate::internal::Summary::default());
    ack.health_notice = HealthNotice::ahead(vec![revision("ann")]);
    let ack = Message { body: Body::Ack(ack), ..page.clone() };
    for (message, section_start) in [(page, &[37, 7, 4, 10, 0, 0, 7, 1, 2][..]), (ack, &[38, 17, 1])] {
        let bytes = codec.encode(&message);
        assert!(bytes.windows(section_start.len()).any(|window| window == section_start), "{bytes:?}");
        assert_eq!(codec.decode(&bytes, 0), Ok(message));
    }
}
