//! Tests that incremental saves (`Gossiper::poll_save`) leave the same state on disk as full saves
//! (`poll_save(0)`), also when saves are slow or fail.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    Config, Gossiper, Identity, Key, Lifetime, NodeName, PersistMark, SavePayload, SaveRequest, SavedState,
    Time, Value,
};

use crate::network::poll_whole_save;
use crate::network::time_at_millis;

fn durable_node() -> Gossiper {
    let identity =
        Identity { name: NodeName::new("ann").unwrap(), address: ([10, 0, 0, 1], 1).into(), saved: None };
    let config = Config { durable: true, grace: Duration::from_secs(30), ..Config::new("test") };
    Gossiper::new(config, identity, 7, time_at_millis(0)).unwrap()
}

/// A linear congruential generator, which gives the same numbers in every run.
struct DeterministicRng(u64);

impl DeterministicRng {
    fn next_below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// Sets or deletes a key, or does nothing, depending on the random number `operation`.
fn apply_random_write(node: &mut Gossiper, now: Time, operation: u64, key_number: u64) {
    let pair = [(Key::new(&format!("key-{key_number}")).unwrap(), Value::from("value"))];
    // A rejected write changes nothing, so errors are ignored.
    let _ = match operation {
        0..5 => node.set(now, pair).map(drop),
        5..7 => node.delete(now, Key::new(&format!("key-{key_number}")).unwrap()).map(drop),
        7 => node
            .set_with_lifetime(now, pair, Lifetime::ttl(Duration::from_millis(40 * key_number + 1)))
            .map(drop),
        8 => node.set_with_lifetime(now, pair, Lifetime::ephemeral()).map(drop),
        _ => Ok(()),
    };
}

/// A save in progress, with the step at which it completes and whether it will fail.
struct PendingSave {
    mark: PersistMark,
    saved: SavedState,
    completes_at_step: u64,
    will_fail: bool,
}

#[test]
fn incremental_saves_add_up_to_the_full_state() {
    let mut incremental_saves = 0;
    let mut total_saves = 0;
    for seed in 0..40 {
        let mut rng = DeterministicRng(seed);
        // Both nodes make the same writes. One saves only its changes, and the other its full state.
        let mut incremental_node = durable_node();
        let mut full_node = durable_node();
        let mut state_on_disk = SavedState::default();
        let mut pending_save: Option<PendingSave> = None;
        for step in 1..1_500 {
            let now = time_at_millis(step * 25);
            let operation = rng.next_below(14);
            let key_number = rng.next_below(20);
            for node in [&mut incremental_node, &mut full_node] {
                node.handle_timeout(now);
                apply_random_write(node, now, operation, key_number);
            }
            if let Some(PendingSave { mark, saved, will_fail, .. }) =
                pending_save.take_if(|pending_save| pending_save.completes_at_step <= step)
            {
                for node in [&mut incremental_node, &mut full_node] {
                    if will_fail {
                        node.handle_persist_failed(now, mark);
                    } else {
                        node.handle_persisted(now, mark);
                    }
                }
                if !will_fail {
                    state_on_disk = saved;
                }
            } else if let Some(PendingSave { mark, .. }) = &pending_save
                && rng.next_below(5) == 0
            {
                let renumbered =
                    [&mut incremental_node, &mut full_node].map(|node| node.handle_persist_late(now, *mark));
                assert_eq!(renumbered[0], renumbered[1]);
            }
            let max_change_bytes = match rng.next_below(3) {
                0 => 0,
                1 => 150,
                _ => 10_000,
            };
            if pending_save.is_none()
                && let Some(SaveRequest { mark, what: payload }) =
                    incremental_node.poll_save(max_change_bytes)
            {
                let full_save = poll_whole_save(&mut full_node).expect("both have something to save");
                let saved = match payload {
                    SavePayload::Whole(saved) => saved,
                    SavePayload::Changes(changes) => {
                        incremental_saves += 1;
                        state_on_disk.clone().with_changes([changes])
                    }
                };
                total_saves += 1;
                assert_eq!((mark, &saved), (full_save.mark, &full_save.saved), "seed {seed}, step {step}");
                let duration_steps = rng.next_below(9);
                let will_fail = rng.next_below(30) == 0;
                pending_save =
                    Some(PendingSave { mark, saved, completes_at_step: step + duration_steps, will_fail });
            }
        }
    }
    assert!(
        incremental_saves > 2_000 && total_saves > 2 * incremental_saves / 2,
        "{incremental_saves} of {total_saves}"
    );
}

#[test]
fn node_starts_only_with_its_initial_writes_even_if_the_first_save_is_slow() {
    let mut node = durable_node();
    let name = node.name().clone();
    node.set(time_at_millis(0), [(Key::new("grpc").unwrap(), Value::from("1"))]).unwrap();
    let first_save = poll_whole_save(&mut node).unwrap();
    node.handle_persist_late(time_at_millis(250), first_save.mark);
    node.handle_persisted(time_at_millis(300), first_save.mark);
    node.handle_timeout(time_at_millis(300));
    assert!(!node.has_started(), "the write was renumbered, and has to be saved again");

    let second_save = poll_whole_save(&mut node).unwrap();
    node.handle_persisted(time_at_millis(310), second_save.mark);
    node.handle_timeout(time_at_millis(310));
    assert!(node.has_started() && node.value(&name, "grpc").is_some());
    assert_eq!(node.replica(name.id()).unwrap().gc_version(), node.own_version());
}

#[test]
fn deletion_that_is_announced_before_the_start_is_saved() {
    let mut node = durable_node();
    let key = Key::new("key").unwrap();
    node.set(time_at_millis(0), [(key.clone(), Value::from("value"))]).unwrap();
    let first_save = poll_whole_save(&mut node).unwrap();
    node.handle_persisted(time_at_millis(1), first_save.mark);
    node.announce(time_at_millis(2), [(key, None)]).unwrap();
    let saved = match node.poll_save(10_000).unwrap().what {
        SavePayload::Whole(saved) => saved,
        SavePayload::Changes(changes) => first_save.saved.with_changes([changes]),
    };
    assert!(saved.entries.iter().all(|(key, _)| key.as_str() != "key"));
}
