//! How commands show that an agent gossips on loopback only.

use std::net::SocketAddr;

use tidings_api::body::LoopbackNotice;
use tidings_api::text::visible;

use crate::output;

/// Like [`output::verdict`], but does not claim that all is well if the loopback default keeps other machines out.
pub fn verdict(reasons: &[String], notes: &[String], notice: Option<&LoopbackNotice>) -> Vec<String> {
    let Some(notice) = notice.filter(|notice| !notice.chosen) else { return output::verdict(reasons, notes) };
    let notes = [std::slice::from_ref(&notice.message), notes].concat();
    let mut lines = output::verdict(reasons, &notes);
    if reasons.is_empty() {
        "no problems, but only agents on this machine can join".clone_into(&mut lines[0]);
    }
    lines
}

/// Formats the gossip address for a table. A user who chose loopback gets this remark instead of the full notice.
pub fn describe_gossip(gossip: SocketAddr, notice: Option<&LoopbackNotice>) -> String {
    match notice.filter(|notice| notice.chosen) {
        Some(notice) => {
            let flags = visible(notice.flags.as_deref().unwrap_or("--listen ADDRESS"));
            format!("{gossip} (loopback only; to let other machines join, use {flags})")
        }
        None => gossip.to_string(),
    }
}
