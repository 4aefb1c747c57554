//! Generates the contents of a definition file that Consul 1.7 accepts.

use std::net::SocketAddr;

use fastrand::Rng;

pub(super) enum Item {
    /// Text whose value matters, such as an ID or a duration.
    Exact(String),
    /// Any text, which the writer makes up.
    Text,
    Number(u16),
    Bool(bool),
    List(Vec<Self>),
    Object(Entries),
}

/// The keys and values of an object, in which a key may be repeated.
pub(super) type Entries = Vec<(&'static str, Item)>;

pub(super) fn generate(rng: &mut Rng, prefix: &str, closed_port: SocketAddr) -> Entries {
    let mut generator = Generator { rng, prefix, closed_port, id_count: 0 };
    let mut entries = Entries::new();
    // JSON drops all but the last `services`, so top-level checks refer only to this one.
    let first_id = generator.next_id("web");
    entries.push(("service", generator.service(first_id.clone())));
    generator.repeat(&mut entries, "services", 2, |this| {
        this.list(|this| {
            let id = this.next_id("db");
            this.service(id)
        })
    });
    generator.repeat(&mut entries, "check", 1, |this| this.check(Some(&first_id)));
    generator.repeat(&mut entries, "checks", 2, |this| this.list(|this| this.check(Some(&first_id))));
    generator.repeat(&mut entries, "log_level", 2, |_| exact("info"));
    generator.repeat(&mut entries, "dns_config", 1, |_| {
        Item::Object(vec![("service_ttl", Item::Object(vec![("*", exact("5s"))]))])
    });
    rng.shuffle(&mut entries);
    entries
}

fn exact(text: impl Into<String>) -> Item {
    Item::Exact(text.into())
}

struct Generator<'a> {
    rng: &'a mut Rng,
    prefix: &'a str,
    closed_port: SocketAddr,
    id_count: usize,
}

impl Generator<'_> {
    fn next_id(&mut self, kind: &str) -> String {
        self.id_count += 1;
        format!("{}-{kind}-{}", self.prefix, self.id_count)
    }

    /// Adds `key` up to `max` times.
    fn repeat(
        &mut self,
        entries: &mut Entries,
        key: &'static str,
        max: u8,
        item: impl Fn(&mut Self) -> Item,
    ) {
        entries.extend((0..self.rng.u8(..=max)).map(|_| (key, item(self))));
    }

    fn list(&mut self, item: impl Fn(&mut Self) -> Item) -> Item {
        Item::List((0..self.rng.u8(..3)).map(|_| item(self)).collect())
    }

    fn number(&mut self) -> Item {
        Item::Number(self.rng.u16(1..))
    }

    fn map(&mut self, keys: &[&'static str], item: impl Fn(&mut Self) -> Item + Copy) -> Item {
        let mut entries = Entries::new();
        for key in keys {
            self.repeat(&mut entries, key, 2, item);
        }
        match self.rng.u8(..6) {
            0 => Item::List(Vec::new()),
            1 => Item::List(vec![Item::Object(entries)]),
            _ => Item::Object(entries),
        }
    }

    fn service(&mut self, id: String) -> Item {
        let mut entries = if self.rng.bool() {
            vec![("Name", exact(id))]
        } else {
            vec![("name", exact("web")), ("id", exact(id))]
        };
        self.repeat(&mut entries, "port", 2, Self::number);
        self.repeat(&mut entries, "address", 2, |this| exact(format!("127.0.0.{}", this.rng.u8(1..))));
        self.repeat(&mut entries, "tags", 2, |this| this.list(|_| Item::Text));
        self.repeat(&mut entries, "meta", 1, |this| this.map(&["managed-by", "Port"], |_| Item::Text));
        self.repeat(&mut entries, "weights", 1, |this| this.map(&["passing", "warning"], Self::number));
        self.repeat(&mut entries, "enable_tag_override", 2, |this| Item::Bool(this.rng.bool()));
        self.repeat(&mut entries, "tagged_addresses", 1, |this| {
            let address = Item::Object(vec![("address", exact("127.0.0.2")), ("port", this.number())]);
            Item::Object(vec![("other", address)])
        });
        self.repeat(&mut entries, "check", 1, |this| this.check(None));
        self.repeat(&mut entries, "checks", 2, |this| this.list(|this| this.check(None)));
        self.rng.shuffle(&mut entries);
        Item::Object(entries)
    }

    fn check(&mut self, service_id: Option<&str>) -> Item {
        let mut entries = match self.rng.u8(..6) {
            0 => vec![("tcp", exact(self.closed_port.to_string())), ("interval", exact("9h"))],
            1 => vec![
                ("http", exact(format!("http://{}/", self.closed_port))),
                ("interval", exact("9h30m")),
                ("header", self.map(&["X-Probe"], |_| Item::List(vec![exact("a")]))),
            ],
            _ => vec![
                ("ttl", exact("9h")),
                ("status", exact(self.rng.choice(["passing", "warning"]).unwrap())),
            ],
        };
        if let Some(service_id) = service_id {
            entries.push((self.rng.choice(["service_id", "Service_ID"]).unwrap(), exact(service_id)));
            entries.push(("name", exact(self.next_id("top"))));
        } else {
            self.repeat(&mut entries, "name", 2, |_| Item::Text);
        }
        self.repeat(&mut entries, "id", 1, |this| exact(this.next_id(service_id.map_or("check", |_| "top"))));
        self.repeat(&mut entries, "notes", 2, |_| Item::Text);
        self.rng.shuffle(&mut entries);
        Item::Object(entries)
    }
}
