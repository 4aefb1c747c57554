//! The situations in which large state has to leave its owner through a slow uplink.

use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::cluster::{Cluster, JOINER_MACHINE, traffic_since, write_backlog, write_marker};
use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::cluster::agent::Agent;
use crate::test_run::sleep_secs;
use crate::trials::agent::wait_for;
use crate::trials::summary::{Goal, Sample};

/// The event that makes the peers need an owner's whole state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    PlannedRestart,
    Departure,
    Crash,
    Writes,
}

pub(super) fn one_uplink(cluster: &Cluster<'_>, node_count: u8, trigger: Trigger) -> Result<Vec<Sample>> {
    let ([mut owner], peers) = cluster.start(node_count - 1)?;
    let write_state = |owner: &Agent| owner.write_ballast(10, 50_000);
    if trigger != Trigger::Writes {
        write_state(&owner)?;
    }
    cluster.settle(&owner, &peers)?;
    owner.machine().limit_uplink(256)?;
    if trigger == Trigger::Crash {
        owner.stop(Signal::KILL)?;
        // The verdicts on the dead process are right, so they must precede the count.
        for peer in &peers {
            wait_for("the crash to be detected", || lists_as(peer, &owner, "unreachable"))?;
        }
    }
    let verdicts = peers.iter().map(|peer| watch_verdicts(peer, &owner)).collect::<Result<Vec<_>>>()?;
    let bytes_before = owner.machine().traffic_bytes()?;
    let start = Instant::now();
    match trigger {
        Trigger::PlannedRestart | Trigger::Departure | Trigger::Crash => {
            owner.stop(if trigger == Trigger::Departure { Signal::TERM } else { Signal::INT })?;
            owner.start()?;
        }
        Trigger::Writes => write_state(&owner)?,
    }
    let marker = write_marker(&owner, 0)?;
    // One copy takes 16 s, so the transfer is still running after this.
    thread::sleep(Duration::from_secs(10).saturating_sub(start.elapsed()));
    ensure!(
        trigger == Trigger::Departure || !lists_as(&peers[0], &owner, "departed"),
        "the owner has left the cluster"
    );
    let listing_count = peers.iter().filter(|peer| lists_as(peer, &owner, "unreachable")).count();
    let secs = cluster.secs_until_all(start, &peers, |peer| {
        peer.has_key(&owner, &marker) && lists_as(peer, &owner, "live")
    });
    let verdict_count = verdicts.iter().filter(|verdicts| verdicts.try_recv().is_ok()).count();
    Ok(vec![
        Sample::new("arrived and live", secs, "s", Goal::Worst(40.0)),
        Sample::new("marked as unreachable by", Some(verdict_count as f64), "peers", Goal::Worst(0.0)),
        Sample::new("unreachable at 10 s for", Some(listing_count as f64), "peers", Goal::None),
        traffic_since(&owner, bytes_before)?,
    ])
}

fn lists_as(peer: &Agent, owner: &Agent, state: &str) -> bool {
    peer.get(&format!("/v1/members/{}", owner.name)).is_ok_and(|member| member["state"] == state)
}

/// Returns a channel that gets a message whenever `peer` marks `owner` as unreachable from now on.
fn watch_verdicts(peer: &Agent, owner: &Agent) -> Result<Receiver<()>> {
    let (sender, receiver) = mpsc::channel();
    let machine = peer.machine();
    let owner_name = owner.name.clone();
    thread::spawn(move || {
        machine.enter_namespace()?;
        // The events before `synced` describe the state that the peer already had.
        let mut is_synced = false;
        AgentClient::new().read_events(HTTP_ADDRESS, "/v1/events?prefix=none", &mut String::new(), |data| {
            let event: Value = serde_json::from_str(data).expect("events are JSON");
            let is_verdict = event["type"] == "unreachable" && event["node"] == owner_name;
            let is_awaited = if is_synced { is_verdict } else { event["type"] == "synced" };
            if is_awaited {
                is_synced = true;
                let _ = sender.send(());
            }
        })
    });
    receiver.recv().context("an event stream ended before `synced`")?;
    Ok(receiver)
}

pub(super) fn three_restarts(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let (mut owners, peers) = cluster.start::<3>(2)?;
    for owner in &owners {
        owner.write_ballast(20, 50_000)?;
        cluster.settle(owner, &peers)?;
    }
    for owner in &mut owners {
        owner.stop(Signal::KILL)?;
        owner.machine().limit_uplink(512)?;
    }
    for owner in &mut owners {
        owner.start()?;
    }
    // Values go back and forth for most of the 16 s that one copy of a state takes.
    let mut worst_secs = Some(0.0_f64);
    for index in 0..6 {
        sleep_secs(2.0);
        let writer = &peers[index % 2];
        let start = Instant::now();
        let marker = write_marker(writer, 2_000)?;
        let secs = cluster.secs_until_all(start, &peers, |peer| peer.has_key(writer, &marker));
        worst_secs = worst_secs.zip(secs).map(|(worst, secs)| worst.max(secs));
        if worst_secs.is_none() {
            break;
        }
    }
    Ok(vec![Sample::new("slowest value", worst_secs, "s", Goal::Worst(2.0))])
}

pub(super) fn join_behind_backlog(cluster: &Cluster<'_>) -> Result<Vec<Sample>> {
    let ([owner], peers) = cluster.start(3)?;
    // Fetching this state keeps the node joining for nine seconds.
    peers[0].write_ballast(40, 50_000)?;
    let marker = cluster.settle(&peers[0], &peers)?;
    JOINER_MACHINE.limit_bandwidth(Some(2_000))?;
    owner.machine().limit_uplink(256)?;
    let joiner = cluster.start_joiner(&peers)?;
    // A first copy of an owner arrives whole. Only a joiner that has one can receive part of a backlog.
    wait_for("the joiner to learn of the owner", || lists_as(&joiner, &owner, "live"))?;
    write_backlog(&owner, 1_000, 1_000)?;
    let secs = cluster.secs_until_all(joiner.started_at, [&joiner], Agent::is_ready);
    ensure!(secs.is_none() || joiner.has_key(&peers[0], &marker), "the joiner is ready without the state");
    Ok(vec![Sample::new("ready", secs, "s", Goal::Worst(20.0))])
}
