//! Shared settings with foca: prints each setting of any node, whenever it changes. The arguments are an address, the value of a
//! setting of this node, and seeds.

mod foca_node;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use foca::{BroadcastHandler, Invalidates};
use foca_node::Id;
use serde::{Deserialize, Serialize};

/// The setting of a node. Of two, that with the higher version counts.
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

/// All settings that this node knows.
#[derive(Clone, Default)]
struct Settings(Rc<RefCell<BTreeMap<(SocketAddr, String), Setting>>>);

impl BroadcastHandler<Id> for Settings {
    type Key = Setting;
    type Error = serde_json::Error;

    fn receive_item(&mut self, data: &[u8], from: Option<&Id>) -> serde_json::Result<Option<Setting>> {
        let setting: Setting = serde_json::from_slice(data)?;
        let place = (setting.node, setting.key.clone());
        let mut known = self.0.borrow_mut();
        if known.get(&place).is_some_and(|known| known.version >= setting.version) {
            // What this node sends again for newcomers is not new here.
            return Ok(from.is_none().then_some(setting));
        }
        println!("{} {} {}", setting.node, setting.key, setting.value);
        known.insert(place, setting.clone());
        Ok(Some(setting))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let id = Id::new(args.next().unwrap_or_default().parse()?, None)?;
    let key = "color".to_owned();
    let value = args.next().unwrap_or_default();
    let own = Setting { node: id.address, key, version: id.life, value };
    let settings = Settings::default();
    let known = settings.clone();
    foca_node::run(id, args, settings, |foca| {
        // A broadcast is sent a few times. Nodes that come later need all of them again.
        let all: Vec<_> = known.0.borrow().values().chain([&own]).cloned().collect();
        for setting in all {
            let sent = serde_json::to_vec(&setting).map(|text| foca.add_broadcast(&text));
            if !matches!(sent, Ok(Ok(_))) {
                eprintln!("{setting:?} is not sent: {sent:?}");
            }
        }
    })
    .await
}
