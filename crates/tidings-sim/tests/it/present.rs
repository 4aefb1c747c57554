//! What a node says of its present reaches the others whatever its disk does: S13.

use tidings_core::MemberState;
use tidings_sim::{DiskAfterCrash, Simulation};

use crate::{MINUTE, SECOND, cluster, durable, standing, text};

/// The health of a service reaches all while the disk of its node fails or hangs, and other writes do not. A departure does,
/// too.
#[test]
fn a_disk_in_trouble_keeps_no_health_back() {
    for hangs in [false, true] {
        let mut sim = Simulation::new(7);
        let nodes = cluster(&mut sim, 4, &durable());
        let me = nodes[3];
        sim.try_announce(me, "service/web/1", Some("passing")).unwrap();
        sim.set(me, "color", "green");
        sim.run(5 * SECOND);
        if hangs {
            sim.hang_disk(me, true);
        } else {
            sim.break_disk(me, true);
        }
        sim.set(me, "color", "red");
        sim.run(SECOND);
        sim.try_announce(me, "service/web/1", Some("failing")).unwrap();
        let fails = |sim: &Simulation| text(sim, nodes[0], me, "service/web/1").as_deref() == Some("failing");
        sim.run_until(3 * SECOND, fails).expect("the others are told");
        assert_eq!(text(&sim, nodes[0], me, "color").as_deref(), Some("green"));
        sim.leave(me);
        sim.run_until(8 * SECOND, |sim| sim.core(me).has_left()).expect("it takes eight seconds at most");
        sim.crash(me);
        let left = |sim: &Simulation| standing(sim, nodes[1], me) == Some(MemberState::Departed);
        sim.run_until(SECOND, left).expect("nobody takes it for a crash");
    }
}

/// A crash while nothing can be saved: the next life has what was saved before, as a life of its own, and says anew how things
/// are.
#[test]
fn after_a_crash_the_present_is_told_anew() {
    let mut sim = Simulation::new(8);
    let nodes = cluster(&mut sim, 3, &durable());
    let me = nodes[2];
    sim.try_announce(me, "service/web/1", Some("passing")).unwrap();
    sim.run(5 * SECOND);
    sim.break_disk(me, true);
    sim.try_announce(me, "service/web/1", Some("failing")).unwrap();
    sim.run(5 * SECOND);
    sim.crash(me);
    sim.break_disk(me, false);
    sim.restart(me, DiskAfterCrash::Kept);
    assert_eq!(text(&sim, me, me, "service/web/1").as_deref(), Some("passing"));
    sim.try_announce(me, "service/web/1", None).unwrap();
    let is_gone = |sim: &Simulation| {
        let is_back = standing(sim, nodes[0], me) == Some(MemberState::Live);
        is_back && text(sim, nodes[0], me, "service/web/1").is_none()
    };
    sim.run(2 * SECOND);
    sim.run_until(MINUTE, is_gone).expect("what was just said counts");
}
