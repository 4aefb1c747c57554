//! Publishes the load (the number of requests in flight) of each of this node's service instances, for the
//! balancers on all nodes. Each load is an ephemeral key.
//!
//! To limit gossip traffic, a load is published only when it changes significantly, and at most once a
//! second. A load that the application no longer reports is deleted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidings_core::{Key, Lifetime, WriteError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::error::Error;
use crate::node::{Node, WeakNode};

/// The latest load report for each of this node's instances, by the key under which the load is published.
#[derive(Debug, Clone, Default)]
pub(crate) struct LoadReports(Arc<Mutex<BTreeMap<Key, LoadReport>>>);

#[derive(Debug)]
struct LoadReport {
    latest_load: f64,
    reported_at: Instant,
    /// The time between two load reports from the application. It is published along with the load, and is
    /// rounded up to keep jitter from causing extra writes. `None` until the second report.
    report_interval: Option<Duration>,
    /// The last publication of this instance's load: the text that was written to its key, the load as a
    /// number, and the time of the write.
    last_published_text_load_and_time: Option<(String, f64, Instant)>,
    publisher_wakeup: Arc<Notify>,
}

/// The minimum interval between two publications of one instance's load.
const MIN_PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How long an instance's published load is kept after the application last reported it.
const LOAD_TTL: Duration = Duration::from_secs(60);

impl LoadReport {
    /// Returns the load value to publish at `now`, or `None` if the last publication is too recent or still
    /// accurate.
    ///
    /// A publication is still accurate if the (rounded) time between the application's load reports is
    /// unchanged, and the load has changed by less than 25 % or by less than one request.
    fn value_to_publish(&self, now: Instant) -> Option<String> {
        let interval_suffix =
            self.report_interval.map_or_else(String::new, |interval| format!(" {}", interval.as_millis()));
        let value = format!("{}{interval_suffix}", self.latest_load);
        let Some((published_value, published_load, published_at)) = &self.last_published_text_load_and_time
        else {
            return Some(value);
        };
        let has_load_changed = (self.latest_load - published_load).abs() >= (published_load / 4.0).max(1.0);
        let has_interval_changed = published_value.split_once(' ').map(|(_, interval_text)| interval_text)
            != value.split_once(' ').map(|(_, interval_text)| interval_text);
        ((has_load_changed || has_interval_changed) && *published_at + MIN_PUBLISH_INTERVAL <= now)
            .then_some(value)
    }

    /// Returns when [`run_load_publisher`] must next publish or delete this load, unless another report
    /// arrives first.
    fn publish_or_delete_deadline(&self) -> Instant {
        let expires_at = self.reported_at + LOAD_TTL;
        let Some((_, _, published_at)) = &self.last_published_text_load_and_time else { return expires_at };
        let next_publish_at = *published_at + MIN_PUBLISH_INTERVAL;
        if self.value_to_publish(next_publish_at).is_some() {
            next_publish_at.min(expires_at)
        } else {
            expires_at
        }
    }
}

impl Node {
    /// Implements [`Node::report_load`] for the load that is published under `key`.
    pub(crate) async fn record_load(&self, key: Key, requests: u32) -> Result<(), Error> {
        let now = Instant::now();
        let (value_to_publish, is_first_report) = {
            let mut reports = self.load_reports().lock();
            let is_first_report = !reports.contains_key(&key);
            let new_notify = || Arc::new(Notify::new());
            let new_report = || LoadReport {
                latest_load: 0.0,
                reported_at: now,
                report_interval: None,
                last_published_text_load_and_time: None,
                publisher_wakeup: new_notify(),
            };
            let report = reports.entry(key.clone()).or_insert_with(new_report);
            if !is_first_report {
                // The interval can at most halve per report, so that a single early report has little effect.
                let interval = round_up_to_power_of_two_seconds(now - report.reported_at)
                    .max(report.report_interval.map_or(MIN_PUBLISH_INTERVAL, |interval| interval / 2));
                report.report_interval = Some(interval);
            }
            report.latest_load = f64::from(requests);
            report.reported_at = now;
            let value_to_publish = report.value_to_publish(now);
            if let Some(value) = &value_to_publish {
                report.last_published_text_load_and_time = Some((value.clone(), report.latest_load, now));
            }
            report.publisher_wakeup.notify_one();
            (value_to_publish, is_first_report)
        };
        if is_first_report {
            self.runtime().spawn(run_load_publisher(self.downgrade(), key.clone()));
        }
        let Some(value) = value_to_publish else { return Ok(()) };
        let write_result = self.set_with_lifetime([(key.as_str(), value)], Lifetime::ephemeral()).await;
        if write_result.is_err() {
            self.load_reports().remove(&key);
        }
        write_result.map(drop)
    }
}

/// Runs the background task that publishes the load of one service instance. It publishes changes that
/// [`MIN_PUBLISH_INTERVAL`] held back, and deletes the key once the application stops reporting the load.
async fn run_load_publisher(node: WeakNode, key: Key) {
    loop {
        let Some((deadline, changed)) = node
            .load_reports()
            .lock()
            .get(&key)
            .map(|report| (report.publish_or_delete_deadline(), Arc::clone(&report.publisher_wakeup)))
        else {
            return;
        };
        if timeout_at(deadline, changed.notified()).await.is_ok() {
            continue;
        }
        let Some(node) = node.upgrade() else { return };
        let now = Instant::now();
        // `None` means that the load has expired.
        let new_value = {
            let mut reports = node.load_reports().lock();
            let Some(report) = reports.get_mut(&key) else { return };
            if report.reported_at + LOAD_TTL <= now {
                reports.remove(&key);
                None
            } else {
                let Some(value) = report.value_to_publish(now) else { continue };
                report.last_published_text_load_and_time = Some((value.clone(), report.latest_load, now));
                Some(value)
            }
        };
        let write_result = match new_value {
            None => node.delete(key.as_str()).await,
            Some(value) => node.set_with_lifetime([(key.as_str(), value)], Lifetime::ephemeral()).await,
        };
        match write_result {
            Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {}
            Err(error) => {
                tracing::debug!(%key, %error, "cannot publish the load of a service instance");
                // With the entry removed, the next report publishes the load afresh.
                node.load_reports().remove(&key);
                sleep_until(now + MIN_PUBLISH_INTERVAL).await;
            }
        }
    }
}

/// Rounds `interval` up to a power of two of seconds, between 1 and 64.
fn round_up_to_power_of_two_seconds(interval: Duration) -> Duration {
    let seconds = interval.as_millis().div_ceil(1_000).clamp(1, 64);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(64).next_power_of_two())
}

impl LoadReports {
    /// Removes the load report for `key`, because the service instance is gone or the load could not be
    /// published.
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
    fn publishes_significant_load_changes_at_most_once_per_second() {
        let now = Instant::now();
        let mut report = LoadReport {
            latest_load: 8.0,
            reported_at: now,
            report_interval: None,
            last_published_text_load_and_time: None,
            publisher_wakeup: Arc::new(Notify::new()),
        };
        assert_eq!(report.value_to_publish(now).as_deref(), Some("8"));
        report.last_published_text_load_and_time = Some(("8".to_owned(), 8.0, now));
        let mut is_published_after = |load: f64, seconds: u64| {
            report.latest_load = load;
            report.value_to_publish(now + Duration::from_secs(seconds)).is_some()
        };
        assert!(
            !is_published_after(9.0, 5)
                && !is_published_after(10.0, 0)
                && is_published_after(10.0, 1)
                && is_published_after(0.0, 1)
        );
        assert_eq!(
            report.publish_or_delete_deadline(),
            now + MIN_PUBLISH_INTERVAL,
            "a changed load is published as soon as the rate limit allows"
        );
        assert_eq!(
            [1, 1_500, 5_000, 900_000]
                .map(|millis| round_up_to_power_of_two_seconds(Duration::from_millis(millis)).as_secs()),
            [1, 2, 8, 64]
        );
    }
}
