//! Decides how long a watch waits for members whose keys the agent has lacked since its restart.
//!
//! Such a member may be slow to start, or retired. A handler that has had its keys would drop them, so its watch keeps
//! waiting. A new watch gives the member only the time to start, and a handler that has run without it does not wait.
//!
//! If agents without data directories meet first, only the watch may remember the member. Nobody can remove a member
//! that no agent knows, so the watch then also gives it only the time to start.

use std::collections::BTreeSet;
use std::time::Duration;

/// How long after the agent's start a watch waits for a member that the agent or the handler does not know.
const MAX_WAIT: Duration = Duration::from_secs(5 * 60);

/// A member that the agent knew when it sent a list.
#[derive(Clone)]
pub(super) struct ListedMember {
    pub(super) name: String,
    pub(super) generation: u64,
    /// Whether to wait for this member if all agents forget it, because the handler has some of its keys.
    pub(super) is_awaited: bool,
}

#[derive(Default)]
pub(super) struct MissingMembers {
    /// The members at the time of the last list that the handler got, or `None` before its first run.
    delivered: Option<Vec<ListedMember>>,
    /// The members that the agent last reported as missing.
    missing: Vec<String>,
    /// The agent's generation at the last check.
    generation: u64,
    /// The members that this generation has ever reported as missing. If such a member is gone, it was removed.
    once_missing: BTreeSet<String>,
    /// The members that the last warning named.
    reported: Vec<String>,
}

impl MissingMembers {
    /// Returns a tracker for a list without members' keys, which only warns about missing members.
    pub(super) fn without_waiting() -> Self {
        Self { delivered: Some(Vec::new()), ..Self::default() }
    }

    /// Fails with the reason if the watch has to wait for the members that the agent reports as `missing`.
    pub(super) fn check_missing(
        &mut self,
        missing: Vec<String>,
        generation: u64,
        agent_uptime: Duration,
    ) -> Result<(), &'static str> {
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.once_missing.clear();
        }
        self.once_missing.extend(missing.iter().cloned());
        self.missing = missing;
        let must_wait = match &self.delivered {
            Some(delivered) => delivered.iter().any(|member| self.missing.contains(&member.name)),
            None => !self.missing.is_empty() && agent_uptime < MAX_WAIT,
        };
        if must_wait {
            return Err(
                "a member has been missing since the agent started, so its keys are unknown; run `tidings status` \
                 to see which, and start or remove it",
            );
        }
        Ok(())
    }

    /// Keeps the next list from waiting for members that the agent does not report as missing.
    pub(super) fn trust_agent(&mut self) {
        for member in self.delivered.iter_mut().flatten() {
            member.is_awaited = false;
        }
    }

    /// Records that the handler gets a list of `members`, and returns the warnings about it. Fails with the reason if
    /// the watch has to wait for a member that the agent has forgotten.
    pub(super) fn deliver(
        &mut self,
        members: Vec<ListedMember>,
        agent_uptime: Duration,
    ) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        let forgotten = self.forgotten_members(&members).join(", ");
        if !forgotten.is_empty() {
            if agent_uptime < MAX_WAIT {
                return Err(format!(
                    "the keys of {forgotten} are unknown since the cluster restarted; start the absent members, or restart \
                     this command to continue without them, as it will five minutes after the agent's start"
                ));
            }
            warnings.push(format!(
                "the list lacks the members that have not returned since the cluster restarted ({forgotten})"
            ));
        }
        if !self.missing.is_empty() && self.missing != self.reported {
            warnings.push(format!(
                "the list lacks the members that have been missing since the agent started ({}); start them, or \
                 run `tidings remove NODE` for each",
                self.missing.join(", ")
            ));
        }
        self.reported.clone_from(&self.missing);
        self.delivered = Some(members);
        Ok(warnings)
    }

    /// Returns the members whose keys the handler has, and that a restart of all nodes has dropped from `members`.
    fn forgotten_members(&self, members: &[ListedMember]) -> Vec<&str> {
        let generation_of =
            |name: &str| members.iter().find(|member| member.name == name).map(|member| member.generation);
        let delivered = self.delivered.as_deref().unwrap_or_default();
        // A node that has kept running would remember any member that has not been removed.
        if delivered.iter().any(|member| generation_of(&member.name) == Some(member.generation)) {
            return Vec::new();
        }
        let owners = delivered.iter().filter(|member| member.is_awaited).map(|member| member.name.as_str());
        owners.filter(|name| generation_of(name).is_none() && !self.once_missing.contains(*name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(names: &[&str], generation: u64) -> Vec<ListedMember> {
        let member = |name: &&str| ListedMember {
            name: (*name).to_owned(),
            generation,
            is_awaited: *name != "keyless",
        };
        names.iter().map(member).collect()
    }

    fn after_delivering(names: &[&str]) -> MissingMembers {
        MissingMembers { delivered: Some(members(names, 1)), ..MissingMembers::default() }
    }

    #[test]
    fn only_a_watch_that_has_seen_a_member_waits_beyond_five_minutes() {
        let missing = || vec!["worker".to_owned()];
        let mut tracker = MissingMembers::default();
        assert_eq!(tracker.check_missing(Vec::new(), 3, Duration::ZERO), Ok(()));
        assert!(tracker.check_missing(missing(), 3, Duration::from_secs(299)).is_err());
        assert_eq!(tracker.check_missing(missing(), 3, MAX_WAIT), Ok(()));
        assert!(tracker.deliver(Vec::new(), MAX_WAIT).unwrap()[0].contains("(worker)"));
        assert_eq!(
            tracker.check_missing(missing(), 3, Duration::ZERO),
            Ok(()),
            "a restart does not renew the wait"
        );
        assert!(after_delivering(&["worker"]).check_missing(missing(), 3, Duration::MAX).is_err());
    }

    #[test]
    fn member_that_only_the_watch_remembers_gets_five_minutes() {
        let mut tracker = after_delivering(&["agent", "keyless", "worker"]);
        // An earlier incarnation of the agent still knew of the member.
        assert!(tracker.check_missing(vec!["worker".to_owned()], 1, Duration::ZERO).is_err());
        assert_eq!(tracker.check_missing(Vec::new(), 2, Duration::ZERO), Ok(()));
        assert!(tracker.deliver(members(&["agent"], 2), Duration::from_secs(299)).is_err());
        assert!(tracker.deliver(members(&["agent"], 2), MAX_WAIT).unwrap()[0].contains("(worker)"));
        assert_eq!(tracker.deliver(members(&["agent"], 3), Duration::ZERO), Ok(Vec::new()));
    }

    #[test]
    fn removed_member_causes_no_wait() {
        let mut tracker = after_delivering(&["agent", "peer", "worker"]);
        let with_survivor = [members(&["agent"], 2), members(&["peer"], 1)].concat();
        assert_eq!(tracker.deliver(with_survivor, Duration::ZERO), Ok(Vec::new()));

        assert!(tracker.check_missing(vec!["peer".to_owned()], 3, Duration::ZERO).is_err());
        assert_eq!(tracker.check_missing(Vec::new(), 3, Duration::ZERO), Ok(()));
        assert_eq!(tracker.deliver(members(&["agent"], 3), Duration::ZERO), Ok(Vec::new()));
    }
}
