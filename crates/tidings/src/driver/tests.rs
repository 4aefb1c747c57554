//! Tests that step a whole driver by hand.

use std::net::{Ipv4Addr, SocketAddr};

use tidings_core::{Config, Gossiper, Identity, MessageCodec};
use tidings_encryption::{DatagramCipher, Key, Keyring};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use super::own_description::publish_own_description;
use super::*;
use crate::encryption;
use crate::encryption::key_file::KeySource;
use crate::encryption::keyring_manager::read_clock_and_renew_session_if_jumped;
use crate::seeds::{ContactPoints, NoLivePeersFlag};
use crate::transport::socket::{DatagramSocket, StreamConnector, StreamListener, Udp};

const MAX_BYTES: usize = 10_000;

async fn driver_with_keys(keys: &Keyring) -> Driver {
    let source = KeySource::Memory(keys.to_key_file(0));
    let mut config = Config { max_bytes: MAX_BYTES, ..Config::new("test") };
    let encryptor =
        encryption::load_encryptor(Some(&source), &mut config, crate::runtime::clock::wall_clock_now())
            .await
            .expect("a key");
    let listen_address = (Ipv4Addr::LOCALHOST, 0);
    let socket = Udp::bind(listen_address).await.expect("a port");
    let listener = TcpListener::bind(listen_address).await.expect("a port");
    let name = NodeName::new("ann").expect("a name");
    let identity = Identity { name, address: socket.local_addr().expect("an address"), saved: None };
    let (command_sender, commands) = mpsc::channel(1);
    let mut clock = Clock::start();
    let core = Gossiper::new(config, identity, 1, clock.now()).expect("it works");
    Driver::new(DriverParams {
        core,
        codec: MessageCodec::new("test"),
        sockets: (DatagramSocket::Udp(socket), StreamListener::Tcp(listener), StreamConnector::Tcp),
        clock,
        commands,
        command_sender: command_sender.downgrade(),
        events: broadcast::channel(1).0,
        disk: None,
        contact_points: ContactPoints {
            are_neighbours: false,
            resolved: None,
            is_node_isolated: NoLivePeersFlag::default(),
        },
        startup_result_sender: oneshot::channel().0,
        stop_cause: watch::Sender::new(None),
    })
    .with_encryption(encryptor, false, NodeDescription::default())
}

/// Sends `content` from `peer` to `driver`, including any handshake. Returns the reasons for which the
/// driver dropped datagrams.
fn send_and_collect_drop_reasons(
    peer: &mut DatagramCipher,
    driver: &mut Driver,
    content: &[u8],
) -> Vec<&'static str> {
    let driver_address = driver.core.address();
    let peer_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let now = read_clock_and_renew_session_if_jumped(&mut driver.clock, &mut driver.encryptor);
    peer.send(now, driver_address, content.to_vec());
    while let Some((_, bytes)) = peer.poll_datagram() {
        driver.receive_datagram(&bytes, peer_address);
        while let Some((_, bytes)) = driver.encryptor.as_mut().and_then(Encryptor::poll_datagram) {
            peer.receive(now, driver_address, &bytes).expect("the peer accepts the driver's datagram");
        }
    }
    std::mem::take(&mut driver.stats.drop_counts).into_keys().collect()
}

#[tokio::test]
async fn refused_description_is_published_once_there_is_room() {
    let mut driver = driver_with_keys(&Keyring::new([Key::new([7; 32])]).expect("a key")).await;
    let published = |driver: &Driver| driver.core.description_of(driver.core.name());
    let key = tidings_core::Key::new("ballast").expect("a key");
    let ballast = [(key.clone(), vec![0; MAX_BYTES - 100].into())];
    driver.core.set(driver.clock.now(), ballast).expect("the value fits");
    driver.own_description.missing = vec!["x".repeat(MAX_BYTES)];
    publish_own_description(&mut driver.core, driver.clock.now(), &driver.own_description);
    assert!(published(&driver) != Some(driver.own_description.to_value()));

    driver.core.delete(driver.clock.now(), key).expect("the key exists");
    driver.persistence.peer_save_deadline = Instant::now();
    driver.on_timer().await;
    assert!(published(&driver) == Some(driver.own_description.to_value()));
}

/// Bytes that are not a valid message, so a node that decrypts them drops them with a decoding error.
const INVALID_MESSAGE: &[u8] = &[0xff; 40];

#[tokio::test]
async fn system_suspend_renews_the_encryption_session() {
    let keys = Keyring::new([Key::new([7; 32])]).expect("a key");
    let mut driver = driver_with_keys(&keys).await;
    let mut peer = DatagramCipher::new("test", &keys, [1; 32], 10);
    let decode_errors = send_and_collect_drop_reasons(&mut peer, &mut driver, INVALID_MESSAGE);
    assert!(decode_errors.len() == 1 && decode_errors != ["unauthentic"]);
    assert_eq!(send_and_collect_drop_reasons(&mut peer, &mut driver, INVALID_MESSAGE), decode_errors);
    driver.clock.simulate_suspend();
    assert_eq!(
        send_and_collect_drop_reasons(&mut peer, &mut driver, INVALID_MESSAGE),
        ["unauthentic"],
        "it was sealed before"
    );
    assert_eq!(
        send_and_collect_drop_reasons(&mut peer, &mut driver, INVALID_MESSAGE),
        decode_errors,
        "after one greeting"
    );
}
