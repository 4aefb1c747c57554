//! What only this project's crates use: the parts of messages, the replicas, and the hooks for simulators. Any
//! release may change this module.

pub use crate::gossiper::api::simulator_hooks::{BookkeepingStats, SimulatorHooks};
#[cfg(feature = "planted")]
pub use crate::planted::{PlantedFault, plant};
pub use crate::state::cluster::simulation_support::{Interner, PreloadedMembers};
pub use crate::state::replica::shadow::{Assembly, ShadowReplica};
pub use crate::state::replica::{ApplyOutcome, Replica};
pub use crate::types::contact::{ContactState, ExpectedPeer};
pub use crate::types::death_certificate::DeathCertificate;
pub use crate::types::delta::{Delta, DeltaSpan, Introduction};
pub use crate::types::delta_chunk::{ChunkCursor, ChunkRequest, DeltaChunk};
pub use crate::types::digest_entry::{DigestEntry, HeartbeatEntry, SketchCell};
pub use crate::types::digest_summary::Summary;
pub use crate::types::machine::is_same_machine;
pub use crate::types::version::HeartbeatState;
pub use crate::wire::field_codecs::{read_addresses, read_entry, write_addresses, write_entry};
pub use crate::wire::health_notice::HealthNotice;
pub use crate::wire::message::{
    Ack, Body, CompactDuration, ConnectivityResponse, Cookie, DeltaBatch, DigestFingerprints, DigestWindow,
    Evidence, Fetch, FetchPieces, GenerationRefusal, JoinStatus, MessageParts, NameHolder, Padding, Piece,
    ProcessId, Push, ReplyPart, ReplyReceipt, Rumor, Sender, ShortHeartbeat, ShortHeartbeats, Syn,
    WriteQuota,
};
pub use crate::wire::padding::padding_to;
pub use crate::wire::reader_writer::{Reader, Writer};
pub use crate::wire::store_message::{StoreMessage, read_shared_entries, write_shared_entries};
pub use crate::wire::transfer_section::{TransferRequest, TransferSection};

/// Returns whether `gap` reports that messages have overtaken writes of shared keys, and not that any is missing.
#[must_use]
pub fn is_about_writes(gap: &crate::Gap) -> bool {
    gap.is_about_writes
}

/// Returns whether a test has planted the fault that makes a node count before its peers have returned the counts.
#[must_use]
pub fn skips_takeover_wait() -> bool {
    planted!(SkipsTakeoverWait)
}
