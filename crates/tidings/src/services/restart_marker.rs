//! Records that a program has stopped for a restart, so that its next run keeps its instances in service.
//!
//! The marker is one of the node's keys, and is therefore saved together with the instances.

use tidings_core::{Gossiper, Key, Time, Value};
use tidings_services::Registration;

const MARKER_KEY: &str = "service/_restarting";

fn marker_key() -> Key {
    Key::new(MARKER_KEY).expect("it is a key")
}

/// Writes the marker, if the node has a disk and any instances.
pub(crate) fn write(core: &mut Gossiper, now: Time) {
    let state = core.state_with_prefix(core.name(), Registration::PREFIX, now.moment);
    let has_instances =
        state.is_some_and(|state| state.entries.keys().any(|key| Registration::parse_key(key).is_some()));
    if has_instances && core.config().durable {
        // Without the marker, the next run merely has to register its instances again.
        let _ = core.announce(now, [(marker_key(), Some(Value::from(b"")))]);
    }
}

/// Deletes the marker, and returns whether the previous run had written it.
pub(crate) fn take(core: &mut Gossiper, now: Time) -> bool {
    core.value(core.name(), MARKER_KEY).is_some() && core.announce(now, [(marker_key(), None)]).is_ok()
}
