//! Carries out the steps of a scenario.

use std::num::NonZeroU32;
use std::time::Duration;

use tidings_core::{Config, Generation, Key, Lifetime, Request, Value, Version};

use super::run::{Stage, Turn};
use super::{Action, Expected, Step};
use crate::observer::Written;
use crate::{Arrivals, Disk, Place};

impl Stage<'_> {
    /// Carries out a step. Returns whether anything happened.
    pub(super) fn act(&mut self, number: usize, step: &Step) -> bool {
        let rules = step.action.rules(self.scenario.nodes);
        for rule in rules {
            let links = rule.links.clone();
            let rule = self.sim.network.impose(rule);
            if let Some(checker) = &mut self.sim.checker {
                checker.befalls(rule, links);
            }
            self.later(step.lasts, Turn::Lift(rule));
        }
        self.act_on_nodes(number, &step.action, step.lasts).is_some()
    }

    fn act_on_nodes(&mut self, number: usize, action: &Action, lasts: Option<Duration>) -> Option<()> {
        match action {
            Action::Set { node, key, value, bytes } => {
                let text = value.clone().unwrap_or_else(|| filling(number, bytes.unwrap_or(8)));
                self.set(*node, std::slice::from_ref(key), &text, Lifetime::default())
            }
            Action::SetMany { node, keys, bytes } => {
                self.set(*node, keys, &filling(number, bytes.unwrap_or(8)), Lifetime::default())
            }
            Action::SetFor { node, key, ttl, ephemeral } => {
                let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
                self.set(*node, std::slice::from_ref(key), &filling(number, 8), lifetime)
            }
            Action::Delete { node, key } => self.delete(*node, key),
            Action::Request { .. } => self.request(number, action),
            Action::Publish { node, topic, bytes } => {
                let text = filling(number, bytes.unwrap_or(8));
                self.sim.try_publish(self.awake(*node)?, topic, &text).ok().map(drop)
            }
            Action::Subscribe { node, topic, since } => self.subscribe(*node, topic, *since),
            Action::MoveSubscribers { node, to } => self.move_subscribers(*node, *to),
            Action::Leave { node } => self.leave(*node),
            Action::Crash { node, stays } => self.crash(*node, *stays),
            Action::Restart { node, disk } => {
                let place = self.down_at(*node)?;
                self.staying.remove(&place);
                self.sim.restart(place, *disk);
                Some(())
            }
            Action::MassRestart { disk, within } => self.restart_all(*disk, *within),
            Action::Pause { node, lossy } => {
                let place = self.up(*node)?;
                self.sim.pause(place, if *lossy { Arrivals::AreLost } else { Arrivals::Wait });
                self.later(lasts, Turn::Resume(place))
            }
            Action::Slow { node, work } => {
                let place = self.up(*node)?;
                self.sim.slow(place, *work);
                self.later(lasts, Turn::Hurry(place))
            }
            Action::Overload { left } => self.overload(*left, lasts),
            Action::Clock { node, by } => self.jump_clock(*node, *by),
            Action::BreakDisk { node } => {
                let place = self.up(*node)?;
                self.trouble_disk(number, place);
                self.later(lasts, Turn::MendDisk(place))
            }
            Action::Join {} => self.join(self.scenario.max_bytes),
            Action::JoinWithLimit { bytes } => self.join(bytes.get() as usize),
            Action::Bandwidth { bytes } => self.throttle(*bytes, lasts),
            Action::Wave { count, lifetime } => self.start_wave(*count, *lifetime),
            Action::Successor { node } => self.start_successor(*node),
            Action::Remove { node, by } => {
                let place = self.awake(*by)?;
                let subject = Some(Place(*node)).filter(|_| *node < self.sim.nodes.len())?;
                self.sim.remove(place, subject).ok().map(drop)
            }
            Action::Namesake { node } => self.start_namesake(*node),
            Action::Swap { one, other } => self.swap(*one, *other),
            Action::Stranger { node } => self.let_stranger_in(*node),
            Action::Loss { .. } | Action::LossAt { .. } | Action::Bursts { .. } => Some(()),
            Action::Duplicates { .. } | Action::Streams { .. } => Some(()),
            Action::Hold { .. } | Action::Damage { .. } | Action::Largest { .. } => Some(()),
            Action::Split { .. } | Action::OneWay { .. } | Action::Ring { .. } => Some(()),
        }
    }

    /// Leaves the nodes a share of the processors of their host.
    fn overload(&mut self, left: f64, lasts: Option<Duration>) -> Option<()> {
        self.sim.leave_to_nodes(self.host?, left * self.power());
        self.later(lasts, Turn::Relieve)
    }

    /// Lets a disk fail or hang, in turn.
    fn trouble_disk(&mut self, number: usize, place: Place) {
        if number.is_multiple_of(2) {
            self.sim.break_disk(place, true);
        } else {
            self.sim.hang_disk(place, true);
        }
    }

    /// The place of a node that runs.
    fn up(&self, node: usize) -> Option<Place> {
        Some(Place(node)).filter(|&place| node < self.sim.nodes.len() && self.sim.is_up(place))
    }

    /// The place of a node that runs and takes commands. A paused process takes none.
    fn awake(&self, node: usize) -> Option<Place> {
        self.up(node).filter(|place| self.sim.nodes[place.0].paused.is_none())
    }

    /// The place of a node that is down, and may start.
    fn down_at(&self, node: usize) -> Option<Place> {
        let place = Place(node);
        let occupied =
            self.strangers.values().any(|&taken| taken == place) || self.succeeded.contains(&place);
        let is_down = node < self.sim.nodes.len() && !self.sim.is_up(place) && !occupied;
        Some(place).filter(|_| is_down && !self.strangers.contains_key(&place))
    }

    fn set(&mut self, node: usize, keys: &[String], text: &str, lifetime: Lifetime) -> Option<()> {
        let pair = |key: &String| Some((Key::new(key).ok()?, Value::from(text)));
        let pairs = keys.iter().map(pair).collect::<Option<_>>()?;
        let owner = self.awake(node)?;
        let version = self.sim.try_set_for(owner, pairs, lifetime).ok()?;
        if let Some(key) = keys.first() {
            self.sim.observe(|observer, sim| {
                observer
                    .on_write(sim, Written { owner, key: key.clone(), value: Some(text.into()), version });
            });
        }
        Some(())
    }

    fn delete(&mut self, node: usize, key: &str) -> Option<()> {
        let owner = self.awake(node)?;
        let version = self.sim.try_delete(owner, Key::new(key).ok()?).ok()?;
        self.sim.observe(|observer, sim| {
            observer.on_write(sim, Written { owner, key: key.to_owned(), value: None, version });
        });
        Some(())
    }

    fn request(&mut self, number: usize, action: &Action) -> Option<()> {
        let Action::Request { node, owner, key, delete, expected, ttl, ephemeral, wait } = action else {
            return None;
        };
        let place = self.awake(*node)?;
        let owner = Place(*owner);
        let seen = || {
            let (generation, shown) = self.sim.core(place).value(self.sim.name(owner), key)?;
            Some((generation, shown.version))
        };
        let expected = match expected {
            Expected::Any => None,
            Expected::Seen => seen(),
            Expected::Never => Some((Generation(1), Version(1))),
        };
        let value = (!delete).then(|| Value::from(filling(number, 8)));
        let lifetime = Lifetime { ttl: *ttl, is_ephemeral: *ephemeral };
        let request = Request { key: Key::new(key).ok()?, value, lifetime, expected };
        let id = self.sim.request(place, owner, request, *wait).ok()?;
        self.sim.observe(|observer, _| observer.on_request(id, place, owner, key));
        Some(())
    }

    fn subscribe(&mut self, node: usize, topic: &str, since: Option<Duration>) -> Option<()> {
        let place = self.awake(node)?;
        self.sim.subscribe(place, topic, since.unwrap_or_default());
        Some(())
    }

    fn move_subscribers(&mut self, node: usize, to: usize) -> Option<()> {
        let to = self.awake(to)?;
        let all = self.sim.subscribers(Place(node));
        all.iter().for_each(|&subscriber| self.sim.resubscribe(subscriber, to));
        (!all.is_empty()).then_some(())
    }

    fn leave(&mut self, node: usize) -> Option<()> {
        let place = self.awake(node)?;
        self.staying.insert(place);
        self.sim.leave(place);
        Some(())
    }

    pub(super) fn crash(&mut self, node: usize, stays: bool) -> Option<()> {
        let place = self.up(node)?;
        self.sim.crash(place);
        if stays {
            self.staying.insert(place);
        }
        Some(())
    }

    fn jump_clock(&mut self, node: usize, seconds: i64) -> Option<()> {
        let place = self.up(node).or_else(|| self.down_at(node))?;
        let skew = self.sim.nodes[place.0].skew;
        self.sim.skew(place, skew.saturating_add(seconds.saturating_mul(1_000)));
        Some(())
    }

    fn restart_all(&mut self, disk: Disk, within: Duration) -> Option<()> {
        let up = (0..self.sim.nodes.len()).filter_map(|node| self.up(node));
        let mut running: Vec<_> = up.filter(|place| !self.strangers.contains_key(place)).collect();
        for &place in &running {
            self.sim.crash(place);
        }
        self.sim.rng.shuffle(&mut running);
        let count = u32::try_from(running.len()).ok().filter(|count| *count > 0)?;
        for (turn, place) in (1..).zip(running) {
            self.later(Some(within * turn / count), Turn::Start(place, disk));
        }
        Some(())
    }

    fn join(&mut self, max_bytes: usize) -> Option<()> {
        let name = format!("node-{}", self.sim.nodes.len());
        let config = Config { max_bytes, ..self.config() };
        let seeds = self.seeds();
        self.sim.start(&name, config, &seeds);
        Some(())
    }

    fn start_wave(&mut self, count: usize, lifetime: Duration) -> Option<()> {
        for _ in 0..count {
            let place = Place(self.sim.nodes.len());
            self.join(self.scenario.max_bytes)?;
            self.later(Some(lifetime), Turn::Crash(place))?;
        }
        Some(())
    }

    fn start_successor(&mut self, node: usize) -> Option<()> {
        let place = self.up(node).filter(|place| !self.strangers.contains_key(place))?;
        self.crash(node, true)?;
        self.succeeded.insert(place);
        let name = format!("node-{}", self.sim.nodes.len());
        let config = self.config();
        let seeds = self.seeds();
        self.sim.occupy(place, &name, config, &seeds);
        Some(())
    }

    fn throttle(&mut self, bandwidth: NonZeroU32, lasts: Option<Duration>) -> Option<()> {
        self.sim.network.bandwidth = Some(bandwidth);
        self.later(lasts, Turn::Unthrottle)
    }

    fn start_namesake(&mut self, node: usize) -> Option<()> {
        let name = self.sim.name(self.up(node)?).to_string();
        let config = self.config();
        let seeds = self.seeds();
        let namesake = self.sim.add(&name, config, &seeds);
        // No two machines show the same time. If two processes of one name began in the same millisecond, other nodes
        // would take them for one.
        self.sim.skew(namesake, i64::try_from(namesake.0).unwrap_or_default());
        self.sim.boot(namesake);
        Some(())
    }

    fn swap(&mut self, one: usize, other: usize) -> Option<()> {
        let (one, other) = (self.up(one)?, self.up(other).filter(|_| one != other)?);
        self.sim.swap(one, other);
        Some(())
    }

    /// A node crashes, and a node of another cluster starts at its address. The seeds of that node are the nodes of
    /// this cluster.
    fn let_stranger_in(&mut self, node: usize) -> Option<()> {
        let place = self.up(node)?;
        self.sim.crash(place);
        let config = Config { cluster: "another".to_owned(), ..self.config() };
        let all: Vec<_> = (0..self.scenario.nodes).map(Place).collect();
        let name = format!("stranger-{}", self.sim.nodes.len());
        let stranger = self.sim.occupy(place, &name, config, &all);
        self.strangers.insert(stranger, place);
        Some(())
    }
}

/// A value of `bytes` bytes that differs from the values of all other steps.
fn filling(number: usize, bytes: usize) -> String {
    let mut text = format!("{number:x}-");
    while text.len() < bytes {
        text.push(char::from(b'a' + u8::try_from(text.len() % 26).unwrap_or_default()));
    }
    text.truncate(bytes.max(1));
    text
}
