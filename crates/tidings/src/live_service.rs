//! The live instances of one service, at hand for any thread.

use std::sync::Arc;

use tidings_services::{ClientKind, Directory, Instance, Label, LookupError};
use tokio::sync::watch;

use crate::error::Error;
use crate::node::Node;
use crate::services::Services;

/// The live instances of one service, always current. [`Node::live_service`](crate::Node::live_service) returns it.
///
/// Any thread can read it without asking the node. The first [`changed`](Self::changed) returns at once. Its clones are
/// independent readers.
///
/// If no instance is live, it has those whose nodes are unreachable or do not answer: they may run, and they are
/// [doubtful](Instance::is_doubtful).
///
/// It does not keep the node running: keep a [`Node`]. Once the node has ended, no instance is live here.
#[derive(Debug, Clone)]
pub struct LiveService(watch::Receiver<LookupResult>);

/// The instances to ask, or why there are none.
type LookupResult = Result<Arc<[Instance]>, LookupError>;

impl Node {
    /// The live instances of `service`, always current. Make one for each service, and keep it.
    ///
    /// ```
    /// use tidings::{Node, Registration};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), tidings::Error> {
    /// let node = Node::builder("api-1").listen(([127, 0, 0, 1], 0)).start().await?;
    /// node.register("web", "1", &Registration::new(8080)).await?;
    /// let web = node.live_service("web").await?;
    /// for instance in &*web.instances() {
    ///     println!("ask {}", instance.address);
    /// }
    /// # assert_eq!(web.instances().len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The name of the service is not valid ([`Error::Service`]), or the node has stopped.
    pub async fn live_service(&self, service: &str) -> Result<LiveService, Error> {
        let service = Label::new(service)?;
        let mut services = self.services().await?.detached();
        let now = lookup_without_loads(&*services.directory().await?, &service);
        let (live, mut reader) = watch::channel(now);
        tokio::spawn(forward_changes(services, service, live));
        // What there is now is news to a new reader.
        reader.mark_changed();
        Ok(LiveService(reader))
    }
}

impl LiveService {
    /// The live instances now, sorted by ID and node. They have no loads: a [`Balancer`](crate::Balancer) knows these. If
    /// there are none, [`try_instances`](Self::try_instances) says why.
    #[must_use]
    pub fn instances(&self) -> Arc<[Instance]> {
        self.try_instances().unwrap_or_default()
    }

    /// The same instances, of which there is at least one.
    ///
    /// # Errors
    /// There is none: [`LookupError`] says why.
    pub fn try_instances(&self) -> Result<Arc<[Instance]>, LookupError> {
        // Whoever only reads would use the last list of a node that has ended for ever.
        if self.0.has_changed().is_err() {
            return Err(LookupError::Unknown);
        }
        self.0.borrow().clone()
    }

    /// Returns the live instances: at once when it is called first, and then whenever one comes, goes or is registered
    /// anew. A change since the last call counts, so none is missed.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn changed(&mut self) -> Result<Arc<[Instance]>, Error> {
        self.0.changed().await.map_err(|_| Error::Stopped)?;
        Ok(self.0.borrow_and_update().clone().unwrap_or_default())
    }

    /// Waits until `holds` is true of the live instances, and returns them. If it is true now, this returns at once.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn wait_for(
        &mut self,
        mut holds: impl FnMut(&[Instance]) -> bool,
    ) -> Result<Arc<[Instance]>, Error> {
        let is_it = |named: &LookupResult| holds(named.as_deref().unwrap_or_default());
        let found = self.0.wait_for(is_it).await.map_err(|_| Error::Stopped)?;
        Ok(found.clone().unwrap_or_default())
    }
}

/// The instances of `service` to ask.
fn lookup_without_loads(known: &Directory, service: &Label) -> LookupResult {
    let named = known.lookup(ClientKind::Caller, Some(service), |_| true)?;
    let without_load = |one: &Instance| {
        let mut one = one.clone();
        one.load = None;
        one
    };
    Ok(named.into_iter().map(without_load).collect())
}

/// Keeps `told` current as long as it has readers and the node runs.
async fn forward_changes(mut services: Services, service: Label, told: watch::Sender<LookupResult>) {
    loop {
        let is_news = |known: &Directory| {
            Some(lookup_without_loads(known, &service)).filter(|now| *now != *told.borrow())
        };
        let now = tokio::select! {
            now = services.wait_for(is_news) => now,
            () = told.closed() => return,
        };
        let Ok(now) = now else { return };
        let _ = told.send_replace(now);
    }
}
