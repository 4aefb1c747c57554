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
pub(crate) struct Loads(Arc<Mutex<BTreeMap<Key, Reported>>>);

#[derive(Debug)]
struct Reported {
    latest: f64,
    at: Instant,
    /// The time between two reports, rounded up so that it changes rarely.
    apart: Option<Duration>,
    /// The value that was last told, the load in it, and when that was.
    told: Option<(String, f64, Instant)>,
    changed: Arc<Notify>,
}

/// A load is told once in this time at most.
const OFTEN: Duration = Duration::from_secs(1);
/// How long after its last report a load is deleted.
const FORGOTTEN: Duration = Duration::from_secs(60);

impl Reported {
    /// The value to tell at `now`. `None` if the last one was told just before, or still says enough. It does if the
    /// load has changed by less than a quarter or less than one request, and reports come as often as before.
    fn news(&self, now: Instant) -> Option<String> {
        let holds = self.apart.map_or_else(String::new, |apart| format!(" {}", apart.as_millis()));
        let value = format!("{}{holds}", self.latest);
        let Some((told, load, at)) = &self.told else { return Some(value) };
        let differs = (self.latest - load).abs() >= (load / 4.0).max(1.0);
        let is_retimed =
            told.split_once(' ').map(|(_, holds)| holds) != value.split_once(' ').map(|(_, holds)| holds);
        ((differs || is_retimed) && *at + OFTEN <= now).then_some(value)
    }

    /// When `keep` has something to do, if no report comes until then.
    fn due(&self) -> Instant {
        let free_at = self.told.as_ref().map(|(_, _, at)| *at + OFTEN);
        let is_news = free_at.filter(|free_at| self.news(*free_at).is_some());
        is_news.unwrap_or(self.at + FORGOTTEN).min(self.at + FORGOTTEN)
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
            let mut all = self.loads().all();
            let is_first = !all.contains_key(&key);
            let changed = || Arc::new(Notify::new());
            let new = || Reported { latest: 0.0, at: now, apart: None, told: None, changed: changed() };
            let reported = all.entry(key.clone()).or_insert_with(new);
            if !is_first {
                // One early report halves this time at most. So a single one says little.
                let apart = rounded(now - reported.at).max(reported.apart.map_or(OFTEN, |apart| apart / 2));
                reported.apart = Some(apart);
            }
            reported.latest = f64::from(requests);
            reported.at = now;
            let news = reported.news(now);
            if let Some(value) = &news {
                reported.told = Some((value.clone(), reported.latest, now));
            }
            reported.changed.notify_one();
            (news, is_first)
        };
        if is_first {
            tokio::spawn(keep(self.downgrade(), key.clone()));
        }
        let Some(value) = news else { return Ok(()) };
        let told = self.set_for([(key.as_str(), value)], Lifetime::ephemeral()).await;
        if told.is_err() {
            self.loads().forget(&key);
        }
        told.map(drop)
    }
}

/// Tells what was reported too soon after the last time, and deletes a load that is no longer reported.
async fn keep(node: WeakNode, key: Key) {
    loop {
        let Some((due, changed)) =
            node.loads().all().get(&key).map(|one| (one.due(), Arc::clone(&one.changed)))
        else {
            return;
        };
        if timeout_at(due, changed.notified()).await.is_ok() {
            continue;
        }
        let Some(node) = node.upgrade() else { return };
        let now = Instant::now();
        let news = {
            let mut all = node.loads().all();
            let Some(reported) = all.get_mut(&key) else { return };
            if reported.at + FORGOTTEN <= now {
                all.remove(&key);
                None
            } else {
                let news = reported.news(now);
                reported.told =
                    news.clone().map(|value| (value, reported.latest, now)).or(reported.told.take());
                Some(news)
            }
        };
        let told = match news {
            None => node.delete(key.as_str()).await,
            Some(None) => continue,
            Some(Some(value)) => node.set_for([(key.as_str(), value)], Lifetime::ephemeral()).await,
        };
        match told {
            Ok(_) | Err(Error::Write(WriteError::Absent { .. })) => {}
            Err(error) => {
                tracing::debug!(%key, %error, "a load could not be sent");
                // The next report tells the load again.
                node.loads().forget(&key);
                sleep_until(now + OFTEN).await;
            }
        }
    }
}

/// `span` in seconds, rounded up to a power of two, and 64 at most.
fn rounded(span: Duration) -> Duration {
    let seconds = span.as_millis().div_ceil(1_000).clamp(1, 64);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(64).next_power_of_two())
}

impl Loads {
    /// Forgets the load under `key`, because its instance is gone, or because it could not be told.
    pub(crate) fn forget(&self, key: &Key) {
        self.all().remove(key);
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<Key, Reported>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_told_when_they_say_something() {
        let now = Instant::now();
        let mut reported =
            Reported { latest: 8.0, at: now, apart: None, told: None, changed: Arc::new(Notify::new()) };
        assert_eq!(reported.news(now).as_deref(), Some("8"));
        reported.told = Some(("8".to_owned(), 8.0, now));
        let mut after = |load: f64, seconds: u64| {
            reported.latest = load;
            reported.news(now + Duration::from_secs(seconds)).is_some()
        };
        assert!(!after(9.0, 5) && !after(10.0, 0) && after(10.0, 1) && after(0.0, 1));
        assert_eq!(reported.due(), now + OFTEN, "what differs is told as soon as it may be");
        assert_eq!(
            [1, 1_500, 5_000, 900_000].map(|ms| rounded(Duration::from_millis(ms)).as_secs()),
            [1, 2, 8, 64]
        );
    }
}
