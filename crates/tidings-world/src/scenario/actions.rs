//! Carries out the steps of a scenario.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Generation, Key, Lifetime, Request, Value, Version};

use super::run::{ScenarioRunner, ScheduledTask};
use super::{Action, Step, WritePrecondition};
use crate::observer::AcceptedWrite;
use crate::{DiskAfterCrash, NodeIndex, PausedDelivery};

impl ScenarioRunner<'_> {
    /// Carries out a step. Returns whether anything happened.
    pub(super) fn execute_step(&mut self, number: usize, step: &Step) -> bool {
        let rules = step.action.link_rules(self.scenario.nodes);
        for rule in rules {
            let links = rule.links.clone();
            let rule = self.sim.network.add_rule(rule);
            if let Some(checker) = &mut self.sim.checker {
                checker.on_link_fault_started(rule, links);
            }
            self.schedule_after(step.lasts, ScheduledTask::RemoveRule(rule));
        }
        self.execute_node_action(number, &step.action, step.lasts).is_some()
    }

    fn execute_node_action(&mut self, number: usize, action: &Action, lasts: Option<Duration>) -> Option<()> {
        match action {
            Action::Set { node, key, value, bytes } => {
                let text = value.clone().unwrap_or_else(|| unique_value(number, bytes.unwrap_or(8)));
                self.set_keys(*node, std::slice::from_ref(key), &text, Lifetime::default())
            }
            Action::SetMany { node, keys, bytes } => {
                self.set_keys(*node, keys, &unique_value(number, bytes.unwrap_or(8)), Lifetime::default())
            }
            Action::SetFor { node, key, ttl, ephemeral } => {
                let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
                self.set_keys(*node, std::slice::from_ref(key), &unique_value(number, 8), lifetime)
            }
            Action::Delete { node, key } => self.delete_key(*node, key),
            Action::Request { .. } => self.request_change(number, action),
            Action::Publish { node, topic, bytes } => {
                let text = unique_value(number, bytes.unwrap_or(8));
                self.sim.try_publish(self.unpaused_node(*node)?, topic, &text).ok().map(drop)
            }
            Action::Subscribe { node, topic, since } => self.subscribe(*node, topic, *since),
            Action::MoveSubscribers { node, to } => self.move_subscribers(*node, *to),
            Action::Leave { node } => self.leave(*node),
            Action::Crash { node, stays } => self.crash(*node, *stays),
            Action::Restart { node, disk } => {
                let place = self.restartable_node(*node)?;
                self.permanently_down.remove(&place);
                self.sim.restart(place, *disk);
                Some(())
            }
            Action::MassRestart { disk, within } => self.restart_all(*disk, *within),
            Action::Pause { node, lossy } => {
                let place = self.running_node(*node)?;
                self.sim.pause(place, if *lossy { PausedDelivery::AreLost } else { PausedDelivery::Wait });
                self.schedule_after(lasts, ScheduledTask::ResumeNode(place))
            }
            Action::Slow { node, work } => {
                let place = self.running_node(*node)?;
                self.sim.set_processing_delay(place, *work);
                self.schedule_after(lasts, ScheduledTask::EndSlowdown(place))
            }
            Action::Overload { left } => self.overload_host(*left, lasts),
            Action::Clock { node, by } => self.jump_clock(*node, *by),
            Action::BreakDisk { node } => {
                let place = self.running_node(*node)?;
                self.inject_disk_fault(number, place);
                self.schedule_after(lasts, ScheduledTask::RepairDisk(place))
            }
            Action::Join {} => self.start_new_node(self.scenario.max_bytes),
            Action::JoinWithLimit { bytes } => self.start_new_node(bytes.get() as usize),
            Action::Bandwidth { bytes } => self.limit_bandwidth(*bytes, lasts),
            Action::Wave { count, lifetime } => self.start_short_lived_nodes(*count, *lifetime),
            Action::Successor { node } => self.start_successor(*node),
            Action::Remove { node, by } => {
                let place = self.unpaused_node(*by)?;
                let subject = Some(NodeIndex(*node)).filter(|_| *node < self.sim.nodes.len())?;
                self.sim.remove(place, subject).ok().map(drop)
            }
            Action::Namesake { node } => self.start_conflicting_node(*node),
            Action::Swap { one, other } => self.swap_addresses(*one, *other),
            Action::Stranger { node } => self.replace_with_foreign_node(*node),
            Action::Loss { .. } | Action::LossAt { .. } | Action::Bursts { .. } => Some(()),
            Action::Duplicates { .. } | Action::Streams { .. } => Some(()),
            Action::Hold { .. } | Action::Damage { .. } | Action::Largest { .. } => Some(()),
            Action::Split { .. } | Action::OneWay { .. } | Action::Ring { .. } => Some(()),
        }
    }

    /// Leaves the nodes a share of the processors of their host.
    fn overload_host(&mut self, left: f64, lasts: Option<Duration>) -> Option<()> {
        self.sim.set_cpu_share(self.shared_host?, left * self.provisioned_cpu_share());
        self.schedule_after(lasts, ScheduledTask::EndOverload)
    }

    /// Lets a disk fail or hang, in turn.
    fn inject_disk_fault(&mut self, number: usize, place: NodeIndex) {
        if number.is_multiple_of(2) {
            self.sim.break_disk(place, true);
        } else {
            self.sim.hang_disk(place, true);
        }
    }

    /// The place of a node that runs.
    fn running_node(&self, node: usize) -> Option<NodeIndex> {
        Some(NodeIndex(node)).filter(|&place| node < self.sim.nodes.len() && self.sim.is_up(place))
    }

    /// The place of a node that runs and takes commands. A paused process takes none.
    fn unpaused_node(&self, node: usize) -> Option<NodeIndex> {
        self.running_node(node).filter(|place| self.sim.nodes[place.0].pause.is_none())
    }

    /// The place of a node that is down, and may start.
    fn restartable_node(&self, node: usize) -> Option<NodeIndex> {
        let place = NodeIndex(node);
        let occupied =
            self.foreign_nodes.values().any(|&taken| taken == place) || self.replaced_nodes.contains(&place);
        let is_down = node < self.sim.nodes.len() && !self.sim.is_up(place) && !occupied;
        Some(place).filter(|_| is_down && !self.foreign_nodes.contains_key(&place))
    }

    fn set_keys(&mut self, node: usize, keys: &[String], text: &str, lifetime: Lifetime) -> Option<()> {
        let pair = |key: &String| Some((Key::new(key).ok()?, Value::from(text)));
        let pairs = keys.iter().map(pair).collect::<Option<_>>()?;
        let owner = self.unpaused_node(node)?;
        let version = self.sim.try_set_for(owner, pairs, lifetime).ok()?;
        if let Some(key) = keys.first() {
            self.sim.observe(|observer, sim| {
                observer.on_write(
                    sim,
                    AcceptedWrite { owner, key: key.clone(), value: Some(text.into()), version },
                );
            });
        }
        Some(())
    }

    fn delete_key(&mut self, node: usize, key: &str) -> Option<()> {
        let owner = self.unpaused_node(node)?;
        let version = self.sim.try_delete(owner, Key::new(key).ok()?).ok()?;
        self.sim.observe(|observer, sim| {
            observer.on_write(sim, AcceptedWrite { owner, key: key.to_owned(), value: None, version });
        });
        Some(())
    }

    fn request_change(&mut self, number: usize, action: &Action) -> Option<()> {
        let Action::Request { node, owner, key, delete, expected, ttl, ephemeral, wait } = action else {
            return None;
        };
        let place = self.unpaused_node(*node)?;
        let owner = NodeIndex(*owner);
        let seen = || {
            let (generation, shown) = self.sim.core(place).value(self.sim.name(owner), key)?;
            Some((generation, shown.version))
        };
        let expected = match expected {
            WritePrecondition::Any => None,
            WritePrecondition::Seen => seen(),
            WritePrecondition::Never => Some((Generation(1), Version(1))),
        };
        let value = (!delete).then(|| Value::from(unique_value(number, 8)));
        let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
        let request = Request { key: Key::new(key).ok()?, value, lifetime, expected };
        let id = self.sim.request(place, owner, request, *wait).ok()?;
        self.sim.observe(|observer, _| observer.on_request(id, place, owner, key));
        Some(())
    }

    fn subscribe(&mut self, node: usize, topic: &str, since: Option<Duration>) -> Option<()> {
        let place = self.unpaused_node(node)?;
        self.sim.subscribe(place, topic, since.unwrap_or_default());
        Some(())
    }

    fn move_subscribers(&mut self, node: usize, to: usize) -> Option<()> {
        let to = self.unpaused_node(to)?;
        let all = self.sim.subscribers(NodeIndex(node));
        all.iter().for_each(|&subscriber| self.sim.resubscribe(subscriber, to));
        (!all.is_empty()).then_some(())
    }

    fn leave(&mut self, node: usize) -> Option<()> {
        let place = self.unpaused_node(node)?;
        self.permanently_down.insert(place);
        self.sim.leave(place);
        Some(())
    }

    pub(super) fn crash(&mut self, node: usize, stays: bool) -> Option<()> {
        let place = self.running_node(node)?;
        self.sim.crash(place);
        if stays {
            self.permanently_down.insert(place);
        }
        Some(())
    }

    fn jump_clock(&mut self, node: usize, seconds: i64) -> Option<()> {
        let place = self.running_node(node).or_else(|| self.restartable_node(node))?;
        let skew = self.sim.nodes[place.0].clock_skew_ms;
        self.sim.set_clock_skew(place, skew.saturating_add(seconds.saturating_mul(1_000)));
        Some(())
    }

    fn restart_all(&mut self, disk: DiskAfterCrash, within: Duration) -> Option<()> {
        let up = (0..self.sim.nodes.len()).filter_map(|node| self.running_node(node));
        let mut running: Vec<_> = up.filter(|place| !self.foreign_nodes.contains_key(place)).collect();
        for &place in &running {
            self.sim.crash(place);
        }
        self.sim.rng.shuffle(&mut running);
        let count = u32::try_from(running.len()).ok().filter(|count| *count > 0)?;
        for (turn, place) in (1..).zip(running) {
            self.schedule_after(Some(within * turn / count), ScheduledTask::RestartNode(place, disk));
        }
        Some(())
    }

    fn start_new_node(&mut self, max_bytes: usize) -> Option<()> {
        let name = format!("node-{}", self.sim.nodes.len());
        let config = Config { max_bytes, ..self.node_config() };
        let seeds = self.seeds();
        self.sim.start(&name, config, &seeds);
        Some(())
    }

    fn start_short_lived_nodes(&mut self, count: usize, lifetime: Duration) -> Option<()> {
        for _ in 0..count {
            let place = NodeIndex(self.sim.nodes.len());
            self.start_new_node(self.scenario.max_bytes)?;
            self.schedule_after(Some(lifetime), ScheduledTask::CrashNode(place))?;
        }
        Some(())
    }

    fn start_successor(&mut self, node: usize) -> Option<()> {
        let place = self.running_node(node).filter(|place| !self.foreign_nodes.contains_key(place))?;
        self.crash(node, true)?;
        self.replaced_nodes.insert(place);
        let name = format!("node-{}", self.sim.nodes.len());
        let config = self.node_config();
        let seeds = self.seeds();
        self.sim.start_at_address_of(place, &name, config, &seeds);
        Some(())
    }

    fn limit_bandwidth(&mut self, bandwidth: NonZeroU32, lasts: Option<Duration>) -> Option<()> {
        self.sim.network.bandwidth = Some(bandwidth);
        self.schedule_after(lasts, ScheduledTask::EndBandwidthLimit)
    }

    fn start_conflicting_node(&mut self, node: usize) -> Option<()> {
        let name = self.sim.name(self.running_node(node)?).to_string();
        let config = self.node_config();
        let seeds = self.seeds();
        let namesake = self.sim.add_node(&name, config, &seeds);
        // No two machines show the same time. If two processes of one name began in the same millisecond, other nodes
        // would take them for one.
        self.sim.set_clock_skew(namesake, i64::try_from(namesake.0).unwrap_or_default());
        self.sim.boot(namesake);
        Some(())
    }

    fn swap_addresses(&mut self, one: usize, other: usize) -> Option<()> {
        let (one, other) = (self.running_node(one)?, self.running_node(other).filter(|_| one != other)?);
        self.sim.swap_addresses(one, other);
        Some(())
    }

    /// A node crashes, and a node of another cluster starts at its address. The seeds of that node are the nodes of
    /// this cluster.
    fn replace_with_foreign_node(&mut self, node: usize) -> Option<()> {
        let place = self.running_node(node)?;
        self.sim.crash(place);
        let config = Config { cluster: "another".to_owned(), ..self.node_config() };
        let all: Vec<_> = (0..self.scenario.nodes).map(NodeIndex).collect();
        let name = format!("stranger-{}", self.sim.nodes.len());
        let stranger = self.sim.start_at_address_of(place, &name, config, &all);
        self.foreign_nodes.insert(stranger, place);
        Some(())
    }
}

/// A value of `bytes` bytes that differs from the values of all other steps.
fn unique_value(number: usize, bytes: usize) -> String {
    let mut text = format!("{number:x}-");
    while text.len() < bytes {
        text.push(char::from(b'a' + u8::try_from(text.len() % 26).unwrap_or_default()));
    }
    text.truncate(bytes.max(1));
    text
}
