//! The rules that need a peer in a state which a simulation passes through only briefly, or never.

use super::page_server::{Snapshot, build_page};
use super::readiness::Evidence;
use super::sources::Source;
use super::*;
use crate::types::shared::batch::SharedBatch;
use crate::types::shared::tree::Bucket;
use crate::wire::message::Body;
use crate::wire::store_message::{PageRequest, StoreBody, StoreMessage};
use crate::wire::transfer_section::TransferSection;
use crate::{Generation, Gossiper, Identity, MessageSource, NodeName, SharedError, Transmit, WallClock};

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
    let header = Participant::new(&Config::new("test"), NodeId(2), None, 0, NOW).header();
    let holder = Peer {
        id: NodeId(1),
        header: Header { has_lost_map: false, ..header },
        is_holder: true,
        is_neighbour: true,
        is_on_own_machine: false,
        generation: Generation(1),
    };
    let evidence = Evidence {
        join_stage: JoinStage::Synced,
        may_miss_holder: false,
        is_cut_off: false,
        has_draft: false,
    };
    let part = SharedStore::from_iter(numbered(1));
    for (live, store, has_whole_copy, is_ready) in [
        (vec![], SharedStore::default(), false, true),
        (vec![holder], part.clone(), false, false),
        (vec![holder], part, true, true),
    ] {
        readiness.has_whole_copy = has_whole_copy;
        readiness.review(&Survey { live, ..Survey::default() }, &store, evidence);
        assert_eq!(readiness.is_ready(), is_ready);
    }
}

#[test]
fn holder_of_0_1_5_is_awaited_but_neither_asked_nor_counted_as_a_copy() {
    // The flags of an available keeper with a disk.
    let header = Header::decode(&[1 | 2 | 4].into()).unwrap();
    let peer = Peer {
        id: NodeId(1),
        header,
        is_holder: true,
        is_neighbour: true,
        is_on_own_machine: false,
        generation: Generation(1),
    };
    let survey = Survey { live: vec![peer], ..Survey::default() };
    assert!(survey.contacts().is_empty() && !header.can_confirm());
    assert_eq!(survey.awaited_nodes(), [peer.id]);
    let evidence = Evidence {
        join_stage: JoinStage::Synced,
        may_miss_holder: false,
        is_cut_off: false,
        has_draft: false,
    };
    for store in [SharedStore::default(), SharedStore::from_iter(numbered(1))] {
        let mut readiness = Readiness::new(!store.is_empty(), false, NOW.moment);
        readiness.review(&survey, &store, evidence);
        assert!(!readiness.is_ready());
    }
}

#[test]
fn header_has_the_flag_by_which_0_2_0_recognises_its_peers() {
    let header =
        Participant::new(&Config::new("test"), NodeId(2), Some(SharedStore::default()), 0, NOW).header();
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
fn overgrown_holder_refuses_a_merge_whole_and_takes_it_after_deletions() {
    let value = vec![0; SharedRecord::MAX_VALUE_LEN];
    let entries =
        |range: std::ops::Range<u32>| Vec::from_iter(range.map(|index| entry(&index.to_string(), &value)));
    let mut node = founder("ann", SharedStore::from_iter(entries(0..500)));
    let pull = |node: &mut Gossiper| {
        let participant = node.program_context::<SharedState>().state.as_mut().unwrap();
        let pull = CompletedPull {
            source: NodeId(2),
            digest: 7,
            started_at: NOW.moment,
            receipt: None,
            is_whole: true,
        };
        participant.merges.push(entries(500..520), Origin::Pull(pull));
        participant.merge_small(NOW);
        let status = node.shared_status().unwrap();
        (status.size.keys, status.is_overgrown, status.not_ready)
    };
    assert_eq!(pull(&mut node), (500, true, None));
    assert!(matches!(node.write_shared(NOW, "new", Some(b""), 0), Err(SharedError::Full { .. })));
    let deletion = node.shared_writer(NOW).unwrap().delete_prefix("1");
    node.submit_shared(NOW, &deletion).unwrap();
    assert_eq!(pull(&mut node), (409, false, None));
}

#[test]
fn refused_store_is_pulled_again_only_after_a_change_and_a_pause() {
    let mut sources = sources::Sources::default();
    sources.on_refused(NodeId(2), 7, 8, NOW.moment);
    let later = NOW.moment + Duration::from_secs(10);
    for (digest, own_digest, now, is_pulled) in
        [(7, 8, later, false), (9, 8, NOW.moment, false), (9, 8, later, true), (7, 9, later, true)]
    {
        sources.push_urgent(Source { id: NodeId(2), digest: Some(digest) });
        assert_eq!(sources.pop(now, own_digest, false, |_| true).is_some(), is_pulled);
    }
}

#[test]
fn draft_outlasts_a_pull_that_takes_little_of_it() {
    let parts = Vec::from_iter(numbered(10).into_iter().map(|entry| draft::Part::of_entry(entry, true)));
    let digest = SharedStore::from_iter(numbered(10)).digest();
    for (used_count, seconds, is_kept) in [(1, 0, true), (5, 0, false), (0, 599, true), (0, 600, false)] {
        let mut draft = draft::Draft::default();
        draft.update(parts.clone(), &[], NOW.moment);
        draft.on_caught_up(used_count, NOW.moment + Duration::from_secs(seconds));
        assert_eq!(draft.matching(Bucket::ROOT, digest).is_some(), is_kept);
    }
}

#[test]
fn hung_disk_keeps_no_more_than_four_megabytes_of_replaced_values() {
    let mut saves = Saves::new(true);
    let large = entry("large", &vec![0; 500_000]);
    for (count, is_listed) in [(8, true), (9, false), (8, true)] {
        for _ in 0..count {
            saves.queue(&large);
        }
        let save = saves.start(Some(&SharedStore::default()), NOW.moment).unwrap();
        assert_eq!(save.changes().is_some(), is_listed);
        saves.finish(true, NOW.moment);
    }
}

#[test]
fn watermark_joins_the_next_save_without_causing_one() {
    let mut saves = Saves::new(true);
    let store = SharedStore::default();
    saves.include(&entry("watermark", b""));
    assert!(saves.start(Some(&store), NOW.moment).is_none());
    saves.queue(&entry("other", b""));
    assert_eq!(saves.start(Some(&store), NOW.moment).unwrap().changes().unwrap().count(), 2);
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
