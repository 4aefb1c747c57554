//! A disk that is told what changed has the same as one that is told everything.

use std::time::Duration;

use tidings_core::{
    Config, Gossiper, Identity, Key, Lifetime, Moment, NodeName, PersistMark, SavePayload, SaveRequest,
    SavedState, Time, Value, WallClock,
};

fn at(millis: u64) -> Time {
    let moment = Moment::default() + Duration::from_millis(millis);
    Time { moment, wall: WallClock(1_800_000_000_000 + millis) }
}

fn node() -> Gossiper {
    let me =
        Identity { name: NodeName::new("ann").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let config = Config { durable: true, grace: Duration::from_secs(30), ..Config::new("test") };
    Gossiper::new(config, me, 7, at(0)).unwrap()
}

/// Numbers below `below`, the same in each run.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % below
    }
}

/// Does something to the state, or nothing.
fn change(node: &mut Gossiper, now: Time, what: u64, key: u64) {
    let pair = [(Key::new(&format!("key-{key}")).unwrap(), Value::from("value"))];
    // What is refused changes nothing.
    let _ = match what {
        0..5 => node.set(now, pair).map(drop),
        5..7 => node.delete(now, Key::new(&format!("key-{key}")).unwrap()).map(drop),
        7 => node.set_with_lifetime(now, pair, Lifetime::ttl(Duration::from_millis(40 * key + 1))).map(drop),
        8 => node.set_with_lifetime(now, pair, Lifetime::ephemeral()).map(drop),
        _ => Ok(()),
    };
}

/// What is being saved, and how that ends.
struct UnderWay {
    mark: PersistMark,
    saved: SavedState,
    until: u64,
    fails: bool,
}

#[test]
fn changes_lead_to_the_whole_state() {
    let mut told_changes = 0;
    let mut told_all = 0;
    for seed in 0..40 {
        let mut dice = Dice(seed);
        // Both nodes do the same. One disk is told changes, the other one whole states.
        let mut one = node();
        let mut other = node();
        let mut disk = SavedState::default();
        let mut under_way: Option<UnderWay> = None;
        for step in 1..1_500 {
            let now = at(step * 25);
            let what = dice.roll(14);
            let key = dice.roll(20);
            for node in [&mut one, &mut other] {
                node.handle_timeout(now);
                change(node, now, what, key);
            }
            if let Some(UnderWay { mark, saved, fails, .. }) =
                under_way.take_if(|under_way| under_way.until <= step)
            {
                for node in [&mut one, &mut other] {
                    match fails {
                        true => node.handle_persist_failed(now, mark),
                        false => node.handle_persisted(now, mark),
                    }
                }
                disk = if fails { disk } else { saved };
            } else if let Some(UnderWay { mark, .. }) = &under_way
                && dice.roll(5) == 0
            {
                let moved = [&mut one, &mut other].map(|node| node.handle_persist_late(now, *mark));
                assert_eq!(moved[0], moved[1]);
            }
            let room = match dice.roll(3) {
                0 => 0,
                1 => 150,
                _ => 10_000,
            };
            if under_way.is_none()
                && let Some(SaveRequest { mark, what }) = one.poll_save(room)
            {
                let whole = other.poll_persist().expect("both have something to save");
                let saved = match what {
                    SavePayload::Whole(saved) => saved,
                    SavePayload::Changes(changes) => {
                        told_changes += 1;
                        disk.clone().with_changes([changes])
                    }
                };
                told_all += 1;
                assert_eq!((mark, &saved), (whole.mark, &whole.saved), "seed {seed}, step {step}");
                let takes = dice.roll(9);
                let fails = dice.roll(30) == 0;
                under_way = Some(UnderWay { mark, saved, until: step + takes, fails });
            }
        }
    }
    assert!(told_changes > 2_000 && told_all > 2 * told_changes / 2, "{told_changes} of {told_all}");
}
