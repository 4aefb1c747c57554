//! Lets service registrations overtake their owner's other writes (docs/protocol/services.md, "Health
//! notices").
//!
//! A replica receives an owner's writes in order, so a withdrawal would wait behind megabytes of values or
//! messages. A node that lags therefore runs a second, small reconciliation that covers only the *health
//! keys*. The table of needs decides whom to ask and when, `pages` builds the responses, and `listing`
//! reassembles them. The result is a `view` beside the replica, which lookups read until the replica has
//! caught up.

pub(crate) mod handler;
pub(crate) mod listing;
pub(crate) mod pacing;
pub(crate) mod pages;
pub(crate) mod state;
pub(crate) mod view;
