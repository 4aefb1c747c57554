//! The status warning about peers whose release is too old to run beside this one.

use tidings_core::{Gossiper, MemberState, Moment};
use tidings_services::NodeDescription;

use crate::error::format_node_names;

pub(super) fn unsupported_peers_warning(core: &Gossiper, now: Moment) -> Option<String> {
    let mut names = Vec::new();
    for member in core.members(now) {
        if member.standing != MemberState::Departed
            && let Some(description) = core.description_of(&member.name)
            && NodeDescription::from_value(&description).release.starts_with("0.1.")
        {
            names.push(member.name);
        }
    }
    (!names.is_empty()).then(|| {
        format!(
            "Tidings 0.1.5 or earlier runs on {}, and cannot keep the shared keys together with this release: upgrade \
             those nodes to 0.2.0 first, or remove each with `tidings remove` if it is gone for good",
            format_node_names(&names)
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::driver::own_description::publish_own_description;
    use crate::testing::Network;
    use crate::{Error, Node};

    #[tokio::test(start_paused = true)]
    async fn status_names_peers_before_0_2_0_until_they_leave() -> Result<(), Error> {
        let network = Network::new();
        let node = Node::builder("new").network(&network).start().await?;
        let mut peers = Vec::new();
        for (name, release) in [("ann", "0.1.5"), ("bob", "0.1.0"), ("cid", "0.2.0"), ("dan", "0.10.0")] {
            let peer =
                Node::builder(name).network(&network).seeds([node.address().to_string()]).start().await?;
            peer.run_in_driver(move |driver, now| {
                release.clone_into(&mut driver.own_description.release);
                publish_own_description(&mut driver.core, now, &driver.own_description);
            })
            .await?;
            peers.push(peer);
        }
        for (peer, names) in peers.iter().zip(["on ann, bob, and", "on bob, and"]) {
            tokio::time::sleep(Duration::from_secs(10)).await;
            let warnings = node.status().await?.warnings;
            let [warning] = &warnings[..] else { panic!("{warnings:?}") };
            assert!(warning.contains(names) && warning.contains("to 0.2.0 first"), "{warning}");
            peer.leave().await?;
        }
        assert_eq!(node.status().await?.warnings, [""; 0]);
        Ok(())
    }
}
