//! Runs the registry with its scheduler on the in-memory network and a paused clock, with the same cases for
//! the native and the Consul API.

use serde_json::json;
use tidings::testing::Network;
use tidings_consul::Status;
use tokio::time::advance;

use super::*;
use crate::services::StartupInstances;
use crate::services::test_instances::*;

const TTL: Duration = Duration::from_secs(60);

struct Fixture {
    api: Api,
    node: Node,
    registry: Arc<ServiceRegistry>,
}

fn label(text: &str) -> Label {
    Label::new(text).expect("a label")
}

/// Moves the paused clock forward in steps that are too short to look like a pause of the agent.
async fn run_for(duration: Duration) {
    let step = Duration::from_millis(250);
    for _ in 0..duration.as_millis() / step.as_millis() {
        advance(step).await;
    }
}

impl Fixture {
    /// Starts a node with a passing instance that has a TTL check.
    async fn start(api: Api) -> Self {
        let node = Node::builder("ann").network(&Network::new()).start().await.expect("a node");
        let registry = ServiceRegistry::start(node.clone(), StartupInstances::none()).await;
        let fixture = Self { api, node, registry: registry.expect("a registry") };
        fixture.register(api.instance("10.0.0.7", TestCheck::Ttl(TTL.as_secs()))).await;
        assert!(fixture.send_heartbeat().await);
        assert_eq!(fixture.published_health().await, Some(Health::Passing), "{api:?}");
        fixture
    }

    async fn register(&self, instance: LocalInstance) {
        if self.api == Api::Native {
            self.registry.register(instance, Replace::Any).await.expect("a registration");
        } else {
            let write = ConsulWrite::Register {
                instance: instance.into(),
                replaces_checks: false,
                published_key: None,
            };
            self.registry.apply_consul_write(write).await.expect("a registration");
        }
    }

    /// Returns whether the registry knew the instance's check.
    async fn send_heartbeat(&self) -> bool {
        if self.api == Api::Native {
            return self.registry.renew(&label("web"), &label("1")).await.expect("a running node").is_some();
        }
        let check_id = CHECK_ID.to_owned();
        let write = ConsulWrite::Heartbeat { check_id, status: Status::Passing, output: String::new() };
        self.registry.apply_consul_write(write).await.is_ok()
    }

    async fn published_health(&self) -> Option<Health> {
        let registration = self.node.own_registration("web", "1").await.expect("a running node");
        registration.map(|registration| registration.health)
    }
}

#[tokio::test(start_paused = true)]
async fn missed_heartbeats_fail_an_instance_and_then_remove_it() {
    for api in BOTH_APIS {
        let web = Fixture::start(api).await;
        run_for(TTL * 3 / 4).await;
        web.send_heartbeat().await;
        run_for(TTL * 3 / 4).await;
        assert_eq!(web.published_health().await, Some(Health::Passing), "{api:?}");
        run_for(TTL / 2).await;
        assert_eq!(web.published_health().await, Some(Health::Failing), "{api:?}");
        run_for(REMOVE_AFTER).await;
        assert_eq!(web.published_health().await, None, "{api:?}");
        assert!(!web.send_heartbeat().await, "{api:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_maintenance_protects_an_instance_from_removal() {
    for api in BOTH_APIS {
        let web = Fixture::start(api).await;
        web.node.set_maintenance(Some("new disk")).await.expect("a running node");
        run_for(TTL + REMOVE_AFTER * 3 / 2).await;
        web.node.set_maintenance(None).await.expect("a running node");
        run_for(REMOVE_AFTER * 9 / 10).await;
        assert_eq!(web.published_health().await, Some(Health::Failing), "{api:?}");
        run_for(REMOVE_AFTER / 5).await;
        assert_eq!(web.published_health().await, None, "{api:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn timer_of_a_deregistered_instance_does_not_affect_its_successor() {
    for api in BOTH_APIS {
        let web = Fixture::start(api).await;
        let key = (label("web"), label("1"));
        let tasks = web.registry.entries.lock().await.get(&key).expect("an instance").tasks();
        assert!(web.registry.deregister(&key.0, &key.1).await.expect("a running node"));
        assert!(!web.send_heartbeat().await, "{api:?}: the check goes with its instance");
        web.register(api.instance("10.0.0.7", TestCheck::Ttl(3_600))).await;
        web.send_heartbeat().await;
        web.registry.on_task_finished(&key, tasks[0].id, TaskOutput::Done).await;
        run_for(2 * TTL).await;
        assert_eq!(web.published_health().await, Some(Health::Passing), "{api:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_registry_runs_no_check_but_still_knows_its_instances() {
    for api in BOTH_APIS {
        let web = Fixture::start(api).await;
        web.registry.stop().await;
        run_for(2 * TTL).await;
        let health = web.registry.list_instance_health().await;
        assert_eq!(health, [(label("web"), label("1"), Health::Passing)], "{api:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn consul_id_moves_to_another_service_with_its_result_and_timer() {
    let web = Fixture::start(Api::Consul).await;
    let renamed =
        json!({"Name": "shop", "ID": "1", "Address": "10.0.0.7", "Port": 80, "Check": {"TTL": "60s"}});
    web.register(consul_instance(&renamed)).await;
    assert_eq!(web.published_health().await, None);
    assert_eq!(web.registry.list_instance_health().await, [(label("shop"), label("1"), Health::Passing)]);
    run_for(2 * TTL).await;
    assert_eq!(web.registry.list_instance_health().await, [(label("shop"), label("1"), Health::Failing)]);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_does_not_follow_a_corrected_node_address() {
    for api in [Api::Native, Api::Consul] {
        let fixture = Fixture::start(api).await;
        fixture.registry.correct_node_address(([10, 0, 0, 8], 8434).into()).await.unwrap();
        assert_eq!(fixture.published_health().await, Some(Health::Passing), "{api:?}");

        let mut instance = api.instance("10.0.0.7", TestCheck::Ttl(TTL.as_secs()));
        instance.registration.address = None;
        fixture.register(instance).await;
        assert!(fixture.send_heartbeat().await);
        fixture.registry.correct_node_address(([10, 0, 0, 9], 8434).into()).await.unwrap();
        assert_eq!(fixture.published_health().await, Some(Health::Failing), "{api:?}");
        assert!(fixture.send_heartbeat().await);
        assert_eq!(fixture.published_health().await, Some(Health::Passing), "{api:?}");
    }
}
