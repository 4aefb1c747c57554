//! Formats the failure detector's suspicion levels as a table: how long each node has been out of contact,
//! and which other nodes failed to probe it.
//!
//! A node in the table is not necessarily suspected, because healthy nodes have a phi too.

use std::time::Duration;

use tidings_api::bodies::{AccuserBody, NodeStateBody};
use tidings_api::text_format::escape_for_terminal;

use crate::output::{self, Column};

/// The line below the table of suspicion levels that explains its `PHI` and `THRESHOLD` columns.
pub(crate) const LEGEND: &str = "PHI is the failure detector's suspicion level; a node that exceeds THRESHOLD can be declared unreachable";

/// Formats a table of the nodes that have a phi of at least 1 or a failed probe. With `include_healthy`, the
/// table lists all nodes that the failure detector monitors. Returns `None` if there are no rows.
pub(crate) fn format_suspicion_table(nodes: &[NodeStateBody], include_healthy: bool) -> Option<String> {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("LAST CONTACT"),
        Column::LeftAligned("FAILED PROBES"),
        Column::RightAligned("PHI"),
        Column::RightAligned("THRESHOLD"),
    ];
    let to_row = |node: &NodeStateBody| {
        let suspicion = node
            .suspected
            .as_ref()
            .filter(|suspicion| include_healthy || suspicion.should_show_by_default())?;
        let format_probes =
            |accuser: &AccuserBody| format!("{} by {}", accuser.failed, escape_for_terminal(&accuser.name));
        let failed_probes: Vec<_> = suspicion.accusers.iter().map(format_probes).collect();
        Some(vec![
            node.name.clone(),
            format!("{:.1}s ago", Duration::from_millis(suspicion.quiet_ms).as_secs_f64()),
            if failed_probes.is_empty() { "-".to_owned() } else { failed_probes.join(", ") },
            format!("{:.1}", suspicion.phi),
            format!("{:.1}", suspicion.threshold),
        ])
    };
    let rows: Vec<_> = nodes.iter().filter_map(to_row).collect();
    (!rows.is_empty()).then(|| output::format_table(&columns, rows))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_api::bodies::{MemberStateBody, SuspicionBody};

    fn node_with_suspicion_level(name: &str, silence: f64, accusers: &[(&str, u32)]) -> NodeStateBody {
        let accusers =
            accusers.iter().map(|&(name, failed)| AccuserBody { name: name.to_owned(), failed }).collect();
        let failed_probe_phi = 2.6_f64;
        let threshold = 8.0;
        let quiet_ms = 1_250;
        let phi = failed_probe_phi.max(silence);
        let suspicion =
            Some(SuspicionBody { phi, silence, attempts: failed_probe_phi, threshold, quiet_ms, accusers });
        let name = name.to_owned();
        NodeStateBody {
            name,
            state: MemberStateBody::Live,
            generation: 1,
            max_version: 1,
            answers: true,
            suspected: suspicion,
            entries: vec![],
        }
    }

    #[test]
    fn table_shows_the_last_contact_and_failed_probes() {
        let nodes = [
            node_with_suspicion_level("api-2", 0.5, &[("00000000000000ff", 1), ("api-1", 3)]),
            node_with_suspicion_level("db", 9.25, &[]),
        ];
        expect![[r#"
            NODE   LAST CONTACT  FAILED PROBES                      PHI  THRESHOLD
            api-2  1.2s ago      1 by 00000000000000ff, 3 by api-1  2.6        8.0
            db     1.2s ago      -                                  9.2        8.0"#]]
        .assert_eq(&format_suspicion_table(&nodes, false).expect("two rows"));
    }

    #[test]
    fn table_omits_healthy_nodes_by_default() {
        let mut nodes = [node_with_suspicion_level("api-2", 0.5, &[])];
        if let Some(suspicion) = &mut nodes[0].suspected {
            suspicion.phi = 0.5;
            suspicion.attempts = 0.0;
        }
        assert_eq!(format_suspicion_table(&nodes, false), None);
        assert!(format_suspicion_table(&nodes, true).is_some());
        nodes[0].suspected = None;
        assert_eq!(format_suspicion_table(&nodes, true), None, "nobody suspects itself");
    }
}
