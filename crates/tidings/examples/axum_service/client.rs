//! A tower client that sends each request to the instance that a [`Balancer`] chooses.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use tidings::services::Balancer;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, service_fn};

pub(crate) type BalancedClient = BoxCloneSyncService<Request, Response, BoxError>;

/// Returns a client for requests whose URI is only a path, such as `/users?page=2`.
pub(crate) fn new(balancer: Balancer) -> BalancedClient {
    // Retries are off so that they cannot hide a failure. In production, leave them on.
    let http = Client::builder(TokioExecutor::new()).retry_canceled_requests(false).build_http();
    BalancedClient::new(service_fn(move |mut request: Request| {
        let balancer = balancer.clone();
        let http = http.clone();
        async move {
            // The request counts as in flight until `instance` is dropped, after the response's headers.
            let instance = balancer.choose().await?;
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            *request.uri_mut() = format!("http://{}{path}", instance.address).parse()?;
            Ok(http.request(request).await?.map(Body::new))
        }
    }))
}
