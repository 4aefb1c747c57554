//! Validates a scenario's settings and steps before it runs.
//!
//! Each error names the invalid field, its value and the allowed range. Generated scenarios can instead drop
//! their invalid parts.

use std::fmt;
use std::time::Duration;

use tidings_core::{Config, Key, SharedRecord, Topic};

use super::{Action, Scenario, ScenarioError, Step, Topology};

/// The maximum of any duration in a scenario.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3_600);
/// The maximum size of a value that a step writes, in bytes.
const MAX_VALUE_BYTES: usize = 8 << 20;
/// The maximum size of a clock jump, in seconds, which is a hundred years.
const MAX_CLOCK_JUMP_SECS: u64 = 100 * 365 * 24 * 3_600;

/// A validation failure: the field's name, the rejected value, and a description of the allowed values.
type InvalidValue = (&'static str, String, String);

fn invalid_value_error<T>(
    field: &'static str,
    given: &dyn fmt::Display,
    requirement: impl Into<String>,
) -> Result<T, InvalidValue> {
    Err((field, given.to_string(), requirement.into()))
}

impl Scenario {
    pub(super) fn validate(&self) -> Result<(), ScenarioError> {
        let to_range_error = |(field, given, requirement): InvalidValue| ScenarioError::Range {
            what: field,
            given,
            bound: requirement,
        };
        self.validate_settings().map_err(to_range_error)?;
        for (number, step) in (1..).zip(&self.steps) {
            self.validate_step(step).map_err(|(field, given, requirement)| {
                let name = step.action.name();
                let at = humantime::format_duration(step.at).to_string();
                ScenarioError::Step { number, name, at, what: field, given, bound: requirement }
            })?;
        }
        self.validate_lists().map_err(to_range_error)?;
        self.node_config().check().map_err(|error| ScenarioError::Syntax(error.to_string()))
    }

    /// Removes all steps that would fail validation, and all other references to nodes and times that the
    /// scenario lacks.
    pub fn drop_invalid_parts(&mut self) {
        let mut steps = std::mem::take(&mut self.steps);
        let node_count =
            steps.iter().map(|step| step.action.added_node_count()).fold(self.nodes, usize::saturating_add);
        steps.retain(|step| self.validate_step_for_node_count(step, node_count).is_ok());
        self.steps = steps;

        let node_count = self.total_node_count();
        self.links.retain(|limit| limit.at < self.chaos);
        let link_ends = self.links.iter_mut().flat_map(|limit| limit.from.iter_mut().chain(&mut limit.to));
        for nodes in link_ends.chain([&mut self.legacy_nodes]) {
            nodes.retain(|node| *node < node_count);
        }
        self.shared_writes.retain(|write| write.at < self.chaos && write.node < node_count);
    }

    fn validate_settings(&self) -> Result<(), InvalidValue> {
        if !(1..=10_000).contains(&self.nodes) {
            return invalid_value_error("nodes", &self.nodes, "it must be from 1 to 10000");
        }
        if !(1..=self.nodes).contains(&self.seeds) {
            return invalid_value_error("seeds", &self.seeds, "it must be from 1 to the number of nodes");
        }
        for (field, duration) in [("chaos", self.chaos), ("load", self.load), ("tail", self.tail)] {
            validate_duration(field, duration)?;
        }
        if !self.start.is_zero() && self.start >= self.chaos {
            return invalid_value_error(
                "start",
                &humantime::format_duration(self.start),
                "the nodes must start before the fault phase (`chaos`) ends",
            );
        }
        for (field, budget) in
            [("rumor-datagrams", self.rumor_datagrams), ("topic-datagrams", self.topic_datagrams)]
        {
            let range = Config::RUMOR_DATAGRAMS_RANGE;
            if !range.contains(&budget) {
                let requirement = format!("it must be from {} to {}", range.start(), range.end());
                return invalid_value_error(field, &budget, requirement);
            }
        }
        validate_latency("latency", self.latency)?;
        if let Some(drift) = self.drift.iter().find(|drift| drift.unsigned_abs() > 100_000) {
            return invalid_value_error(
                "drift",
                drift,
                "clock drift must be from -100000 to 100000 parts per million",
            );
        }
        Ok(())
    }

    fn validate_step(&self, step: &Step) -> Result<(), InvalidValue> {
        self.validate_step_for_node_count(step, self.total_node_count())
    }

    /// Returns the number of nodes, including those that join later.
    pub(super) fn total_node_count(&self) -> usize {
        self.steps.iter().map(|step| step.action.added_node_count()).fold(self.nodes, usize::saturating_add)
    }

    /// Validates one step of a scenario that has `node_count` nodes, including the nodes that join later.
    fn validate_step_for_node_count(&self, step: &Step, node_count: usize) -> Result<(), InvalidValue> {
        let Step { at, lasts: duration, every: period, action } = step;
        let start_time = humantime::format_duration(*at);
        if *at >= self.chaos && !action.is_write() {
            return invalid_value_error(
                "at",
                &start_time,
                "only writes are allowed after the fault phase (`chaos`) has ended",
            );
        }
        if *at >= self.chaos + self.load {
            return invalid_value_error(
                "at",
                &start_time,
                "the fault phase (`chaos`) and the load phase (`load`) have both ended by then",
            );
        }
        if matches!(action, Action::CrashWatch { .. }) && !at.is_zero() {
            return invalid_value_error(
                "at",
                &start_time,
                "it must be 0s, because the step applies to the whole run",
            );
        }
        if let Some(duration) = duration {
            validate_duration("for", *duration)?;
            if !action.can_have_duration() {
                return invalid_value_error(
                    "for",
                    &humantime::format_duration(*duration),
                    "this action is instantaneous, so it cannot have a duration",
                );
            }
        }
        if let Some(period) = period {
            validate_repeat_interval(*period, *duration, action)?;
        }
        if self.shape != Topology::Full && action.may_disconnect_topology() {
            let requirement = "in a ring, line or star, nodes cannot join, depart, change their address or \
                               stay down, because that could disconnect their neighbours";
            return invalid_value_error("shape", &"not \"full\"", requirement);
        }
        validate_nodes("node", &action.referenced_nodes(), node_count)?;
        validate_short_lived_node_wave(action)?;
        validate_probabilities(action)?;
        validate_action_durations(action)?;
        validate_write(action)
    }

    fn validate_lists(&self) -> Result<(), InvalidValue> {
        let node_count = self.total_node_count();
        for limit in &self.links {
            if limit.at >= self.chaos {
                let given = humantime::format_duration(limit.at);
                return invalid_value_error("link.at", &given, "it must be within the fault phase (`chaos`)");
            }
            if limit.bandwidth.is_none() && limit.largest.is_none() && limit.latency.is_none() {
                return invalid_value_error(
                    "link.bandwidth",
                    &"missing",
                    "a link needs `latency`, `bandwidth` or `largest`",
                );
            }
            validate_latency("link.latency", limit.latency.unwrap_or_default())?;
            validate_duration("link.for", limit.lasts.unwrap_or_default())?;
            validate_nodes("link.from", limit.from.as_deref().unwrap_or_default(), node_count)?;
            validate_nodes("link.to", limit.to.as_deref().unwrap_or_default(), node_count)?;
        }
        for write in &self.shared_writes {
            if write.at >= self.chaos {
                let given = humantime::format_duration(write.at);
                return invalid_value_error(
                    "shared.at",
                    &given,
                    "it must be within the fault phase (`chaos`)",
                );
            }
            if let Err(error) = SharedRecord::validate(&write.key, b"") {
                return invalid_value_error("shared.key", &write.key.escape_debug(), error.to_string());
            }
            if let Some(bytes) = write.bytes.filter(|bytes| *bytes > SharedRecord::MAX_VALUE_LEN) {
                return invalid_value_error("shared.bytes", &bytes, "it must be at most 524288");
            }
            validate_nodes("shared.node", &[write.node], node_count)?;
        }
        validate_nodes("legacy-nodes", &self.legacy_nodes, node_count)
    }
}

fn validate_nodes(field: &'static str, nodes: &[usize], node_count: usize) -> Result<(), InvalidValue> {
    let Some(node) = nodes.iter().find(|node| **node >= node_count) else { return Ok(()) };
    invalid_value_error(
        field,
        node,
        format!("the scenario has only {node_count} nodes, which are numbered from 0"),
    )
}

fn validate_latency(field: &'static str, (min, max): (Duration, Duration)) -> Result<(), InvalidValue> {
    if min > max || max > MAX_DURATION {
        return invalid_value_error(
            field,
            &humantime::format_duration(max),
            "the maximum latency must be at least the minimum latency, and at most one day",
        );
    }
    Ok(())
}

fn validate_duration(field: &'static str, duration: Duration) -> Result<(), InvalidValue> {
    if duration > MAX_DURATION {
        return invalid_value_error(
            field,
            &humantime::format_duration(duration),
            "it must be at most one day",
        );
    }
    Ok(())
}

fn validate_repeat_interval(
    period: Duration,
    duration: Option<Duration>,
    action: &Action,
) -> Result<(), InvalidValue> {
    let given = humantime::format_duration(period);
    validate_duration("every", period)?;
    if period < Duration::from_millis(1) {
        return invalid_value_error("every", &given, "it must be at least 1ms");
    }
    match duration {
        None if action.can_have_duration() => invalid_value_error(
            "every",
            &given,
            "a repeated fault also needs `for`, which says how long each repetition lasts",
        ),
        Some(duration) if duration > period => {
            let duration_text = humantime::format_duration(duration);
            invalid_value_error(
                "every",
                &given,
                format!(
                    "it must be at least as long as `for` ({duration_text}), so that repetitions do not \
                     overlap"
                ),
            )
        }
        Some(_) | None => Ok(()),
    }
}

fn validate_short_lived_node_wave(action: &Action) -> Result<(), InvalidValue> {
    let Action::Wave { count, lifetime } = action else { return Ok(()) };
    if !(1..=1_000).contains(count) {
        return invalid_value_error("count", count, "it must be from 1 to 1000");
    }
    validate_duration("lifetime", *lifetime)
}

fn validate_probabilities(action: &Action) -> Result<(), InvalidValue> {
    let shares = if let Action::Bursts { begins, ends, loss } = action {
        vec![("begins", *begins), ("ends", *ends), ("loss", *loss)]
    } else if let Action::Loss { share } | Action::LossAt { share, .. } | Action::Duplicates { share } =
        action
    {
        vec![("share", *share)]
    } else if let Action::Overload { left } = action {
        vec![("left", *left)]
    } else if let Action::Hold { share, .. } | Action::Damage { share } = action {
        vec![("share", *share)]
    } else {
        Vec::new()
    };
    match shares.iter().find(|(_, share)| !(0.0..=1.0).contains(share)) {
        Some((field, share)) => invalid_value_error(field, share, "it must be a fraction from 0 to 1"),
        None => Ok(()),
    }
}

fn validate_action_durations(action: &Action) -> Result<(), InvalidValue> {
    if let Action::Hold { most: max_delay, .. } = action {
        validate_duration("most", *max_delay)?;
    }
    if let Action::SetFor { ttl: Some(ttl), .. } | Action::Request { ttl: Some(ttl), .. } = action {
        if ttl.is_zero() {
            return invalid_value_error("ttl", &"0s", "it must be at least 1ms");
        }
        validate_duration("ttl", *ttl)?;
    }
    if let Action::Subscribe { since: Some(since), .. } = action {
        validate_duration("since", *since)?;
    }
    if let Action::Request { wait, .. } = action {
        validate_duration("wait", *wait)?;
    }
    if let Action::MassRestart { within, .. } = action {
        validate_duration("within", *within)?;
    }
    if let Action::Slow { work, .. } = action {
        validate_duration("work", *work)?;
    }
    if let Action::Clock { by, .. } = action
        && by.unsigned_abs() > MAX_CLOCK_JUMP_SECS
    {
        return invalid_value_error(
            "by",
            by,
            "a clock jump is given in seconds and must be at most 100 years",
        );
    }
    Ok(())
}

fn validate_write(action: &Action) -> Result<(), InvalidValue> {
    if let Action::Publish { topic, .. } | Action::Subscribe { topic, .. } = action
        && let Err(error) = Topic::new(topic)
    {
        return invalid_value_error("topic", &format_args!("{topic:?}"), error.to_string());
    }
    let (keys, value, bytes) = if let Action::Set { key, value, bytes, .. } = action {
        (std::slice::from_ref(key), value.as_deref(), *bytes)
    } else if let Action::SetMany { keys, bytes, .. } = action {
        (keys.as_slice(), None, *bytes)
    } else if let Action::Publish { bytes, .. } = action {
        return match bytes {
            Some(len) if *len > MAX_VALUE_BYTES => {
                invalid_value_error("bytes", len, format!("it must be at most {MAX_VALUE_BYTES}"))
            }
            Some(_) | None => Ok(()),
        };
    } else if let Action::Delete { key, .. } | Action::SetFor { key, .. } | Action::Request { key, .. } =
        action
    {
        (std::slice::from_ref(key), None, None)
    } else {
        return Ok(());
    };
    if let (Some(value), Some(_)) = (value, bytes) {
        return invalid_value_error(
            "value",
            &format_args!("{value:?}"),
            "a step cannot have both `value` and `bytes`",
        );
    }
    let len = value.map(str::len).or(bytes).unwrap_or(0);
    if len > MAX_VALUE_BYTES {
        return invalid_value_error("bytes", &len, format!("it must be at most {MAX_VALUE_BYTES}"));
    }
    if keys.is_empty() {
        return invalid_value_error("keys", &"empty", "the list must contain at least one key");
    }
    for (position, key_text) in keys.iter().enumerate() {
        let key = Key::new(key_text)
            .or_else(|error| invalid_value_error("key", &format_args!("{key_text:?}"), error.to_string()))?;
        if key.as_str().starts_with(Key::RESERVED_PREFIX) {
            return invalid_value_error("key", &key, "keys with this prefix are reserved for the protocol");
        }
        if keys[..position].contains(key_text) {
            return invalid_value_error("key", &key, "this key is listed twice");
        }
    }
    Ok(())
}
