//! Tests that announcements reach other nodes even when the owner's disk fails or hangs (promise S13 in
//! PROTOCOL.md). An announcement is a write that need not wait for the disk, such as the health of a service.

use tidings_core::MemberState;
use tidings_sim::{DiskAfterCrash, Simulation};

use crate::{MINUTE, SECOND, durable_config, member_state, start_cluster, value_text};

/// While a node's disk fails or hangs, other nodes still learn of its health changes and of its graceful
/// leave. They do not receive its ordinary writes.
#[test]
fn faulty_disk_does_not_delay_health_changes_or_a_leave() {
    for disk_hangs in [false, true] {
        let mut sim = Simulation::new(7);
        let nodes = start_cluster(&mut sim, 4, &durable_config());
        let owner = nodes[3];
        sim.try_announce(owner, "service/web/1", Some("passing")).unwrap();
        sim.set(owner, "color", "green");
        sim.run(5 * SECOND);
        if disk_hangs {
            sim.hang_disk(owner, true);
        } else {
            sim.break_disk(owner, true);
        }
        sim.set(owner, "color", "red");
        sim.run(SECOND);
        sim.try_announce(owner, "service/web/1", Some("failing")).unwrap();
        let is_failing = |sim: &Simulation| {
            value_text(sim, nodes[0], owner, "service/web/1").as_deref() == Some("failing")
        };
        sim.run_until(3 * SECOND, is_failing).expect("the health change arrives");
        assert_eq!(value_text(&sim, nodes[0], owner, "color").as_deref(), Some("green"));
        sim.leave(owner);
        sim.run_until(8 * SECOND, |sim| sim.core(owner).has_left())
            .expect("the leave takes at most eight seconds");
        sim.crash(owner);
        let has_departed =
            |sim: &Simulation| member_state(sim, nodes[1], owner) == Some(MemberState::Departed);
        sim.run_until(SECOND, has_departed).expect("the leave is not mistaken for a crash");
    }
}

/// A node crashes while its disk is failing, and restarts from the last saved state. Its new announcements
/// (writes that do not wait for the disk) replace the unsaved ones that other nodes still hold.
#[test]
fn health_change_after_restart_replaces_an_unsaved_health_change() {
    let mut sim = Simulation::new(8);
    let nodes = start_cluster(&mut sim, 3, &durable_config());
    let owner = nodes[2];
    sim.try_announce(owner, "service/web/1", Some("passing")).unwrap();
    sim.run(5 * SECOND);
    sim.break_disk(owner, true);
    sim.try_announce(owner, "service/web/1", Some("failing")).unwrap();
    sim.run(5 * SECOND);
    sim.crash(owner);
    sim.break_disk(owner, false);
    sim.restart(owner, DiskAfterCrash::Kept);
    assert_eq!(value_text(&sim, owner, owner, "service/web/1").as_deref(), Some("passing"));
    sim.try_announce(owner, "service/web/1", None).unwrap();
    let is_instance_removed = |sim: &Simulation| {
        let is_back = member_state(sim, nodes[0], owner) == Some(MemberState::Live);
        is_back && value_text(sim, nodes[0], owner, "service/web/1").is_none()
    };
    sim.run(2 * SECOND);
    sim.run_until(MINUTE, is_instance_removed).expect("the new announcement wins");
}
