//! The rules that need a peer in a state which a simulation passes through only briefly, or never.

use super::page_server::{Snapshot, build_page};
use super::readiness::Evidence;
use super::*;
use crate::types::shared::batch::SharedBatch;
use crate::types::shared::tree::Bucket;
use crate::wire::message::Body;
use crate::wire::store_message::{PageRequest, StoreBody, StoreMessage, StorePiece};
use crate::wire::transfer_section::TransferSection;
use crate::{Gossiper, Identity, MessageSource, NodeName, SharedError, Transmit, WallClock};

const NOW: Time = Time { moment: Moment::from_micros(0), wall: WallClock(1_800_000_000_000) };

fn entry(name: &str, value: &[u8]) -> SharedEntry {
    SharedRecord::new(name, Some(value), 0, &NodeName::new("ann").unwrap(), None, NOW.wall).into()
}

fn numbered(count: usize) -> Vec<SharedEntry> {
    (0..count).map(|index| entry(&index.to_string(), b"v")).collect()
}

fn founder(name: &str, saved: SharedStore) -> Gossiper {
    let identity =
        Identity { name: NodeName::new(name).unwrap(), address: ([127, 0, 0, 1], 1).into(), saved: None };
    let mut node = Gossiper::new(Config::new("test"), identity, 1, NOW).unwrap();
    node.enable_shared_keys(NOW, Some(saved));
    node.handle_timeout(NOW);
    node.found(NOW);
    assert_eq!(node.check_shared_ready(), Ok(()));
    node
}

fn run_timer(node: &mut Gossiper) {
    node.handle_timeout(Time { moment: node.poll_timeout(), ..NOW });
}

#[test]
fn empty_node_is_ready_only_without_holders_or_with_a_whole_copy() {
    let mut readiness = Readiness::new(false, false, NOW.moment);
    let header = Participant::new(&Config::new("test"), None, 0, NOW).header();
    let holder = Peer {
        id: NodeId(1),
        header: Header { has_lost_map: false, ..header },
        is_holder: true,
        is_neighbour: true,
    };
    let evidence = Evidence { join_stage: JoinStage::Synced, may_miss_holder: false, has_overflowed: false };
    let part = SharedStore::from_iter(numbered(1));
    for (live, store, has_whole_copy, evidence, is_ready) in [
        (vec![], SharedStore::default(), false, evidence, true),
        (vec![holder], part.clone(), false, evidence, false),
        (vec![holder], part.clone(), true, evidence, true),
        (vec![holder], part, true, Evidence { has_overflowed: true, ..evidence }, false),
    ] {
        readiness.has_whole_copy = has_whole_copy;
        readiness.review(&Survey { live, absent_holders: Vec::new() }, &store, evidence);
        assert_eq!(readiness.is_ready(), is_ready);
    }
}

#[test]
fn holder_of_0_1_5_is_awaited_but_neither_asked_nor_counted_as_a_copy() {
    // The flags of an available keeper with a disk.
    let header = Header::decode(&[1 | 2 | 4].into()).unwrap();
    let peer = Peer { id: NodeId(1), header, is_holder: true, is_neighbour: true };
    let survey = Survey { live: vec![peer], absent_holders: Vec::new() };
    assert!(survey.contacts().is_empty() && !header.can_confirm());
    assert_eq!(survey.awaited_nodes(), [peer.id]);
    let evidence = Evidence { join_stage: JoinStage::Synced, may_miss_holder: false, has_overflowed: false };
    for store in [SharedStore::default(), SharedStore::from_iter(numbered(1))] {
        let mut readiness = Readiness::new(!store.is_empty(), false, NOW.moment);
        readiness.review(&survey, &store, evidence);
        assert!(!readiness.is_ready());
    }
}

#[test]
fn header_has_the_flag_by_which_0_2_0_recognises_its_peers() {
    let header = Participant::new(&Config::new("test"), Some(SharedStore::default()), 0, NOW).header();
    assert_eq!(header.encode()[0] & 16, 16);
}

#[test]
fn large_merge_takes_several_timers_and_appears_at_once() {
    let mut node = founder("ann", SharedStore::default());
    node.merge_saved_shared(NOW, numbered(3 * SLICE_LEN));
    for _ in 0..3 {
        assert!(node.is_merging_shared() && node.shared_store().unwrap().is_empty());
        run_timer(&mut node);
    }
    assert_eq!((node.shared_status().unwrap().size.keys, node.poll_shared_updates()), (3 * SLICE_LEN, None));
}

#[test]
fn store_stays_bounded_and_admits_that_it_is_incomplete() {
    let mut node = founder("ann", SharedStore::default());
    let value = vec![0; SharedRecord::MAX_VALUE_LEN];
    node.merge_saved_shared(NOW, (0..520).map(|index| entry(&index.to_string(), &value)).collect());
    assert_eq!(
        (node.shared_status().unwrap().size.keys, node.check_shared_ready()),
        (511, Err(SharedError::Overgrown))
    );
}

#[test]
fn store_that_has_had_all_its_names_takes_only_those() {
    let mut node = founder("ann", SharedStore::from_iter(numbered(1)));
    let writer = node.shared_writer(NOW).unwrap();
    let mut batch: SharedBatch = writer.write([("0", Some(&b"again"[..]), 0)]).unwrap();
    assert!(node.submit_shared(NOW, &batch).is_ok());
    batch.growth.names = 1 << 22;
    assert_eq!(node.submit_shared(NOW, &batch), Err(SharedError::NoNewNames { max_names: 1 << 22 }));
}

#[test]
fn page_is_bounded_whatever_the_request_says() {
    let store = (0..4_000).map(|index| entry(&index.to_string(), &[0; 1_000])).collect();
    let buckets = Bucket::ROOT.children().flat_map(Bucket::children).map(|bucket| (bucket, 0)).collect();
    let request = PageRequest { page_len: usize::MAX, buckets, ..PageRequest::default() };
    let page = build_page(&Snapshot { store, is_whole: true, unconfirmed: None }, &request);
    assert!((256 << 10..300 << 10).contains(&StoreBody::Page(page).encode().len()));
}

#[test]
fn request_from_a_forged_address_gets_no_more_than_it_sent() {
    let mut node = founder("ann", SharedStore::from_iter(numbered(500)));
    let stranger = founder("bob", SharedStore::default());
    let mut responses = |cookie| {
        let request = PageRequest {
            cookie,
            burst_len: 9_999,
            buckets: vec![(Bucket::ROOT, 0)],
            ..PageRequest::default()
        };
        let section = TransferSection::Store(Box::new(StoreMessage(StoreBody::Request(request))));
        let message = crate::state::outbox::build_message(stranger.cluster(), 0, Body::Transfer(section));
        let source = MessageSource::Datagram { from: ([10, 0, 0, 9], 9).into(), len: 100 };
        node.handle_message(NOW, source, message).unwrap();
        let to_body = |transmit| {
            let Transmit::Datagram { message, .. } = transmit else { return None };
            let Body::Transfer(TransferSection::Store(message)) = message.body else { return None };
            Some(message.0)
        };
        Vec::from_iter(std::iter::from_fn(|| node.poll_transmit()).filter_map(to_body))
    };
    let [StoreBody::Retry { cookie, .. }] = responses(0)[..] else { panic!("only a cookie is sent") };
    assert!(responses(cookie).len() > 5);
}

#[test]
fn pieces_may_overlap_and_arrive_in_any_order() {
    let body = StoreBody::Push { writes: WriteRange { after: 1, last: 2 }, entries: numbered(3) };
    let bytes = body.encode();
    let piece = |range: std::ops::Range<usize>| StorePiece {
        token: 0,
        checksum: crc32fast::hash(&bytes),
        total_len: bytes.len(),
        offset: range.start,
        bytes: bytes[range].to_vec(),
    };
    let mut reassembly = Reassembly::default();
    assert_eq!(reassembly.add(piece(0..bytes.len()), bytes.len() - 1), None);
    for range in [60..bytes.len(), 0..20, 5..10, 30..70] {
        assert_eq!(reassembly.add(piece(range), 1_000), None);
    }
    assert_eq!(reassembly.add(piece(15..35), 1_000), Some(body));
}
