//! Formats the warning that an agent gossips on loopback only, so that other machines cannot join it.
//!
//! The warning is prominent if loopback is merely the default, and a short remark if the user chose it.

use std::net::SocketAddr;

use tidings_api::bodies::LoopbackNotice;
use tidings_api::text_format::escape_for_terminal;

use crate::output;

/// Formats the health summary like [`output::format_health_summary`], with one difference. If the node
/// gossips on loopback only because that is the default, the summary warns that other machines cannot join.
pub fn format_health_summary(
    reasons: &[String],
    notes: &[String],
    notice: Option<&LoopbackNotice>,
) -> Vec<String> {
    format_problem_list(output::NO_PROBLEMS_HEADLINE, reasons, notes, notice)
}

/// Like [`format_health_summary`], but starts with `healthy_headline` if there are no problems.
pub(crate) fn format_problem_list(
    healthy_headline: &str,
    reasons: &[String],
    notes: &[String],
    notice: Option<&LoopbackNotice>,
) -> Vec<String> {
    let Some(notice) = notice.filter(|notice| !notice.chosen) else {
        return output::format_problem_list(healthy_headline, reasons, notes);
    };
    let notes = [std::slice::from_ref(&notice.message), notes].concat();
    let headline = format!("{healthy_headline}, but only agents on this machine can join");
    output::format_problem_list(&headline, reasons, &notes)
}

/// Formats the gossip address for a table. If the user explicitly chose a loopback address, appends a short
/// remark that other machines cannot join.
pub fn describe_gossip_address(gossip_address: SocketAddr, notice: Option<&LoopbackNotice>) -> String {
    match notice.filter(|notice| notice.chosen) {
        Some(notice) => {
            let flags = escape_for_terminal(notice.flags.as_deref().unwrap_or("--listen ADDRESS"));
            format!("{gossip_address} (loopback only; to let other machines join, use {flags})")
        }
        None => gossip_address.to_string(),
    }
}
