//! Who is served when peers of various speeds share an uplink.

use super::*;

const OWNER: NodeId = NodeId(99);
const TICK: Duration = Duration::from_millis(250);

/// Lets peers that always lack 100 kB fetch for `ticks`. The `uplink` and the peers' `downlinks` at each tick are in
/// bytes per tick. Returns the peers that are being served at each tick.
fn serve(uplink: usize, downlinks: impl Fn(u32) -> Vec<usize>, ticks: u32) -> Vec<Vec<u64>> {
    let mut uploads = Uploads::default();
    let mut fetches = BTreeMap::<u64, Progress>::new();
    let mut waits = BTreeMap::new();
    let run_tick = |tick| {
        let now = Moment::default() + TICK * tick;
        let share = uplink / fetches.len().max(1);
        for (peer, downlink) in (0..).zip(downlinks(tick)) {
            let wait = if downlink == 0 || waits.get(&peer).is_some_and(|until| *until > now) {
                None
            } else if let Some(progress) = fetches.get_mut(&peer) {
                progress.bytes += share.min(downlink);
                uploads.on_progress(NodeId(peer), *progress, now)
            } else {
                let fetch = FetchId(tick.into());
                fetches.insert(peer, Progress { fetch, bytes: 0, is_complete: false });
                uploads.admit(OWNER, NodeId(peer), fetch, 100_000, now)
            };
            if wait.is_some() || downlink == 0 {
                fetches.remove(&peer);
                waits.insert(peer, now + wait.unwrap_or_default());
            }
        }
        fetches.keys().copied().collect()
    };
    (0..ticks).map(run_tick).collect()
}

#[test]
fn slow_uplink_serves_one_or_two_peers_and_each_gets_a_turn() {
    let served = serve(8_000, |_| vec![1_000_000; 4], 2_000);
    assert!(served[2..].iter().all(|peers| (1..=2).contains(&peers.len())), "{served:?}");
    assert!((0..4).all(|peer| served.contains(&vec![peer])), "{served:?}");
}

#[test]
fn fast_uplink_serves_all_slow_peers() {
    assert_eq!(serve(1_000_000, |_| vec![1_000; 20], 60)[59].len(), 20);
}

#[test]
fn stalled_peer_loses_its_place() {
    let served = serve(8_000, |tick| vec![if tick < 8 { 8_000 } else { 0 }, 8_000], 32);
    assert_eq!([&served[7], &served[31]], [&[0], &[1]]);
}

#[test]
fn small_fetches_and_fast_peers_never_wait() {
    let mut uploads = Uploads::default();
    let now = Moment::default();
    for peer in 0..3 {
        uploads.admit(OWNER, NodeId(peer), FetchId(1), 100_000, now);
    }
    for peer in 0..3 {
        let progress = Progress { fetch: FetchId(1), bytes: 10_000, is_complete: peer == 0 };
        assert_eq!(uploads.on_progress(NodeId(peer), progress, now).is_some(), peer == 2);
    }
    let mut must_wait = |peer, bytes| uploads.admit(OWNER, NodeId(peer), FetchId(2), bytes, now).is_some();
    assert_eq!([must_wait(0, 100_000), must_wait(2, 2_000), must_wait(2, 100_000)], [false, false, true]);
}

/// The first peer is slow while it is alone, as a stream is after losses.
#[test]
fn bad_first_measurement_is_corrected() {
    let served = serve(8_000, |tick| vec![if tick < 12 { 1_000 } else { 8_000 }; 8], 120);
    assert!(served[40..].iter().any(|peers| peers.len() == 1), "{served:?}");
}

/// After a loss, TCP delivers nothing for a while, and then all that it has held back.
#[test]
fn bursts_of_slow_peers_do_not_cost_them_their_places() {
    let downlink = |tick: u32, peer: u32| match (tick + 5 * peer) % 24 {
        0..7 => 100,
        7 => 55_000,
        _ => 7_000,
    };
    let served = serve(1_000_000, |tick| (0..12).map(|peer| downlink(tick, peer)).collect(), 200);
    assert!(served[80..].iter().all(|peers| peers.len() == 12), "{served:?}");
}

#[test]
fn refused_fetches_show_that_the_uplink_is_fast() {
    let served = serve(1_000_000, |tick| vec![if tick < 2 { 30_000 } else { 7_000 }; 12], 36);
    assert_eq!(served[35].len(), 12, "{served:?}");
}

#[test]
fn burst_of_the_first_peer_does_not_spoil_the_trial_of_the_second() {
    let first_downlink = |tick| match tick {
        0..10 => 1_000,
        10..18 => 13_000,
        _ => 7_000,
    };
    let served = serve(1_000_000, |tick| vec![first_downlink(tick), 7_000], 80);
    assert!(served[30..].iter().all(|peers| peers.len() == 2), "{served:?}");
}

#[test]
fn newcomer_may_stall_while_the_first_peer_keeps_its_speed() {
    let served = serve(1_000_000, |tick| vec![7_000, if tick < 26 { 1_000 } else { 7_000 }], 80);
    assert!(served[22..].iter().all(|peers| peers.len() == 2), "{served:?}");
}

#[test]
fn slow_peers_keep_their_places_beside_a_faster_one() {
    let downlinks = |tick| match tick {
        0..2 => vec![30_000; 8],
        _ => vec![4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 30_000],
    };
    let served = serve(1_000_000, downlinks, 80);
    assert!(served[40..].iter().all(|peers| peers.len() == 8), "{served:?}");
}

#[test]
fn slow_peers_keep_their_places_when_the_fastest_one_slows_down() {
    let downlinks = |tick| match tick {
        0..2 => vec![30_000; 8],
        2..60 => vec![4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 30_000],
        _ => vec![4_000; 8],
    };
    let served = serve(1_000_000, downlinks, 76);
    assert!(served[40..].iter().all(|peers| peers.len() == 8), "{served:?}");
}

#[test]
fn few_peers_are_served_once_all_uploads_collapse() {
    let downlinks = |tick| vec![if tick < 60 { 8_000 } else { 1_000 }; 8];
    let served = serve(1_000_000, downlinks, 80);
    assert_eq!([served[59].len(), served[79].len()], [8, 1], "{served:?}");
}

#[test]
fn earlier_bytes_of_a_fetch_do_not_make_the_uplink_look_fast() {
    let mut uploads = Uploads::default();
    let at = |tick| Moment::default() + TICK * tick;
    let progress = |bytes| Progress { fetch: FetchId(0), bytes, is_complete: false };
    uploads.admit(NodeId(98), NodeId(1), FetchId(0), 1_000_000, at(0));
    uploads.on_progress(NodeId(1), progress(500_000), at(0));
    for peer in 0..2 {
        uploads.admit(OWNER, NodeId(peer), FetchId(0), 1_000_000, at(0));
    }
    for tick in 1..=20 {
        uploads.on_progress(NodeId(0), progress(4_000 * tick as usize), at(tick));
        uploads.on_progress(NodeId(1), progress(501_000), at(tick));
    }
    let is_served = |&peer: &u64| uploads.admit(OWNER, NodeId(peer), FetchId(0), 1_000_000, at(20)).is_none();
    assert_eq!((2..10).filter(is_served).count(), 1);
}
