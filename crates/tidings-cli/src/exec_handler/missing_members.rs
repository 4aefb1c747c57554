//! Decides how long a watch waits for members whose keys the agent has lacked since its restart.
//!
//! Such a member may be slow to start, or retired. A handler that has had its keys would drop them, so its watch keeps
//! waiting. A new watch gives the member only the time to start, and a handler that has run without it does not wait.

use std::time::Duration;

/// How long after the agent's start a new watch waits for a member.
const MAX_WAIT: Duration = Duration::from_secs(5 * 60);

#[derive(Default)]
pub(super) struct MissingMembers {
    /// The members in the last list that the handler got, or `None` before its first run.
    pub(super) delivered: Option<Vec<String>>,
    /// The members that the last warning named.
    reported: Vec<String>,
}

impl MissingMembers {
    /// Fails with the reason if the watch has to wait for the `missing` members. Otherwise returns a warning if they
    /// have changed.
    pub(super) fn check(
        &mut self,
        missing: &[String],
        agent_uptime: Duration,
    ) -> Result<Option<String>, &'static str> {
        let must_wait = match &self.delivered {
            Some(delivered) => missing.iter().any(|name| delivered.contains(name)),
            None => !missing.is_empty() && agent_uptime < MAX_WAIT,
        };
        if must_wait {
            return Err(
                "a member has been missing since the agent started, so its keys are unknown; run `tidings status` \
                 to see which, and start or remove it",
            );
        }
        let is_new = !missing.is_empty() && missing != self.reported;
        self.reported = missing.to_vec();
        Ok(is_new.then(|| {
            format!(
                "the list lacks the members that have been missing since the agent started ({}); start them, or \
                 run `tidings remove NODE` for each",
                missing.join(", ")
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_watch_that_has_seen_a_member_waits_beyond_five_minutes() {
        let missing = ["worker".to_owned()];
        let mut members = MissingMembers::default();
        assert_eq!(members.check(&[], Duration::ZERO), Ok(None));
        assert!(members.check(&missing, Duration::from_secs(299)).is_err());
        assert!(members.check(&missing, Duration::from_secs(300)).unwrap().unwrap().contains("(worker)"));
        members.delivered = Some(Vec::new());
        assert_eq!(members.check(&missing, Duration::ZERO), Ok(None), "a restart does not renew the wait");
        members.delivered = Some(missing.to_vec());
        assert!(members.check(&missing, Duration::MAX).is_err());
    }
}
