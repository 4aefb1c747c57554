//! How released programs share limits: a release adds lines here, and changes none.

use std::time::Duration;

use tidings::{Error, Node, rate_limit::InvalidLimit, rate_limit::RateLimit as Limit};

use super::{Caught, awaits, gives, tries};

released! {
    #[has(Caught, Clone)]
    struct Limit { .. }

    #[has(Caught, Clone, PartialEq, std::error::Error, Into<Error>)]
    enum InvalidLimit { Rate(f64), Name(String), .. }
}

fn share(node: &Node, limit: Limit) {
    tries::<Limit>(node.rate_limit("api", 500.0));
    gives::<Result<(), Duration>>(limit.try_acquire(1_u32));
    awaits::<Result<(), Duration>>(limit.acquire_timeout(1_u32, Duration::from_secs(1)));
    gives::<f64>(limit.share());
    gives::<Limit>(limit.clone().with_unreachable_share_ttl(Duration::from_secs(1)));
    gives::<Limit>(limit.strict());
}
