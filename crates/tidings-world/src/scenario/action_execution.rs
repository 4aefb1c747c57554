//! Executes the actions of a scenario's steps on the simulation.
//!
//! An action that cannot be executed, for example because its node is down, returns `None`, so that the
//! runner can report steps that had no effect.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Generation, Key, Lifetime, Request, Value, Version};

use super::runner::{ScenarioRunner, ScheduledTask};
use super::{Action, Step, WritePrecondition};
use crate::run_observer::AcceptedWrite;
use crate::{DiskAfterCrash, NodeIndex, PausedDelivery, ballast};

impl ScenarioRunner<'_> {
    /// Executes a step, and schedules the end of its fault if it has a duration. Returns whether the step had
    /// any effect.
    pub(super) fn execute_step(&mut self, step_index: usize, step: &Step) -> bool {
        let rules = step.action.link_rules(self.scenario.nodes);
        for rule in rules {
            let links = rule.links.clone();
            let rule_id = self.sim.network.add_rule(rule);
            if let Some(checker) = &mut self.sim.checker {
                checker.on_link_fault_started(
                    self.sim.now,
                    rule_id,
                    links,
                    step.action.link_effect(self.scenario.interval / 5),
                );
            }
            self.schedule_after(step.lasts, ScheduledTask::RemoveNetworkRule(rule_id));
        }
        self.execute_node_action(step_index, &step.action, step.lasts).is_some()
    }

    fn execute_node_action(
        &mut self,
        step_index: usize,
        action: &Action,
        duration: Option<Duration>,
    ) -> Option<()> {
        match action {
            Action::Set { node, key, value, bytes } => {
                let text = value.clone().unwrap_or_else(|| unique_value(step_index, bytes.unwrap_or(8)));
                self.set_keys(*node, std::slice::from_ref(key), &text, Lifetime::default())
            }
            Action::SetMany { node, keys, bytes } => {
                self.set_keys(*node, keys, &unique_value(step_index, bytes.unwrap_or(8)), Lifetime::default())
            }
            Action::SetFor { node, key, ttl, ephemeral } => {
                let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
                self.set_keys(*node, std::slice::from_ref(key), &unique_value(step_index, 8), lifetime)
            }
            Action::Delete { node, key } => self.delete_key(*node, key),
            Action::Request { .. } => self.request_change(step_index, action),
            Action::Publish { node, topic, bytes } => {
                let text = unique_value(step_index, bytes.unwrap_or(8));
                self.sim.try_publish(self.node_index_if_unpaused(*node)?, topic, &text).ok().map(drop)
            }
            Action::Subscribe { node, topic, since } => self.subscribe(*node, topic, *since),
            Action::MoveSubscribers { node, to } => self.move_subscribers(*node, *to),
            Action::Leave { node } => self.leave(*node),
            Action::Crash { node, stays } => self.crash(*node, *stays),
            Action::LoseMachine { node, stays } => self.lose_machine(*node, *stays),
            Action::ResetConnections { node } => self.reset_connections(*node),
            Action::Restart { node, disk } => {
                let node_index = self.node_index_if_restartable(*node)?;
                self.permanently_down_nodes.remove(&node_index);
                self.sim.restart(node_index, *disk);
                Some(())
            }
            Action::MassRestart { disk, within } => self.restart_all(*disk, *within),
            Action::Pause { node, lossy } => {
                let node_index = self.node_index_if_running(*node)?;
                self.sim
                    .pause(node_index, if *lossy { PausedDelivery::AreLost } else { PausedDelivery::Wait });
                self.schedule_after(duration, ScheduledTask::ResumeNode(node_index))
            }
            Action::Slow { node, work } => {
                let node_index = self.node_index_if_running(*node)?;
                self.sim.set_processing_delay(node_index, *work);
                self.schedule_after(duration, ScheduledTask::EndSlowdown(node_index))
            }
            Action::Overload { left: cpu_share } => self.overload_host(*cpu_share, duration),
            Action::Clock { node, by } => self.jump_clock(*node, *by),
            Action::BreakDisk { node } => {
                let node_index = self.node_index_if_running(*node)?;
                self.inject_disk_fault(step_index, node_index);
                self.schedule_after(duration, ScheduledTask::RepairDisk(node_index))
            }
            Action::Join {} => self.start_new_node(self.scenario.max_bytes),
            Action::JoinWithLimit { bytes } => self.start_new_node(bytes.get() as usize),
            Action::Bandwidth { bytes } => self.limit_bandwidth(*bytes, duration),
            Action::Wave { count, lifetime } => self.start_short_lived_nodes(*count, *lifetime),
            Action::Successor { node } => self.replace_node_reusing_address(*node),
            Action::Remove { node, by } => {
                let node_index = self.node_index_if_unpaused(*by)?;
                let subject = (*node < self.sim.nodes.len()).then_some(NodeIndex(*node))?;
                self.sim.remove(node_index, subject).ok().map(drop)
            }
            Action::Namesake { node } => self.start_node_with_duplicate_name(*node),
            Action::Swap { one, other } => self.swap_addresses(*one, *other),
            Action::Stranger { node } => self.replace_with_node_of_other_cluster(*node),
            Action::Loss { .. } | Action::LossAt { .. } | Action::Bursts { .. } => Some(()),
            Action::Duplicates { .. } | Action::Streams { .. } | Action::CrashWatch { .. } => Some(()),
            Action::Hold { .. } | Action::Damage { .. } | Action::Largest { .. } => Some(()),
            Action::Split { .. } | Action::OneWay { .. } | Action::Ring { .. } => Some(()),
        }
    }

    /// Limits the nodes to the fraction `cpu_share` of the CPU capacity that their host normally gives them.
    fn overload_host(&mut self, cpu_share: f64, duration: Option<Duration>) -> Option<()> {
        self.set_cpu_share(cpu_share);
        self.schedule_after(duration, ScheduledTask::EndOverload)
    }

    /// Makes a node's disk fail if `step_index` is even and hang if it is odd, so that scenarios cover both
    /// faults.
    fn inject_disk_fault(&mut self, step_index: usize, node_index: NodeIndex) {
        if step_index.is_multiple_of(2) {
            self.sim.break_disk(node_index, true);
        } else {
            self.sim.hang_disk(node_index, true);
        }
    }

    /// Returns the index of `node` if it exists and is running.
    fn node_index_if_running(&self, node: usize) -> Option<NodeIndex> {
        Some(NodeIndex(node)).filter(|&node_index| node < self.sim.nodes.len() && self.sim.is_up(node_index))
    }

    /// Returns the index of `node` if it is running and not paused, because a paused process accepts no
    /// commands.
    fn node_index_if_unpaused(&self, node: usize) -> Option<NodeIndex> {
        self.node_index_if_running(node).filter(|node_index| self.sim.nodes[node_index.0].pause.is_none())
    }

    /// Returns the index of `node` if it is down and may restart, which requires that no other node has taken
    /// its address.
    fn node_index_if_restartable(&self, node: usize) -> Option<NodeIndex> {
        let node_index = NodeIndex(node);
        let is_address_taken =
            self.nodes_of_other_clusters.values().any(|&displaced| displaced == node_index)
                || self.replaced_nodes.contains(&node_index);
        let is_down = node < self.sim.nodes.len() && !self.sim.is_up(node_index);
        let is_foreign = self.nodes_of_other_clusters.contains_key(&node_index);
        (is_down && !is_address_taken && !is_foreign).then_some(node_index)
    }

    fn set_keys(&mut self, node: usize, keys: &[String], text: &str, lifetime: Lifetime) -> Option<()> {
        let to_pair = |key: &String| Some((Key::new(key).ok()?, Value::from(text)));
        let pairs = keys.iter().map(to_pair).collect::<Option<_>>()?;
        let owner = self.node_index_if_unpaused(node)?;
        let version = self.sim.try_set_for(owner, pairs, lifetime).ok()?;
        if let Some(key) = keys.first() {
            self.sim.with_observer(|observer, sim| {
                observer.on_write(
                    sim,
                    AcceptedWrite { owner, key: key.clone(), value: Some(text.into()), version },
                );
            });
        }
        Some(())
    }

    fn delete_key(&mut self, node: usize, key: &str) -> Option<()> {
        let owner = self.node_index_if_unpaused(node)?;
        let version = self.sim.try_delete(owner, Key::new(key).ok()?).ok()?;
        self.sim.with_observer(|observer, sim| {
            observer.on_write(sim, AcceptedWrite { owner, key: key.to_owned(), value: None, version });
        });
        Some(())
    }

    fn request_change(&mut self, step_index: usize, action: &Action) -> Option<()> {
        let Action::Request { node, owner, key, delete, expected, ttl, ephemeral, wait } = action else {
            return None;
        };
        let node_index = self.node_index_if_unpaused(*node)?;
        let owner = NodeIndex(*owner);
        let visible_revision = || {
            let (generation, versioned_value) = self.sim.core(node_index).value(self.sim.name(owner), key)?;
            Some((generation, versioned_value.version))
        };
        let expected = match expected {
            WritePrecondition::Any => None,
            WritePrecondition::Seen => visible_revision(),
            WritePrecondition::Never => Some((Generation(1), Version(1))),
        };
        let value = (!delete).then(|| Value::from(unique_value(step_index, 8)));
        let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
        let request = Request { key: Key::new(key).ok()?, value, lifetime, expected };
        let id = self.sim.request(node_index, owner, request, *wait).ok()?;
        self.sim.with_observer(|observer, _| observer.on_change_request(id, node_index, owner, key));
        Some(())
    }

    fn subscribe(&mut self, node: usize, topic: &str, lookback: Option<Duration>) -> Option<()> {
        let node_index = self.node_index_if_unpaused(node)?;
        self.sim.subscribe(node_index, topic, lookback.unwrap_or_default());
        Some(())
    }

    fn move_subscribers(&mut self, node: usize, destination: usize) -> Option<()> {
        let destination = self.node_index_if_unpaused(destination)?;
        let subscribers = self.sim.subscribers(NodeIndex(node));
        for &subscriber in &subscribers {
            self.sim.resubscribe(subscriber, destination);
        }
        (!subscribers.is_empty()).then_some(())
    }

    fn leave(&mut self, node: usize) -> Option<()> {
        let node_index = self.node_index_if_unpaused(node)?;
        self.permanently_down_nodes.insert(node_index);
        self.sim.leave(node_index);
        Some(())
    }

    pub(super) fn crash(&mut self, node: usize, stays_down: bool) -> Option<()> {
        let node_index = self.node_index_if_running(node)?;
        self.sim.crash(node_index);
        if stays_down {
            self.permanently_down_nodes.insert(node_index);
        }
        Some(())
    }

    fn lose_machine(&mut self, node: usize, stays_down: bool) -> Option<()> {
        let node_index = self.node_index_if_running(node)?;
        self.sim.lose_machine(node_index);
        if stays_down {
            self.permanently_down_nodes.insert(node_index);
        }
        Some(())
    }

    fn reset_connections(&mut self, node: Option<usize>) -> Option<()> {
        let node_indices = match node {
            Some(node) => vec![self.node_index_if_running(node)?],
            None => self.sim.node_indices(),
        };
        for node_index in node_indices {
            self.sim.reset_connections(node_index);
        }
        Some(())
    }

    fn jump_clock(&mut self, node: usize, seconds: i64) -> Option<()> {
        let node_index = self.node_index_if_running(node).or_else(|| self.node_index_if_restartable(node))?;
        let skew_ms = self.sim.nodes[node_index.0].clock_skew_ms;
        self.sim.set_clock_skew(node_index, skew_ms.saturating_add(seconds.saturating_mul(1_000)));
        Some(())
    }

    fn restart_all(&mut self, disk: DiskAfterCrash, restart_window: Duration) -> Option<()> {
        let running_nodes = (0..self.sim.nodes.len()).filter_map(|node| self.node_index_if_running(node));
        let mut running: Vec<_> = running_nodes
            .filter(|node_index| !self.nodes_of_other_clusters.contains_key(node_index))
            .collect();
        for &node_index in &running {
            self.sim.crash(node_index);
        }
        self.sim.rng.shuffle(&mut running);
        let count = u32::try_from(running.len()).ok().filter(|count| *count > 0)?;
        for (position, node_index) in (1..).zip(running) {
            self.schedule_after(
                Some(restart_window * position / count),
                ScheduledTask::RestartNode(node_index, disk),
            );
        }
        Some(())
    }

    fn start_new_node(&mut self, max_bytes: usize) -> Option<()> {
        let name = format!("node-{}", self.sim.nodes.len());
        let config = Config { max_bytes, ..self.node_config() };
        let seeds = self.seed_nodes();
        self.sim.start(&name, config, &seeds);
        Some(())
    }

    fn start_short_lived_nodes(&mut self, count: usize, lifetime: Duration) -> Option<()> {
        for _ in 0..count {
            let node_index = NodeIndex(self.sim.nodes.len());
            self.start_new_node(self.scenario.max_bytes)?;
            self.schedule_after(Some(lifetime), ScheduledTask::CrashNode(node_index))?;
        }
        Some(())
    }

    fn replace_node_reusing_address(&mut self, node: usize) -> Option<()> {
        let node_index = self
            .node_index_if_running(node)
            .filter(|node_index| !self.nodes_of_other_clusters.contains_key(node_index))?;
        self.crash(node, true)?;
        self.replaced_nodes.insert(node_index);
        let name = format!("node-{}", self.sim.nodes.len());
        let config = self.node_config();
        let seeds = self.seed_nodes();
        self.sim.start_at_address_of(node_index, &name, config, &seeds);
        Some(())
    }

    fn limit_bandwidth(&mut self, bandwidth: NonZeroU32, duration: Option<Duration>) -> Option<()> {
        self.sim.network.bandwidth = Some(bandwidth);
        self.schedule_after(duration, ScheduledTask::EndBandwidthLimit)
    }

    fn start_node_with_duplicate_name(&mut self, node: usize) -> Option<()> {
        let name = self.sim.name(self.node_index_if_running(node)?).to_string();
        let config = self.node_config();
        let seeds = self.seed_nodes();
        let conflicting_node = self.sim.add_node(&name, config, &seeds);
        // No two real machines have exactly the same clock. If two processes with one name started in the
        // same millisecond, their peers could not tell them apart.
        self.sim.set_clock_skew(conflicting_node, i64::try_from(conflicting_node.0).unwrap_or_default());
        self.sim.boot(conflicting_node);
        Some(())
    }

    fn swap_addresses(&mut self, first: usize, second: usize) -> Option<()> {
        if first == second {
            return None;
        }
        let first_node = self.node_index_if_running(first)?;
        let second_node = self.node_index_if_running(second)?;
        self.sim.swap_addresses(first_node, second_node);
        Some(())
    }

    /// Crashes a node, and starts a node of another cluster at its address. The new node uses this cluster's
    /// nodes as its seeds.
    fn replace_with_node_of_other_cluster(&mut self, node: usize) -> Option<()> {
        let node_index = self.node_index_if_running(node)?;
        self.sim.crash(node_index);
        let config = Config { cluster: "another".to_owned(), ..self.node_config() };
        let seeds: Vec<_> = (0..self.scenario.nodes).map(NodeIndex).collect();
        let name = format!("stranger-{}", self.sim.nodes.len());
        let foreign_node = self.sim.start_at_address_of(node_index, &name, config, &seeds);
        self.nodes_of_other_clusters.insert(foreign_node, node_index);
        Some(())
    }
}

/// Returns a value that is `len` bytes long, or one byte if `len` is zero. It starts with `step_index`, so
/// that it differs from the values of other steps.
fn unique_value(step_index: usize, len: usize) -> String {
    let mut text = format!("{step_index:x}-");
    text += &ballast(step_index as u64, len.saturating_sub(text.len()));
    text.truncate(len.max(1));
    text
}
