//! Whether this machine has an address.

pub(crate) use tidings::net::has_address;
