//! What is not there: problems that name the nearest that is, and the command that lists all.

use std::collections::BTreeSet;

use tidings::{Directory, Label, Within};
use tidings_api::text::{nearest, some};

use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::services::Choice;

/// How many zones a problem names.
const NAMED: usize = 5;

impl Desk {
    /// No node of this name is known.
    pub(super) async fn no_such_node(&self, name: &str) -> Problem {
        // This is a hint, and no answer.
        let members = self.node.members().await.unwrap_or_default();
        let fix = fix(nearest(name, members.iter().map(|member| member.name.as_str())), "tidings members");
        Problem::new(Kind::NoSuchNode, format!("no node {name:?} is known"), fix)
    }

    /// A known node has no such key.
    pub(super) async fn no_such_key(&self, owner: &str, key: &str) -> Problem {
        let entries =
            self.node.state(owner).await.ok().flatten().map(|state| state.entries).unwrap_or_default();
        let me = self.node.name().as_str();
        let knows = if owner == me { String::new() } else { format!(", as far as {me} knows") };
        let meant = nearest(key, entries.keys().map(|key| key.as_str()));
        let fix = fix(meant, &format!("tidings state {owner}"));
        Problem::new(Kind::NoSuchKey, format!("{owner} has no key {key:?}{knows}"), fix)
    }

    /// No node has registered this service.
    pub(super) async fn no_such_service(&self, name: &Label) -> Problem {
        let all = self.catalog.heard_of().await.unwrap_or_default();
        let fix = fix(nearest(name.as_str(), all.iter().map(|one| one.service.as_str())), "tidings services");
        Problem::new(Kind::NoSuchService, format!("no service {name} is registered"), fix)
    }
}

/// No instance of a known service can be asked, of those to choose from.
pub(super) fn none_live(service: &Label, choice: &Choice, known: &Directory) -> Problem {
    let mut fix = format!("see why with `tidings services {service}`");
    let which = if let Within::Zone(asked) = &choice.within {
        let all = known.instances().iter().filter(|one| one.service == *service);
        let zones: BTreeSet<_> = all.filter_map(|one| known.zone_of(one)).collect();
        if zones.is_empty() {
            "leave the zone out: its instances have none".clone_into(&mut fix);
        } else if !zones.contains(asked.as_str()) {
            fix = format!("its instances are in {}", some(&Vec::from_iter(zones), NAMED));
        }
        format!(" in the zone {asked:?}")
    } else if *choice == Choice::default() {
        String::new()
    } else {
        " that was asked for".to_owned()
    };
    Problem::new(Kind::NoneLive, format!("no instance of {service}{which} is live"), fix)
}

/// Names what was probably meant, and says which `command` lists all.
fn fix(meant: Option<&str>, command: &str) -> String {
    match meant {
        Some(meant) => format!("did you mean {meant}? `{command}` lists all"),
        None => format!("see what there is with `{command}`"),
    }
}
