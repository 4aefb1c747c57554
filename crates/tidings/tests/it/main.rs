//! The library as its users meet it: real nodes on loopback, in one process.

mod allowed;
mod cluster;
mod disk;
mod doctor;
mod drain;
#[cfg(feature = "encryption")]
mod encryption;
mod example;
mod face;
mod limit;
mod live;
mod queries;
mod requests;
mod routing;
mod services;
mod silence;
mod topics;
mod transport;
mod trouble;
mod watch;
