//! Logs the changes of other nodes, and counts them by kind.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidings::NodeName;
use tidings_api::timeline::{EvidenceBody, describe_cause};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::timeline::SubjectState;

/// How many changes get a line in the log in each second. The others are only counted.
const MAX_LINES_PER_WINDOW: u32 = 10;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(1);

/// How often each kind of change happened to other nodes, by its cause.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeCounts(BTreeMap<(&'static str, String), u64>);

impl ChangeCounts {
    /// Counts a change, if it is of a kind that is counted.
    pub(crate) fn record_change(&mut self, change: &NodeChangeRecord) {
        if change.state == SubjectState::Unreachable {
            let cause = change.evidence.as_ref().and_then(|evidence| evidence.cause.clone());
            self.increment("unreachable", cause.unwrap_or_default());
        } else if change.state == SubjectState::Departed {
            self.increment("departed", String::new());
        } else if change.unreachable_for.is_some() {
            self.increment("returned", String::new());
        }
    }

    fn increment(&mut self, kind: &'static str, cause: String) {
        *self.0.entry((kind, cause)).or_default() += 1;
    }

    /// How often a kind happened, by its cause.
    pub(crate) fn counts_by_cause(&self, kind: &str) -> BTreeMap<String, u64> {
        let of_kind = self.0.iter().filter(|((one, _), _)| *one == kind);
        of_kind.map(|((_, cause), n)| (cause.clone(), *n)).collect()
    }
}

/// A change of another node, to be logged.
#[derive(Debug)]
pub(crate) struct NodeChangeRecord {
    pub(crate) node: NodeName,
    pub(crate) state: SubjectState,
    /// How long it was unreachable, if it is back.
    pub(crate) unreachable_for: Option<Duration>,
    pub(crate) evidence: Option<Box<EvidenceBody>>,
}

/// Logs the changes that are sent, until the sender is dropped.
pub(crate) fn spawn_change_logger() -> UnboundedSender<NodeChangeRecord> {
    let (sender, mut changes) = unbounded_channel();
    tokio::spawn(async move {
        let mut chronicle = ChangeLogger::default();
        loop {
            // The timer only runs while there are changes without a line. So it does not wake an idle agent.
            let wait = if chronicle.suppressed_changes > 0 { RATE_LIMIT_WINDOW } else { Duration::MAX };
            let next = tokio::time::timeout(wait, changes.recv()).await;
            chronicle.log_suppressed_count();
            match next {
                Ok(None) => return,
                Ok(Some(change)) => chronicle.log_change(&change),
                Err(_) => {}
            }
        }
    });
    sender
}

/// Decides which changes get a line in the log.
#[derive(Default)]
struct ChangeLogger {
    /// When the present second began, and how many changes there were in it. `untold` counts those that got no line.
    window_started_at: Option<Instant>,
    changes_in_window: u32,
    suppressed_changes: u32,
}

impl ChangeLogger {
    fn log_change(&mut self, change: &NodeChangeRecord) {
        let NodeChangeRecord { node, state, unreachable_for: away, evidence } = change;
        let EvidenceBody { phi, cause, .. } = evidence.as_deref().cloned().unwrap_or_default();
        let cause = cause.unwrap_or_default();
        match state {
            SubjectState::Unreachable
            | SubjectState::Departed
            | SubjectState::Live
            | SubjectState::Restarted
            | SubjectState::Forgotten => {}
            // It is told next that a node that joined is live. The status tells of suspected ones.
            SubjectState::Joined | SubjectState::Suspected => return,
            SubjectState::Passing
            | SubjectState::Failing
            | SubjectState::Maintenance
            | SubjectState::Deregistered => return,
        }
        if !self.try_reserve_line(Instant::now()) {
            return;
        }
        let away = away.map(|away| away.as_secs());
        match (state, away) {
            (_, Some(away_s)) => tracing::info!(%node, away_s, "a node is live again"),
            (SubjectState::Unreachable, _) => {
                let cause = describe_cause(&cause);
                tracing::warn!(%node, phi = phi.unwrap_or_default(), %cause, "a node is unreachable");
            }
            (SubjectState::Departed, _) => tracing::info!(%node, "a node has left"),
            (SubjectState::Restarted, _) => tracing::info!(%node, "a node has restarted"),
            (SubjectState::Forgotten, _) => tracing::info!(%node, "a node is forgotten"),
            (_, None) => tracing::info!(%node, "a node is live"),
        }
    }

    /// Whether the log takes another line in this second. If not, the change is counted.
    fn try_reserve_line(&mut self, now: Instant) -> bool {
        if self.window_started_at.is_none_or(|begun| now - begun >= RATE_LIMIT_WINDOW) {
            self.window_started_at = Some(now);
            self.changes_in_window = 0;
        }
        self.changes_in_window += 1;
        let has_room = self.changes_in_window <= MAX_LINES_PER_WINDOW;
        self.suppressed_changes += u32::from(!has_room);
        has_room
    }

    /// Logs how many changes got no line, once the second is over.
    fn log_suppressed_count(&mut self) {
        if self.suppressed_changes > 0
            && self.window_started_at.is_none_or(|begun| begun.elapsed() >= RATE_LIMIT_WINDOW)
        {
            tracing::info!(changes = self.suppressed_changes, "more nodes changed: see `tidings members`");
            self.suppressed_changes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_changes_a_second_have_a_line_and_the_others_are_counted() {
        let mut chronicle = ChangeLogger::default();
        let begun = Instant::now();
        let mut lines = |at: Duration| (0..25).filter(|_| chronicle.try_reserve_line(begun + at)).count();
        assert_eq!(
            [lines(Duration::ZERO), lines(RATE_LIMIT_WINDOW / 2), lines(RATE_LIMIT_WINDOW)],
            [10, 0, 10]
        );
        assert_eq!(chronicle.suppressed_changes, 55);
    }
}
