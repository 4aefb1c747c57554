//! Shared settings with foca: prints each node's settings whenever they change. The arguments are the node's
//! address, the value of its own setting, and its seeds.

mod foca_node;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use foca::{BroadcastHandler, Invalidates};
use foca_node::NodeIdentity;
use serde::{Deserialize, Serialize};

/// One setting of one node. A higher version replaces a lower one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    node: SocketAddr,
    key: String,
    version: u64,
    value: String,
}

impl Invalidates for Setting {
    fn invalidates(&self, other: &Self) -> bool {
        (self.node, &self.key) == (other.node, &other.key) && self.version >= other.version
    }
}

/// All settings that this node knows, by owner and key.
#[derive(Clone, Default)]
struct SettingsStore(Rc<RefCell<BTreeMap<(SocketAddr, String), Setting>>>);

impl BroadcastHandler<NodeIdentity> for SettingsStore {
    type Key = Setting;
    type Error = serde_json::Error;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&NodeIdentity>,
    ) -> serde_json::Result<Option<Setting>> {
        let setting: Setting = serde_json::from_slice(data)?;
        let setting_id = (setting.node, setting.key.clone());
        let mut settings = self.0.borrow_mut();
        if settings.get(&setting_id).is_some_and(|stored| stored.version >= setting.version) {
            // A known setting is broadcast again only if this node adds it itself, for the sake of new nodes.
            return Ok(sender.is_none().then_some(setting));
        }
        println!("{} {} {}", setting.node, setting.key, setting.value);
        settings.insert(setting_id, setting.clone());
        Ok(Some(setting))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let id = NodeIdentity::new(args.next().unwrap_or_default().parse()?, None)?;
    let key = "color".to_owned();
    let value = args.next().unwrap_or_default();
    let own_setting = Setting { node: id.address, key, version: id.generation, value };
    let settings = SettingsStore::default();
    let known_settings = settings.clone();
    foca_node::run(id, args, settings, |foca| {
        // foca sends a broadcast only a few times, so nodes that join later need every setting broadcast
        // again.
        let snapshot: Vec<_> = known_settings.0.borrow().values().chain([&own_setting]).cloned().collect();
        for setting in snapshot {
            let result = serde_json::to_vec(&setting).map(|json| foca.add_broadcast(&json));
            if !matches!(result, Ok(Ok(_))) {
                eprintln!("{setting:?} is not sent: {result:?}");
            }
        }
    })
    .await
}
