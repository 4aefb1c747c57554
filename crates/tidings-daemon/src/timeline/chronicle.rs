//! Logs the changes of other nodes, and counts them by kind.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidings::NodeName;
use tidings_api::timeline::{EvidenceBody, cause_in_words};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::timeline::State;

/// How many changes get a line in the log in each second. The others are only counted.
const LINES: u32 = 10;
const SECOND: Duration = Duration::from_secs(1);

/// How often each kind of change happened to other nodes, by its cause.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tally(BTreeMap<(&'static str, String), u64>);

impl Tally {
    /// Counts a change, if it is of a kind that is counted.
    pub(crate) fn count(&mut self, change: &Told) {
        if change.state == State::Unreachable {
            let cause = change.evidence.as_ref().and_then(|evidence| evidence.cause.clone());
            self.add("unreachable", cause.unwrap_or_default());
        } else if change.state == State::Departed {
            self.add("departed", String::new());
        } else if change.away.is_some() {
            self.add("returned", String::new());
        }
    }

    fn add(&mut self, kind: &'static str, cause: String) {
        *self.0.entry((kind, cause)).or_default() += 1;
    }

    /// How often a kind happened, by its cause.
    pub(crate) fn of(&self, kind: &str) -> BTreeMap<String, u64> {
        let of_kind = self.0.iter().filter(|((one, _), _)| *one == kind);
        of_kind.map(|((_, cause), n)| (cause.clone(), *n)).collect()
    }
}

/// A change of another node, to be logged.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) node: NodeName,
    pub(crate) state: State,
    /// How long it was unreachable, if it is back.
    pub(crate) away: Option<Duration>,
    pub(crate) evidence: Option<Box<EvidenceBody>>,
}

/// Logs the changes that are sent, until the sender is dropped.
pub(crate) fn keep() -> UnboundedSender<Told> {
    let (sender, mut changes) = unbounded_channel();
    tokio::spawn(async move {
        let mut chronicle = Chronicle::default();
        loop {
            // The timer only runs while there are changes without a line. So it does not wake an idle agent.
            let wait = if chronicle.untold > 0 { SECOND } else { Duration::MAX };
            let next = tokio::time::timeout(wait, changes.recv()).await;
            chronicle.tell_of_the_rest();
            match next {
                Ok(None) => return,
                Ok(Some(change)) => chronicle.tell(&change),
                Err(_) => {}
            }
        }
    });
    sender
}

/// Decides which changes get a line in the log.
#[derive(Default)]
struct Chronicle {
    /// When the present second began, and how many changes there were in it. `untold` counts those that got no line.
    begun: Option<Instant>,
    lines: u32,
    untold: u32,
}

impl Chronicle {
    fn tell(&mut self, change: &Told) {
        let Told { node, state, away, evidence } = change;
        let EvidenceBody { phi, cause, .. } = evidence.as_deref().cloned().unwrap_or_default();
        let cause = cause.unwrap_or_default();
        match state {
            State::Unreachable | State::Departed | State::Live | State::Restarted | State::Forgotten => {}
            // It is told next that a node that joined is live. The status tells of suspected ones.
            State::Joined | State::Suspected => return,
            State::Passing | State::Failing | State::Maintenance | State::Deregistered => return,
        }
        if !self.has_room(Instant::now()) {
            return;
        }
        let away = away.map(|away| away.as_secs());
        match (state, away) {
            (_, Some(away_s)) => tracing::info!(%node, away_s, "a node is live again"),
            (State::Unreachable, _) => {
                let cause = cause_in_words(&cause);
                tracing::warn!(%node, phi = phi.unwrap_or_default(), %cause, "a node is unreachable");
            }
            (State::Departed, _) => tracing::info!(%node, "a node has left"),
            (State::Restarted, _) => tracing::info!(%node, "a node has restarted"),
            (State::Forgotten, _) => tracing::info!(%node, "a node is forgotten"),
            (_, None) => tracing::info!(%node, "a node is live"),
        }
    }

    /// Whether the log takes another line in this second. If not, the change is counted.
    fn has_room(&mut self, now: Instant) -> bool {
        if self.begun.is_none_or(|begun| now - begun >= SECOND) {
            self.begun = Some(now);
            self.lines = 0;
        }
        self.lines += 1;
        let has_room = self.lines <= LINES;
        self.untold += u32::from(!has_room);
        has_room
    }

    /// Logs how many changes got no line, once the second is over.
    fn tell_of_the_rest(&mut self) {
        if self.untold > 0 && self.begun.is_none_or(|begun| begun.elapsed() >= SECOND) {
            tracing::info!(changes = self.untold, "more nodes changed: see `tidings members`");
            self.untold = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_changes_a_second_have_a_line_and_the_others_are_counted() {
        let mut chronicle = Chronicle::default();
        let begun = Instant::now();
        let mut lines = |at: Duration| (0..25).filter(|_| chronicle.has_room(begun + at)).count();
        assert_eq!([lines(Duration::ZERO), lines(SECOND / 2), lines(SECOND)], [10, 0, 10]);
        assert_eq!(chronicle.untold, 55);
    }
}
