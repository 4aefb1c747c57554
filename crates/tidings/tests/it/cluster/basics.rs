//! Tests of starting, joining and replicating, mostly with real UDP on loopback. The tests wait for events
//! rather than for fixed times.

use std::collections::HashMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tidings::config::Mode;
use tidings::testing::Network;
use tidings::{Error, Event, EventKind, Events, Node, Notice};
use tokio::net::UdpSocket;

const ANY_LOOPBACK_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

fn node_builder(name: &str, seeds: &[SocketAddr]) -> tidings::Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster(crate::cluster_of_this_test())
        .listen(ANY_LOOPBACK_PORT)
        .seeds(seeds)
        .interval(Duration::from_millis(20))
}

/// Waits for the first event that satisfies `predicate`, and returns it.
async fn wait_for_event(events: &mut Events, predicate: impl Fn(&Event) -> bool) -> Event {
    loop {
        match events.next().await {
            Some(Notice::Event(event)) if predicate(&event) => return event,
            Some(Notice::Event(_) | Notice::Gap { .. }) => {}
            None => panic!("the node stopped"),
        }
    }
}

#[tokio::test]
async fn writes_and_departures_reach_all_other_nodes() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut peers = Vec::new();
    for name in ["bob", "cyd"] {
        peers.push(node_builder(name, &[ann.address()]).start().await.unwrap());
    }
    let mut peer_events: Vec<_> = peers.iter().map(Node::events).collect();
    let version = ann.set_many([("color", "green"), ("shape", "round")]).await.unwrap();
    for (peer, events) in peers.iter().zip(&mut peer_events) {
        let is_shape_write =
            |event: &Event| matches!(&event.kind, EventKind::Set { key, .. } if key.as_str() == "shape");
        wait_for_event(events, is_shape_write).await;
        let record = peer.get("ann", "color").await.unwrap().unwrap();
        assert_eq!((record.value.as_bytes(), record.version), (b"green".as_slice(), version));
    }
    ann.leave().await.unwrap();
    assert!(matches!(ann.set("late", "1").await, Err(Error::Stopped)));
    for events in &mut peer_events {
        wait_for_event(events, |event| event.kind == EventKind::Departed && event.node.as_str() == "ann")
            .await;
    }
}

#[tokio::test]
async fn event_readers_end_when_the_node_stops() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let mut events = ann.events();
    ann.stop().await;
    while events.next().await.is_some() {}
    assert_eq!(ann.events().next().await, None);
}

#[tokio::test]
async fn a_restart_keeps_saved_keys_and_increases_the_generation() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let version = ann.set("color", "green").await.unwrap();
    let previous_generation = ann.status().await.unwrap().generation;
    assert!(matches!(
        node_builder("ann", &[]).data_dir(dir.path()).start().await,
        Err(Error::DataDirInUse { .. })
    ));
    ann.stop().await;
    let ann = node_builder("ann", &[]).data_dir(dir.path()).start().await.unwrap();
    let record = ann.get("ann", "color").await.unwrap().unwrap();
    assert_eq!((record.value.as_str(), record.version), (Some("green"), version));
    assert!(record.generation > previous_generation);
}

/// A node that was dropped rather than stopped may hold its port and data directory for a moment longer.
#[tokio::test]
async fn a_node_can_restart_immediately_after_being_dropped() {
    let dir = tempfile::tempdir().unwrap();
    // This range is below the system's ephemeral ports, so no other socket takes the port between two
    // incarnations.
    let first_port = 20_000 + u16::try_from(std::process::id() % 10_000).unwrap();
    let is_free = |port: &u16| {
        let address = ("127.0.0.1", *port);
        std::net::UdpSocket::bind(address).is_ok() && std::net::TcpListener::bind(address).is_ok()
    };
    let address: SocketAddr =
        (Ipv4Addr::LOCALHOST, (first_port..first_port + 2_000).find(is_free).expect("a free port")).into();
    for incarnation in 0..20 {
        let ann = node_builder("ann", &[]).listen(address).data_dir(dir.path()).start().await;
        let ann = ann.unwrap_or_else(|error| panic!("life {incarnation}: {error}"));
        ann.set("n", incarnation.to_string()).await.unwrap();
    }
}

/// The restarted node has no seeds, so it can only find the cluster through the addresses that it saved.
#[tokio::test]
async fn a_restarted_node_rejoins_through_saved_peer_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).data_dir(dir.path()).start().await.unwrap();
    let mut events = bob.events();
    if bob.members().await.unwrap().len() < 2 {
        wait_for_event(&mut events, |event| event.kind == EventKind::Live).await;
    }
    bob.stop().await;
    let bob = node_builder("bob", &[]).data_dir(dir.path()).start().await.unwrap();
    let mut events = bob.events();
    if bob.members().await.unwrap().len() < 2 {
        wait_for_event(&mut events, |event| event.kind == EventKind::Live).await;
    }
}

#[tokio::test]
async fn configuration_errors_and_write_errors_include_a_suggested_fix() {
    let error_and_fix =
        |result: Result<Node, Error>| result.err().map(|error| (error.to_string(), error.suggested_fix()));
    let wildcard_address = (Ipv4Addr::UNSPECIFIED, 0);
    let (error, fix) =
        error_and_fix(node_builder("ann", &[]).listen(wildcard_address).start().await).unwrap();
    assert!(error.starts_with("cannot advertise 0.0.0.0:"), "{error}");
    assert!(fix.unwrap().starts_with("advertise an IP address"));
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let (error, fix) = error_and_fix(node_builder("bob", &[]).listen(ann.address()).start().await).unwrap();
    assert!(error.starts_with("cannot listen for gossip on 127.0.0.1:"), "{error}");
    assert!(fix.unwrap().starts_with("stop the process that is using port"));
    assert!(error_and_fix(node_builder("a b", &[]).start().await).unwrap().0.contains("' '"));
    let invalid_seed_result =
        Node::builder("bob").listen(ANY_LOOPBACK_PORT).seeds(["no where"]).start().await;
    assert_eq!(
        error_and_fix(invalid_seed_result).unwrap().0,
        "invalid seed address \"no where\": expected HOST:PORT"
    );
    let (error, _) = error_and_fix(node_builder("bob", &[]).packet_loss(2.0).start().await).unwrap();
    assert_eq!(error, "the fraction of datagrams to drop is 2, but must be between 0 and 0.9");
    let oversize_error = ann.set("k", vec![0; 65_537]).await.unwrap_err();
    assert_eq!(oversize_error.to_string(), "the value of k has 65537 bytes: the limit is 65536");
    assert!(ann.delete("k").await.unwrap_err().to_string().contains("cannot delete the key k"));
    assert_eq!(
        ann.set("tidings/x", "").await.unwrap_err().suggested_fix().unwrap(),
        "choose a key that does not begin with `tidings/`"
    );
}

#[tokio::test]
async fn a_new_node_fetches_a_large_state_over_a_stream() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let large_value = vec![7; 64 << 10];
    ann.set("large", &large_value).await.unwrap();
    for batch in 0..30 {
        let keys = (0..100).map(|key| (format!("{batch}/{key}"), "x".repeat(50)));
        ann.set_many(keys).await.unwrap();
    }
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    let mut events = bob.events();
    let has_all_keys = async || {
        let state = bob.state("ann").await.unwrap();
        state.is_some_and(|state| state.entries.len() == 3_001)
    };
    while !has_all_keys().await {
        events.next().await;
    }
    assert_eq!(bob.get("ann", "large").await.unwrap().unwrap().value.as_bytes(), large_value);
    let received_by_ann = ann.status().await.unwrap().received;
    let sent_by_bob = bob.status().await.unwrap().sent;
    assert!(received_by_ann.streams >= 1 && sent_by_bob.streams >= 1, "{received_by_ann:?} {sent_by_bob:?}");
}

#[tokio::test]
async fn name_conflict_error_includes_the_conflicting_address() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    let mut events = ann.events();
    while ann.members().await.unwrap().len() < 2 {
        events.next().await;
    }
    let error = node_builder("bob", &[ann.address()]).start().await.unwrap_err();
    assert!(matches!(&error, Error::NameTaken { there, .. } if *there == bob.address()), "{error}");
    assert!(error.suggested_fix().unwrap().contains(&bob.address().to_string()));
    assert!(bob.name_conflict_error().is_none() && bob.status().await.is_ok());
}

#[tokio::test]
async fn a_write_spreads_along_a_chain_of_neighbours() {
    let names = ["ann", "bob", "cyd"];
    let to_neighbour = |address: SocketAddr| address.to_string();
    let ann = node_builder(names[0], &[]).start().await.unwrap();
    let bob = node_builder(names[1], &[]).neighbours([to_neighbour(ann.address())]).mode(Mode::Push);
    let bob = bob.start().await.unwrap();
    let cyd = node_builder(names[2], &[]).neighbours([to_neighbour(bob.address())]).mode(Mode::Pull);
    let cyd = cyd.start().await.unwrap();
    let mut events = cyd.events();
    ann.set("color", "green").await.unwrap();
    while cyd.get("ann", "color").await.unwrap().is_none() {
        events.next().await;
    }
    let conflicting_result =
        node_builder("dan", &[ann.address()]).neighbours([to_neighbour(bob.address())]).start().await;
    assert!(matches!(conflicting_result, Err(Error::SeedsAndNeighbours)));
}

/// Nodes join over IPv6, also if a node's advertised address differs from its listen address.
#[tokio::test]
async fn nodes_join_over_ipv6_with_an_advertised_address() {
    let ann = node_builder("ann", &[]).listen((Ipv6Addr::UNSPECIFIED, 0)).advertise((Ipv6Addr::LOCALHOST, 0));
    let Ok(ann) = ann.start().await else {
        println!("this machine has no IPv6: nothing to see");
        return;
    };
    let bob = node_builder("bob", &[ann.address()]).listen((Ipv6Addr::LOCALHOST, 0)).start().await.unwrap();
    let mut events = bob.events();
    ann.set("color", "green").await.unwrap();
    while bob.get("ann", "color").await.unwrap().is_none() {
        events.next().await;
    }
    let members = bob.members().await.unwrap();
    assert_eq!(members[0].address, ann.address());
    assert!(members[0].address.to_string().starts_with("[::1]:"), "{}", members[0].address);
}

/// Peers learn the address that a running node starts to advertise. An address that peers could not use is
/// rejected.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2 on loopback")]
async fn peers_learn_a_newly_advertised_address() {
    let ann = node_builder("ann", &[])
        .listen((Ipv4Addr::UNSPECIFIED, 0))
        .advertise(ANY_LOOPBACK_PORT)
        .encryption(tidings::diagnostics::Encryption::Off)
        .start()
        .await
        .unwrap();
    let bob = node_builder("bob", &[ann.address()]).start().await.unwrap();
    let new_address = SocketAddr::from(([127, 0, 0, 2], ann.address().port()));
    let mut live_nodes = bob.live_nodes().await.unwrap();
    live_nodes.wait_for(|nodes| nodes.get("ann").is_some()).await.unwrap();
    for (unusable_address, expected_message) in [
        ("[::1]:0", "one address is IPv4 and the other is IPv6"),
        ("[fe80::1]:0", "[fe80::1]:0: other machines cannot use a link-local address"),
        ("0.0.0.0:0", "a wildcard or multicast address"),
    ] {
        let unusable_address: SocketAddr = unusable_address.parse().unwrap();
        let error = ann.advertise(unusable_address).await.unwrap_err().to_string();
        assert!(error.contains(expected_message), "{error}");
        let error =
            node_builder("cyd", &[]).advertise(unusable_address).start().await.unwrap_err().to_string();
        assert!(error.contains(expected_message), "{error}");
    }
    assert_ne!(ann.address(), new_address);
    ann.advertise(new_address).await.unwrap();
    assert_eq!(ann.address(), new_address);
    live_nodes
        .wait_for(|nodes| nodes.get("ann").is_some_and(|ann| ann.address == new_address))
        .await
        .unwrap();
}

/// Spawns a UDP load balancer and returns its address. It routes the first source port that it sees back to
/// the sender, and all other ports to `backend`.
async fn spawn_load_balancer(backend: SocketAddr) -> SocketAddr {
    let frontend_socket = Arc::new(UdpSocket::bind(ANY_LOOPBACK_PORT).await.unwrap());
    let address = frontend_socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut flows: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
        let mut buffer = [0; 2_048];
        loop {
            let (len, from) = frontend_socket.recv_from(&mut buffer).await.unwrap();
            if !flows.contains_key(&from) {
                let backend_socket = Arc::new(UdpSocket::bind(ANY_LOOPBACK_PORT).await.unwrap());
                backend_socket.connect(if flows.is_empty() { from } else { backend }).await.unwrap();
                flows.insert(from, Arc::clone(&backend_socket));
                let frontend_socket = Arc::clone(&frontend_socket);
                tokio::spawn(async move {
                    let mut buffer = [0; 2_048];
                    while let Ok(len) = backend_socket.recv(&mut buffer).await {
                        frontend_socket.send_to(&buffer[..len], from).await.unwrap();
                    }
                });
            }
            // The backend may have stopped listening.
            let _ = flows[&from].send(&buffer[..len]).await;
        }
    });
    address
}

/// The only seed is a load balancer, which routes the node back to itself for as long as it uses the same
/// source port.
#[tokio::test]
async fn node_joins_via_load_balancer_by_changing_source_port() {
    let ann = node_builder("ann", &[]).start().await.unwrap();
    let bob = node_builder("bob", &[spawn_load_balancer(ann.address()).await]).start().await.unwrap();
    let mut events = ann.events();
    bob.set("color", "green").await.unwrap();
    while ann.get("bob", "color").await.unwrap().is_none() {
        events.next().await;
    }
}

/// Datagrams of two clusters can mix when the same address appears in the settings of both.
#[tokio::test(start_paused = true)]
async fn status_names_the_sender_of_wrong_cluster_datagrams() {
    let network = Network::new();
    let ann = Node::builder("ann").network(&network).start().await.unwrap();
    let eve = Node::builder("eve").network(&network).cluster("other").seeds(["ann"]).start().await.unwrap();
    let warning = loop {
        let warnings = ann.status().await.unwrap().warnings;
        if let Some(warning) =
            warnings.into_iter().find(|warning| warning.contains("a different cluster name"))
        {
            break warning;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    assert!(warning.contains(&format!(" (most recently from {}): ", eve.address())), "{warning}");
}
