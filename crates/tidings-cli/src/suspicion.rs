//! Formats the failure detector's evidence as a table: how long each node has been silent, and which nodes'
//! probes failed.
//!
//! A row does not mean that the node is suspected, because healthy nodes have a phi too.

use std::time::Duration;

use tidings_api::body::{AccuserBody, NodeStateBody};
use tidings_api::text::escape_for_terminal;

use crate::output::{self, Column};

/// Formats a table of the nodes with notable evidence against them or, with `include_healthy`, of all nodes
/// that the failure detector monitors. Returns `None` if there are no rows.
pub(crate) fn format_suspicion_table(nodes: &[NodeStateBody], include_healthy: bool) -> Option<String> {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("LAST CONTACT"),
        Column::LeftAligned("FAILED PROBES"),
        Column::RightAligned("PHI"),
        Column::RightAligned("THRESHOLD"),
    ];
    let to_row = |node: &NodeStateBody| {
        let suspicion =
            node.suspected.as_ref().filter(|suspicion| include_healthy || suspicion.is_notable())?;
        let format_probes =
            |accuser: &AccuserBody| format!("{} by {}", accuser.failed, escape_for_terminal(&accuser.name));
        let probes: Vec<_> = suspicion.accusers.iter().map(format_probes).collect();
        Some(vec![
            node.name.clone(),
            format!("{:.1}s ago", Duration::from_millis(suspicion.quiet_ms).as_secs_f64()),
            if probes.is_empty() { "-".to_owned() } else { probes.join(", ") },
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
    use tidings_api::body::SuspicionBody;

    fn node_with_evidence(name: &str, silence: f64, accusers: &[(&str, u32)]) -> NodeStateBody {
        let accusers =
            accusers.iter().map(|&(name, failed)| AccuserBody { name: name.to_owned(), failed }).collect();
        let attempts = 2.6_f64;
        let threshold = 8.0;
        let quiet_ms = 1_250;
        let phi = attempts.max(silence);
        let suspicion = Some(SuspicionBody { phi, silence, attempts, threshold, quiet_ms, accusers });
        let name = name.to_owned();
        NodeStateBody {
            name,
            state: None,
            generation: 1,
            max_version: 1,
            suspected: suspicion,
            entries: vec![],
        }
    }

    #[test]
    fn table_shows_the_last_contact_and_failed_probes() {
        let nodes = [
            node_with_evidence("api-2", 0.5, &[("00000000000000ff", 1), ("api-1", 3)]),
            node_with_evidence("db", 9.25, &[]),
        ];
        expect![[r#"
            NODE   LAST CONTACT  FAILED PROBES                      PHI  THRESHOLD
            api-2  1.2s ago      1 by 00000000000000ff, 3 by api-1  2.6        8.0
            db     1.2s ago      -                                  9.2        8.0"#]]
        .assert_eq(&format_suspicion_table(&nodes, false).expect("two rows"));
    }

    #[test]
    fn healthy_nodes_are_listed_only_on_request() {
        let mut nodes = [node_with_evidence("api-2", 0.5, &[])];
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
