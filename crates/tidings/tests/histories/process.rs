//! One run of a node, with an application that uses all features.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tidings::internal::shared::{PackedKeys, import_packed, peek};
use tidings::rate_limit::ExpiringCounters;
use tidings::services::{Label, LookupState};
use tidings::topics::Delivery;
use tidings::{Error, Node};
use tokio::time::Instant;

pub(crate) const SERVICE: &str = "web";
pub(crate) const TOPIC: &str = "news";
/// What a subscriber records for a gap.
pub(crate) const GAP: &str = "gap";

pub(crate) type Names = BTreeSet<String>;

pub(crate) struct Process {
    pub node: Node,
    pub started_at: Instant,
    /// Empty until the node has the counts.
    counters: Arc<OnceLock<ExpiringCounters>>,
    messages: Arc<Mutex<Names>>,
    confirmed_keys: Arc<Mutex<Names>>,
}

/// What a node says at one moment. `None` stands for an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Answers {
    pub state: LookupState,
    /// The other nodes that have not left.
    pub members: Names,
    pub misses_members: bool,
    /// The nodes to which the service's keys are routed.
    pub instances: Option<Names>,
    pub keys: Option<Names>,
    pub counts: Option<Names>,
    pub messages: Names,
    /// The node's own writes that are confirmed.
    pub confirmed_keys: Names,
    /// The keys that the node has, whether or not it serves them.
    pub stored_keys: Names,
}

impl Answers {
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(self.state, LookupState::CutOff | LookupState::LastPeerLost)
    }

    /// Returns whether the agent would add a warning to these answers.
    pub(crate) fn is_flagged(&self) -> bool {
        self.is_cut_off() || self.misses_members
    }
}

impl Process {
    pub(crate) async fn new(node: Node, started_at: Instant) -> Self {
        let counters = Arc::new(OnceLock::new());
        let (handle, slot) = (node.clone(), Arc::clone(&counters));
        tokio::spawn(async move { handle.expiring_counters().await.map(|counters| slot.set(counters)) });

        let messages = Arc::new(Mutex::new(Names::new()));
        let (mut subscription, inbox) = (node.subscribe(TOPIC).await.unwrap(), Arc::clone(&messages));
        tokio::spawn(async move {
            while let Some(delivery) = subscription.next().await {
                inbox.lock().unwrap().insert(match delivery {
                    Delivery::Message(message) => String::from_utf8(message.value.to_vec()).unwrap(),
                    _ => GAP.to_owned(),
                });
            }
        });
        Self { node, started_at, counters, messages, confirmed_keys: Arc::default() }
    }

    /// Asks the node about everything, including the counters in `counter_names`.
    pub(crate) async fn answers(&self, counter_names: &Names) -> Answers {
        let membership = self.node.membership().await.unwrap();
        let peers =
            membership.nodes().iter().filter(|(name, peer)| *name != self.node.name() && !peer.has_left);
        let directory = self.node.services().await.unwrap().directory().await.unwrap();
        let ring =
            directory.ring(&Label::new(SERVICE).unwrap(), |_| true).ok().filter(|_| directory.has_joined());
        let misses_members = !self.node.missing_members().await.unwrap().is_empty();
        let shared = self.node.shared().unwrap();
        let keys = shared.reader().unwrap().list("").ok();
        let counts = self.counters.get().map(|counters| {
            let values = counter_names.iter().map(|name| (name, counters.get(name).unwrap().value));
            let values = values.inspect(|(name, value)| assert!(*value <= 1, "{name} is counted twice"));
            values.filter(|(_, value)| *value == 1).map(|(name, _)| name.clone()).collect()
        });
        Answers {
            state: membership.state(),
            members: peers.map(|(name, _)| name.to_string()).collect(),
            misses_members,
            instances: ring
                .map(|ring| ring.members().iter().map(|instance| instance.node.to_string()).collect()),
            keys: keys.map(|records| records.iter().map(|record| record.name().to_owned()).collect()),
            counts,
            messages: self.messages.lock().unwrap().clone(),
            confirmed_keys: self.confirmed_keys.lock().unwrap().clone(),
            stored_keys: peek(&shared).unwrap().records("").map(|record| record.name().to_owned()).collect(),
        }
    }

    /// Sets a shared key, and follows its confirmation in the background.
    pub(crate) async fn write(&self, key: &str) -> Result<(), Error> {
        let write = self.node.shared()?.set(key, "1").await?;
        let (key, confirmed_keys) = (key.to_owned(), Arc::clone(&self.confirmed_keys));
        tokio::spawn(
            async move { write.confirmed().await.map(|()| confirmed_keys.lock().unwrap().insert(key)) },
        );
        Ok(())
    }

    pub(crate) async fn push(&self, key: &str) -> Result<(), Error> {
        let mut keys = PackedKeys::default();
        keys.push(key, b"1", 0);
        import_packed(&self.node.shared()?, keys, None, false).await.map(drop)
    }

    /// Increments each of the counters once, and returns whether the node was ready for that.
    pub(crate) fn count(&self, names: &[String]) -> bool {
        let Some(counters) = self.counters.get() else { return false };
        for name in names {
            // A hit is deferred under the high limit, and sent at once under the low one.
            let limit = if name.bytes().fold(0, |parity, byte| parity ^ byte) % 2 == 0 { 1 } else { 100 };
            counters.increment_with_limit(name, 1, Duration::from_secs(86_400), limit).unwrap();
        }
        true
    }
}
