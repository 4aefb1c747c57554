//! The situations in which the receiver's link is slow, breaks connections, or carries no TCP.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::cluster::{
    Cluster, JOINER_MACHINE, traffic_since, while_repeating, write_backlog, write_marker, write_value,
};
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::refuse_all_tcp;
use crate::test_run::sleep_secs;
use crate::trials::agent::{secs_until, while_cut_off};
use crate::trials::summary::{Goal, Sample};

/// A peer has caught up if writes reach it within this many seconds.
const MAX_LAG_SECS: f64 = 5.0;
/// How long a peer must stay caught up, in seconds. This spans a collection of tombstones.
const STABLE_SECS: f64 = 45.0;

pub(super) fn broken_connections(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let ([mut owner], peers) = cluster.start(2)?;
    owner.write_ballast(20, 50_000)?;
    cluster.settle(&owner, &peers)?;
    let machine = peers[0].machine();
    machine.limit_bandwidth(Some(128))?;
    let bytes_before = machine.traffic_bytes()?;
    owner.stop(Signal::KILL)?;
    owner.start()?;
    let reset_connections = || {
        ensure!(
            machine.reset_gossip_connections()? > 0,
            "no connection was reset; the kernel needs CONFIG_INET_DIAG_DESTROY"
        );
        Ok(())
    };
    let secs = while_repeating(Duration::from_secs(40), reset_connections, || {
        let marker = write_marker(&owner, 0)?;
        Ok(cluster.secs_until_all(owner.started_at, &peers, |peer| peer.has_key(&owner, &marker)))
    })?;
    Ok(vec![Sample::new("arrived", secs, "s", Goal::Worst(100.0)), traffic_since(&peers[0], bytes_before)?])
}

/// Restarts an owner of `value_count` values of 50 kB, whose peers have the given `rates` in kbit/s.
pub(super) fn slow_receivers(
    cluster: &Cluster<'_>,
    rates: &[u32],
    value_count: usize,
    stop_signal: Signal,
) -> Result<Vec<Sample>> {
    let ([mut owner], peers) = cluster.start(rates.len().try_into()?)?;
    owner.write_ballast(value_count, 50_000)?;
    cluster.settle(&owner, &peers)?;
    for (peer, &rate) in peers.iter().zip(rates) {
        peer.machine().limit_bandwidth(Some(rate))?;
    }
    owner.stop(stop_signal)?;
    owner.start()?;
    let marker = write_marker(&owner, 0)?;
    let secs = cluster.secs_until_all(owner.started_at, &peers, |peer| peer.has_key(&owner, &marker));
    Ok(vec![Sample::new("arrived", secs, "s", Goal::None)])
}

pub(super) fn join_without_tcp(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let ([mut owner], peers) = cluster.start(1)?;
    refuse_all_tcp()?;
    owner.write_ballast(20, 50_000)?;
    // Only the state of a restarted owner is sent as a reset.
    owner.stop(Signal::KILL)?;
    owner.start()?;
    let marker = cluster.settle(&owner, &peers)?;
    JOINER_MACHINE.limit_bandwidth(Some(2_000))?;
    let write_status = || write_value(&owner, "status", 2_000);
    while_repeating(Duration::from_millis(100), write_status, || {
        sleep_secs(2.0);
        let joiner = cluster.start_joiner([&owner])?;
        let secs = cluster.secs_until_all(joiner.started_at, [&joiner], Agent::is_ready);
        ensure!(secs.is_none() || joiner.has_key(&owner, &marker), "the joiner is ready without the state");
        Ok(vec![Sample::new("ready", secs, "s", Goal::Worst(20.0)), traffic_since(&joiner, 0)?])
    })
}

pub(super) fn collections(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let ([owner], peers) = cluster.start(2)?;
    // This leaves room for 384 tombstones below `max_keys`, so the owner collects them about every 38 s.
    write_backlog(&owner, 16_000, 100)?;
    cluster.settle(&owner, &peers)?;
    let slow_peer = &peers[0];
    slow_peer.machine().limit_bandwidth(Some(128))?;
    let create_and_delete =
        || owner.send("DELETE", &format!("/v1/kv/@self/{}", write_marker(&owner, 10)?), "");
    while_repeating(Duration::from_millis(100), create_and_delete, || {
        sleep_secs(5.0);
        while_cut_off(slow_peer.machine(), || sleep_secs(85.0))?;
        let bytes_before = slow_peer.machine().traffic_bytes()?;
        let secs = secs_until_caught_up(cluster, &owner, slow_peer)?;
        // The goal allows for one copy of the state, which takes two minutes, but not for a second.
        Ok(vec![
            Sample::new("caught up", secs, "s", Goal::Worst(180.0)),
            traffic_since(slow_peer, bytes_before)?,
        ])
    })
}

/// Returns the seconds until `peer` has caught up for good, or `None` if it still lags at the time limit.
fn secs_until_caught_up(cluster: &Cluster<'_>, owner: &Agent, peer: &Agent) -> Result<Option<f64>> {
    let start = Instant::now();
    let mut caught_up_secs = None;
    while caught_up_secs.is_none_or(|secs| start.elapsed().as_secs_f64() < secs + STABLE_SECS) {
        let marker = write_marker(owner, 0)?;
        if secs_until(Instant::now(), MAX_LAG_SECS, || peer.has_key(owner, &marker)).is_some() {
            caught_up_secs.get_or_insert(start.elapsed().as_secs_f64());
            sleep_secs(2.0);
        } else if start.elapsed() < cluster.args.time_limit {
            caught_up_secs = None;
        } else {
            return Ok(None);
        }
        owner.send("DELETE", &format!("/v1/kv/@self/{marker}"), "")?;
    }
    Ok(caught_up_secs)
}

pub(super) fn backlog_without_tcp(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let ([owner], peers) = cluster.start(2)?;
    refuse_all_tcp()?;
    cluster.settle(&owner, &peers)?;
    write_backlog(&owner, 200, 500)?;
    let start = Instant::now();
    let marker = write_marker(&owner, 0)?;
    let secs = cluster.secs_until_all(start, &peers, |peer| peer.has_key(&owner, &marker));
    Ok(vec![Sample::new("arrived", secs, "s", Goal::Worst(2.0))])
}
