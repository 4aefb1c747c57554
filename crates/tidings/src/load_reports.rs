//! Tells other nodes the loads of this node's instances: when a load changes much, and not too often. A load that is no
//! longer reported is deleted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings_core::{Key, Lifetime, WriteError};
use tidings_services::{Label, load_key};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::Error;
use crate::node::{Node, WeakNode};

/// The loads that were reported, by the keys under which they are told.
#[derive(Debug, Clone, Default)]
pub(crate) struct LoadReports(Arc<Mutex<BTreeMap<Key, LoadReport>>>);

#[derive(Debug)]
struct LoadReport {
    latest_load: f64,
    reported_at: Instant,
    /// The time between two reports, rounded up so that it changes rarely.
    report_interval: Option<Duration>,
    /// The value that was last told, the load in it, and when that was.
    last_published: Option<(String, f64, Instant)>,
    changed: Arc<Notify>,
}

/// A load is told once in this time at most.
const MIN_PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How long after its last report a load is deleted.
const LOAD_TTL: Duration = Duration::from_secs(60);

impl LoadReport {
    /// The value to tell at `now`. `None` if the last one was told just before, or still says enough. It does if the
    /// load has changed by less than a quarter or less than one request, and reports come as often as before.
    fn value_to_publish(&self, now: Instant) -> Option<String> {
        let holds = self.report_interval.map_or_else(String::new, |apart| format!(" {}", apart.as_millis()));
        let value = format!("{}{holds}", self.latest_load);
        let Some((told, load, at)) = &self.last_published else { return Some(value) };
        let differs = (self.latest_load - load).abs() >= (load / 4.0).max(1.0);
        let is_retimed =
            told.split_once(' ').map(|(_, holds)| holds) != value.split_once(' ').map(|(_, holds)| holds);
        ((differs || is_retimed) && *at + MIN_PUBLISH_INTERVAL <= now).then_some(value)
    }

    /// When `keep` has something to do, if no report comes until then.
    fn next_deadline(&self) -> Instant {
        let free_at = self.last_published.as_ref().map(|(_, _, at)| *at + MIN_PUBLISH_INTERVAL);
        let is_news = free_at.filter(|free_at| self.value_to_publish(*free_at).is_some());
        is_news.unwrap_or(self.reported_at + LOAD_TTL).min(self.reported_at + LOAD_TTL)
    }
}

impl Node {
    /// Reports how many requests an instance of this node has under way, for the [balancers](crate::Balancer) of all
    /// nodes. Report it as often as you like, and at least once a minute, since a load without a report for a minute is
    /// deleted. The other nodes get it once a second at most, when the load has changed by a quarter and by one
    /// request.
    ///
    /// # Errors
    /// The name or the ID is not valid ([`Error::Service`]). Otherwise as for [`set`](Self::set).
    pub async fn report_load(&self, service: &str, id: &str, requests: u32) -> Result<(), Error> {
        let key = load_key(&Label::new(service)?, &Label::new(id)?);
        let now = Instant::now();
        let (news, is_first) = {
            let mut all = self.load_reports().lock();
            let is_first = !all.contains_key(&key);
            let changed = || Arc::new(Notify::new());
            let new = || LoadReport {
                latest_load: 0.0,
                reported_at: now,
                report_interval: None,
                last_published: None,
                changed: changed(),
            };
            let reported = all.entry(key.clone()).or_insert_with(new);
            if !is_first {
                // One early report halves this time at most. So a single one says little.
                let apart = round_up_interval(now - reported.reported_at)
                    .max(reported.report_interval.map_or(MIN_PUBLISH_INTERVAL, |apart| apart / 2));
                reported.report_interval = Some(apart);
            }
            reported.latest_load = f64::from(requests);
            reported.reported_at = now;
            let news = reported.value_to_publish(now);
            if let Some(value) = &news {
                reported.last_published = Some((value.clone(), reported.latest_load, now));
            }
            reported.changed.notify_one();
            (news, is_first)
        };
        if is_first {
            tokio::spawn(run_load_publisher(self.downgrade(), key.clone()));
        }
        let Some(value) = news else { return Ok(()) };
        let told = self.set_with_lifetime([(key.as_str(), value)], Lifetime::ephemeral()).await;
        if told.is_err() {
            self.load_reports().remove(&key);
        }
        told.map(drop)
    }
}

/// Tells what was reported too soon after the last time, and deletes a load that is no longer reported.
async fn run_load_publisher(node: WeakNode, key: Key) {
    loop {
        let Some((due, changed)) =
            node.load_reports().lock().get(&key).map(|one| (one.next_deadline(), Arc::clone(&one.changed)))
        else {
            return;
        };
        if timeout_at(due, changed.notified()).await.is_ok() {
            continue;
        }
        let Some(node) = node.upgrade() else { return };
        let now = Instant::now();
        let news = {
            let mut all = node.load_reports().lock();
            let Some(reported) = all.get_mut(&key) else { return };
            if reported.reported_at + LOAD_TTL <= now {
                all.remove(&key);
                None
            } else {
                let news = reported.value_to_publish(now);
                reported.last_published = news
                    .clone()
                    .map(|value| (value, reported.latest_load, now))
                    .or(reported.last_published.take());
                Some(news)
            }
        };
        let told = match news {
            None => node.delete(key.as_str()).await,
            Some(None) => continue,
            Some(Some(value)) => node.set_with_lifetime([(key.as_str(), value)], Lifetime::ephemeral()).await,
        };
        match told {
            Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {}
            Err(error) => {
                tracing::debug!(%key, %error, "a load could not be sent");
                // The next report tells the load again.
                node.load_reports().remove(&key);
                sleep_until(now + MIN_PUBLISH_INTERVAL).await;
            }
        }
    }
}

/// `span` in seconds, rounded up to a power of two, and 64 at most.
fn round_up_interval(span: Duration) -> Duration {
    let seconds = span.as_millis().div_ceil(1_000).clamp(1, 64);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(64).next_power_of_two())
}

impl LoadReports {
    /// Forgets the load under `key`, because its instance is gone, or because it could not be told.
    pub(crate) fn remove(&self, key: &Key) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, LoadReport>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_told_when_they_say_something() {
        let now = Instant::now();
        let mut reported = LoadReport {
            latest_load: 8.0,
            reported_at: now,
            report_interval: None,
            last_published: None,
            changed: Arc::new(Notify::new()),
        };
        assert_eq!(reported.value_to_publish(now).as_deref(), Some("8"));
        reported.last_published = Some(("8".to_owned(), 8.0, now));
        let mut after = |load: f64, seconds: u64| {
            reported.latest_load = load;
            reported.value_to_publish(now + Duration::from_secs(seconds)).is_some()
        };
        assert!(!after(9.0, 5) && !after(10.0, 0) && after(10.0, 1) && after(0.0, 1));
        assert_eq!(
            reported.next_deadline(),
            now + MIN_PUBLISH_INTERVAL,
            "what differs is told as soon as it may be"
        );
        assert_eq!(
            [1, 1_500, 5_000, 900_000].map(|ms| round_up_interval(Duration::from_millis(ms)).as_secs()),
            [1, 2, 8, 64]
        );
    }
}
