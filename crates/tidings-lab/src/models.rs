//! Models of the algorithms in the literature, which run without the Tidings protocol.

pub(crate) mod async_epidemic;
pub(crate) mod epidemic_theory;
pub(crate) mod phi_accrual;
pub(crate) mod rateless_iblt;
pub(crate) mod rng;
pub(crate) mod scuttlebutt;
pub(crate) mod swim_cluster;
pub(crate) mod swim_probes;
pub(crate) mod sync_epidemic;
