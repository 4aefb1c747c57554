//! Tests of the rolling restart on real sockets, and of the shared limit with a paused clock.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use tidings::Node;
use tidings::testing::Network;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tower::{BoxError, ServiceExt as _};

use crate::{Cluster, SERVER_NAMES, send_request, server, under_load};

#[tokio::test]
async fn no_request_fails_during_a_rolling_restart() -> Result<(), BoxError> {
    let successes = SERVER_NAMES.map(|name| format!("200 OK from {name}"));
    let scenario = async {
        // The limit is far above the load, so a 429 counts as a failure too.
        let mut cluster = Cluster::start(100_000.0).await?;
        under_load(cluster.client.clone(), 24, async {
            cluster.rolling_restart().await?;
            // Keep the load on until every restarted instance has served a request.
            let mut unseen = successes.to_vec();
            while !unseen.is_empty() {
                let outcome = send_request(&cluster.client).await?;
                assert!(successes.contains(&outcome), "{outcome}");
                unseen.retain(|success| *success != outcome);
            }
            Ok(())
        })
        .await
    };
    let outcomes = timeout(Duration::from_secs(120), scenario).await??;
    assert!(outcomes.keys().eq(&successes), "{outcomes:#?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_instances_share_one_limit() -> Result<(), BoxError> {
    let network = Network::new();
    let mut apps = Vec::new();
    for name in SERVER_NAMES {
        let node = Node::builder(name).network(&network).seeds(["web-1"]).start().await?;
        apps.push(server::app(&node, 100.0).await?);
    }

    // A limit for each instance would admit all 2,500 requests.
    let admitted = count_admitted(&apps).await?;
    assert!((850..=1_100).contains(&admitted), "three instances admitted {admitted}");
    // A fixed third of the limit would admit 333.
    let admitted = count_admitted(&apps[..1]).await?;
    assert!((850..=1_100).contains(&admitted), "one instance admitted {admitted}");
    Ok(())
}

/// Spreads 250 requests a second over `apps` for ten seconds, and returns how many were admitted. Asserts
/// that all others got a 429 with `Retry-After`.
async fn count_admitted(apps: &[Router]) -> Result<usize, BoxError> {
    let mut ticks = interval(Duration::from_millis(4));
    let mut requests = JoinSet::new();
    for app in apps.iter().cycle().take(2_500) {
        ticks.tick().await;
        requests.spawn(app.clone().oneshot(Request::new(Body::empty())));
    }
    let mut admitted = 0;
    for Ok(response) in requests.join_all().await {
        if response.status() == StatusCode::OK {
            admitted += 1;
        } else {
            assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
            assert!(response.headers()[header::RETRY_AFTER].to_str()?.parse::<u64>()? >= 1);
        }
    }
    Ok(admitted)
}
