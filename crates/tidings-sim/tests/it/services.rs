//! Service discovery and routing.

mod directory;
mod health_notices;
mod lookups_during_partitions;
mod routing;
