//! One transfer's leading fetch and its challenger: when a challenge is due, and who wins it.
//!
//! If the slow link is the node's own, every byte that a challenger receives is taken from the leader. Trials
//! are therefore short, and become rarer as the leader keeps winning them.

use std::time::Duration;

use super::{Action, PlannedFetch, Transport};
use crate::protocol::transfer::uploads::{MAX_SMALL_UPLOAD_BYTES, REPORT_INTERVAL, first_report_delay};
use crate::types::time::Moment;
use crate::wire::size::MAX_FRAME_BYTES;
use crate::wire::transfer_section::Progress;

/// The time for which a leader runs before its first challenge, in addition to [`STARTUP_ROUND_TRIPS`].
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// A leader that was delivering has stalled after this long without a byte, in addition to
/// [`STARTUP_ROUND_TRIPS`].
pub(super) const STALL_TIME: Duration = Duration::from_secs(2);
/// The number of times that the wait between challenges can double.
const MAX_DOUBLINGS: u32 = 3;
/// The leader's bytes beside which a trial costs so little that the last doubling is skipped.
const BYTES_PER_CHALLENGE: usize = 96 << 10;
/// The number of challenges after which the wait doubles even if untried sources remain.
const QUICK_CHALLENGES: u32 = 5;
/// The shortest trial, in addition to [`STARTUP_ROUND_TRIPS`].
const MIN_TRIAL: Duration = Duration::from_millis(250);
/// A trial lasts this fraction of the wait before it, so that distant peers get a chance too.
const TRIAL_DIVISOR: u32 = 10;
/// The round trips until a stream delivers: two handshakes, the request, and one step of slow start.
const STARTUP_ROUND_TRIPS: u32 = 4;
/// How many times as fast as the leader a challenger must be. A challenger that shares the leader's
/// bottleneck cannot achieve that.
const WINNING_SPEEDUP: u128 = 2;
/// The time that a peer needs to notice that its pieces are too large for the path, and to send smaller ones.
/// That takes five repeated requests, which can be a second apart.
const PIECE_SIZING_TIME: Duration = Duration::from_secs(6);
/// The number of challenges after which a silent challenger gets [`PIECE_SIZING_TIME`]. Until then, moving on
/// to a source with a better path is more promising.
const CHALLENGES_BEFORE_PIECE_SIZING: u32 = 2;
/// The number of bytes that a stream can receive although its path drops all full-sized packets.
const MAX_SILENT_BYTES: usize = 1_200;

/// A fetch and its progress.
#[derive(Debug, Clone)]
pub(super) struct Contender {
    pub fetch: PlannedFetch,
    started_at: Moment,
    /// The bytes received since the fetch started or, for a leader, since the last trial ended.
    measured_bytes: usize,
    /// The received bytes that would be lost if the fetch were closed now.
    unapplied_bytes: usize,
    total_bytes: usize,
    last_bytes_at: Moment,
    next_report_at: Moment,
    /// When the fetch last brought something new.
    useful_at: Option<Moment>,
    unneeded_since: Option<Moment>,
    /// Whether this challenger's trial is on hold, because its peer may still be looking for a size that fits.
    is_sizing_pieces: bool,
}

impl Contender {
    pub(super) fn new(fetch: PlannedFetch, round_trip_time: Duration, now: Moment) -> Self {
        Self {
            fetch,
            started_at: now,
            measured_bytes: 0,
            unapplied_bytes: 0,
            total_bytes: 0,
            last_bytes_at: now,
            next_report_at: now + first_report_delay(round_trip_time),
            useful_at: None,
            unneeded_since: None,
            is_sizing_pieces: false,
        }
    }

    pub(super) fn on_bytes(&mut self, len: usize, now: Moment) {
        if self.total_bytes == 0 {
            // The estimate for all peers includes the queues of other transfers. A stream's first bytes have
            // taken at least two round trips to its own source.
            let round_trip_time = now.since(self.started_at) / 2;
            self.next_report_at =
                self.next_report_at.min(self.started_at + first_report_delay(round_trip_time));
        }
        self.last_bytes_at = now;
        self.measured_bytes = self.measured_bytes.saturating_add(len);
        self.unapplied_bytes = self.unapplied_bytes.saturating_add(len);
        self.total_bytes = self.total_bytes.saturating_add(len);
    }

    pub(super) fn poll_report(&mut self, now: Moment) -> Option<Action> {
        (now >= self.next_report_at).then(|| {
            self.next_report_at = now + REPORT_INTERVAL;
            self.report(false)
        })
    }

    /// Returns the report that frees this fetch's place at its source, unless it was too small to need one.
    pub(super) fn final_report(&self) -> Option<Action> {
        (self.total_bytes > MAX_SMALL_UPLOAD_BYTES).then(|| self.report(true))
    }

    fn report(&self, is_complete: bool) -> Action {
        let progress = Progress { fetch: self.fetch.id, bytes: self.total_bytes, is_complete };
        Action::Report(self.fetch.route.address, progress)
    }

    pub(super) fn on_applied(&mut self, has_updates: bool, now: Moment) {
        self.unapplied_bytes = 0;
        if has_updates {
            self.useful_at = Some(now);
        }
    }

    /// Returns when to close this fetch if its subjects have arrived. The delay lets a fetch end by itself,
    /// or go on with newer updates.
    ///
    /// A large value that keeps being overwritten is unneeded for a moment whenever a datagram skips it. A silent
    /// stream has to outlast such moments, or it would never time out.
    pub(super) fn close_at(&mut self, is_needed: bool, now: Moment) -> Option<Moment> {
        self.unneeded_since = (!is_needed).then(|| self.unneeded_since.unwrap_or(now));
        let unneeded_since = self.unneeded_since?;
        let idle_since =
            if self.is_silent() { unneeded_since } else { self.useful_at.unwrap_or(self.started_at) };
        Some(idle_since + FIRST_WAIT)
    }

    pub(super) fn is_cheap_to_close(&self) -> bool {
        self.unapplied_bytes <= MAX_FRAME_BYTES
    }

    pub(super) fn is_fruitless(&self) -> bool {
        self.useful_at.is_none() && self.is_silent()
    }

    fn is_silent(&self) -> bool {
        self.measured_bytes <= MAX_SILENT_BYTES
    }
}

pub(super) enum Verdict {
    Undecided,
    LeaderWins,
    ChallengerWins,
}

/// The competition between the fetches for one transfer.
#[derive(Debug, Clone)]
pub(super) struct Race {
    pub leader: Contender,
    pub challenger: Option<Contender>,
    pub started_at: Moment,
    /// When the race started or the last trial ended.
    pub measured_since: Moment,
    pub trial_ends_at: Moment,
    pub next_search_at: Moment,
    /// The time that a new stream needs before it delivers.
    startup_time: Duration,
    challenge_count: u32,
    search_count: u32,
    /// Whether the last trial took nothing from the leader, so that the next can follow at once.
    was_last_trial_free: bool,
}

impl Race {
    pub(super) fn new(leader: Contender, round_trip_time: Duration, now: Moment) -> Self {
        let startup_time = STARTUP_ROUND_TRIPS * round_trip_time;
        Self {
            leader,
            challenger: None,
            started_at: now,
            measured_since: now,
            trial_ends_at: now,
            next_search_at: now + FIRST_WAIT + startup_time,
            startup_time,
            challenge_count: 0,
            search_count: 0,
            was_last_trial_free: false,
        }
    }

    pub(super) fn fetches(&self) -> impl Iterator<Item = &PlannedFetch> {
        [&self.leader].into_iter().chain(&self.challenger).map(|contender| &contender.fetch)
    }

    /// Follows the estimate of the round-trip time. A rise counts only until the leader delivers, because the
    /// transfer itself fills queues and so inflates later round trips.
    pub(super) fn update_startup_time(&mut self, round_trip_time: Duration) {
        let startup_time = STARTUP_ROUND_TRIPS * round_trip_time;
        if startup_time < self.startup_time || self.leader.total_bytes <= MAX_SILENT_BYTES {
            self.next_search_at = self.next_search_at + startup_time - self.startup_time;
            self.startup_time = startup_time;
        }
    }

    pub(super) fn is_leader_silent(&self) -> bool {
        self.leader.is_silent()
    }

    /// Returns when the next challenge is due. A source that `is_untried` in this race gets its turn sooner.
    pub(super) fn next_challenge_at(&self, is_untried: bool) -> Moment {
        if is_untried && self.was_last_trial_free && self.challenge_count <= QUICK_CHALLENGES {
            return self.measured_since;
        }
        let doublings = self.challenge_count.saturating_sub(if is_untried { QUICK_CHALLENGES } else { 0 });
        // A stream can keep its low speed after its link has recovered, which only a challenge reveals.
        let max_doublings = MAX_DOUBLINGS - u32::from(self.leader.measured_bytes >= BYTES_PER_CHALLENGE);
        let mut due_at = self.measured_since + doubled_wait(doublings.min(max_doublings));
        // TCP backs off for many seconds after losses behind a long queue, even if the link is fast again.
        if self.leader.last_bytes_at > self.measured_since {
            due_at = due_at.min(self.leader.last_bytes_at + STALL_TIME);
        }
        due_at + self.startup_time
    }

    pub(super) fn on_search(&mut self, now: Moment) {
        self.next_search_at = now + doubled_wait(self.search_count) + self.startup_time;
        self.search_count = self.search_count.saturating_add(1);
    }

    pub(super) fn start_trial(&mut self, challenger: Contender, now: Moment) {
        let wait = now.since(self.measured_since).min(doubled_wait(MAX_DOUBLINGS));
        self.trial_ends_at = now + (wait / TRIAL_DIVISOR).max(MIN_TRIAL) + self.startup_time;
        self.challenger = Some(challenger);
        self.challenge_count = self.challenge_count.saturating_add(1);
    }

    /// Compares the two fetches if a trial is over. The trial of a faster challenger is extended until it
    /// has made up for the part of a frame that the leader has received.
    pub(super) fn judge(&mut self, now: Moment) -> Verdict {
        let Some(challenger) = self.challenger.as_mut().filter(|_| now >= self.trial_ends_at) else {
            return Verdict::Undecided;
        };
        let was_sizing_pieces = challenger.is_sizing_pieces;
        challenger.is_sizing_pieces = challenger.is_silent()
            && challenger.fetch.route.transport == Transport::Pieces
            && self.challenge_count > CHALLENGES_BEFORE_PIECE_SIZING
            && now.since(challenger.started_at) < PIECE_SIZING_TIME;
        if challenger.is_sizing_pieces {
            self.trial_ends_at = now + MIN_TRIAL;
            return Verdict::Undecided;
        }
        if was_sizing_pieces && !challenger.is_silent() {
            // The search for a size says nothing about the peer's speed, so the trial begins only now.
            challenger.started_at = now;
            self.trial_ends_at = now + MIN_TRIAL + self.startup_time;
            return Verdict::Undecided;
        }
        let leader_time = now.since(self.measured_since).as_micros();
        let challenger_time = now.since(challenger.started_at + self.startup_time / 2).as_micros();
        let is_faster = challenger.measured_bytes as u128 * leader_time
            > WINNING_SPEEDUP * self.leader.measured_bytes as u128 * challenger_time;
        if challenger.is_silent() || !is_faster {
            Verdict::LeaderWins
        } else if self.has_challenger_caught_up() {
            Verdict::ChallengerWins
        } else {
            self.trial_ends_at = now + MIN_TRIAL;
            Verdict::Undecided
        }
    }

    /// Returns whether the challenger has received as much as closing the leader would lose.
    pub(super) fn has_challenger_caught_up(&self) -> bool {
        self.challenger.as_ref().is_some_and(|challenger| {
            !challenger.is_silent() && challenger.measured_bytes >= self.leader.unapplied_bytes
        })
    }

    /// Makes the challenger the leader, and returns the fetch of the former leader.
    pub(super) fn promote_challenger(&mut self, now: Moment) -> Option<PlannedFetch> {
        let loser = std::mem::replace(&mut self.leader, self.challenger.take()?);
        self.end_trial(now, false);
        Some(loser.fetch)
    }

    /// Removes the challenger, and returns its fetch. `has_ended` says whether that fetch ended by itself.
    pub(super) fn dismiss_challenger(&mut self, now: Moment, has_ended: bool) -> Option<PlannedFetch> {
        let loser = self.challenger.take()?;
        self.end_trial(now, loser.is_silent() && (has_ended || self.leader.is_silent()));
        Some(loser.fetch)
    }

    fn end_trial(&mut self, now: Moment, was_free: bool) {
        self.leader.measured_bytes = 0;
        self.measured_since = now;
        self.was_last_trial_free = was_free;
    }
}

fn doubled_wait(doublings: u32) -> Duration {
    FIRST_WAIT * (1 << doublings.min(MAX_DOUBLINGS))
}
