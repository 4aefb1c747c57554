//! Takes instances out of service, and waits until all nodes know that.

use std::time::Duration;

use tidings_core::{Key, Lifetime, NodeName, Topic, Value, WriteError};
use tidings_services::{Health, Label, Registration, mark_drained};

use crate::driver::Command;
use crate::error::Error;
use crate::node::{Node, WRITE_RETRY_TIMEOUT};
use crate::queries;

/// Which nodes know that an instance is out of service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[cfg_attr(feature = "serde", serde(rename = "Drained"))]
#[non_exhaustive]
pub struct DrainReport {
    /// The other nodes that know it.
    pub known_by: Vec<NodeName>,
    /// The live nodes that did not answer in time. They may know it or not.
    pub silent: Vec<NodeName>,
    /// The live nodes whose release can't be asked.
    pub older: Vec<NodeName>,
}

/// The topic of the question whether a node has all that this one wrote before. It has no subscribers: that a node has
/// the question is the answer, since it then has each earlier write of the same node.
const BARRIER_TOPIC: &str = "tidings/known";
/// How long a node that leaves waits until all others know that its instances are out of service.
const LEAVE_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Node {
    /// Takes an instance of this node out of service, and returns once all live nodes know it, or after `wait`. From then
    /// on, whoever asks one of [`known_by`](DrainReport::known_by) gets another instance, and this one can end without a
    /// failed request.
    ///
    /// It is back in service once it is [registered](Self::register) again, and with a data directory also after a
    /// restart of this node.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tidings::{Node, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let drained = node.drain("web", "1", Duration::from_secs(10)).await?;
    /// if !drained.silent.is_empty() {
    ///     println!("these may still name it: {:?}", drained.silent);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// There is no such instance ([`Error::Write`]). Otherwise as for [`register`](Self::register) and
    /// [`query`](Self::query).
    pub async fn drain(&self, service: &str, id: &str, wait: Duration) -> Result<DrainReport, Error> {
        let key = Registration::key(&Label::new(service)?, &Label::new(id)?);
        let found = self.get(self.name().as_str(), key.as_str()).await?;
        let instance = found.and_then(|found| {
            Some((Registration::from_value(&found.value)?, mark_drained(&found.value)?, found.lifetime))
        });
        let (registration, out, lifetime) =
            instance.ok_or_else(|| WriteError::Absent { key: key.clone() })?;
        if !registration.is_drained() {
            self.write_drained_registrations(vec![(key, out, lifetime)]).await?;
        }
        let drained = self.wait_for_propagation(wait).await?;
        // This comes last, so that no disk delays what others learn.
        self.call_driver(Command::WaitUntilSaved).await?;
        Ok(drained)
    }

    /// Takes all live instances of this node out of service, since it leaves. Returns once all live nodes know it, or
    /// after a second.
    pub(crate) async fn drain_all(&self) -> Result<(), Error> {
        let name = self.name().clone();
        let own = self.inspect(move |view| view.core.state(&name, view.now.moment)).await?;
        let mut live = Vec::new();
        let mut has_drained = false;
        for (key, shown) in own.into_iter().flat_map(|own| own.entries) {
            let registration =
                Registration::parse_key(key.as_str()).and_then(|_| Registration::from_value(&shown.value));
            let Some(registration) = registration else { continue };
            has_drained |= registration.is_drained();
            let out = mark_drained(&shown.value).filter(|_| registration.health == Health::Passing);
            live.extend(out.map(|out| (key, out, shown.lifetime)));
        }
        if live.is_empty() && !has_drained {
            return Ok(());
        }
        self.write_drained_registrations(live).await?;
        self.wait_for_propagation(LEAVE_DRAIN_TIMEOUT).await.map(drop)
    }

    /// Writes the registrations of instances that are out of service. They stay for as long as the former ones.
    async fn write_drained_registrations(&self, instances: Vec<(Key, Value, Lifetime)>) -> Result<(), Error> {
        let (lasting, ending): (Vec<_>, Vec<_>) =
            instances.into_iter().partition(|(.., lifetime)| *lifetime == Lifetime::default());
        for (key, out, lifetime) in ending {
            // The last millisecond may have begun.
            let ttl = lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL));
            self.set_with_lifetime([(key.as_str(), out)], Lifetime { ttl, ..lifetime }).await?;
        }
        if lasting.is_empty() {
            return Ok(());
        }
        let pairs: Vec<_> = lasting.into_iter().map(|(key, out, _)| (key, Some(out))).collect();
        self.retry_while_busy(WRITE_RETRY_TIMEOUT, |reply| Command::Announce(pairs.clone(), reply))
            .await
            .map(drop)
    }

    /// Waits until all live nodes have all that this one wrote before, for as long as `wait`.
    async fn wait_for_propagation(&self, wait: Duration) -> Result<DrainReport, Error> {
        let topic = Topic::new(BARRIER_TOPIC)?;
        let command = |reply| Command::Query(topic.clone(), Value::from(b""), wait, reply);
        let (_, heard) = self.retry_while_busy(WRITE_RETRY_TIMEOUT, command).await?.collect_answers().await;
        let known_by = heard.iter().filter(|name| *name != self.name()).cloned().collect();
        let (silent, older) =
            self.inspect(move |view| queries::classify_non_responders(view.core, view.now, &heard)).await?;
        Ok(DrainReport { known_by, silent, older })
    }
}
