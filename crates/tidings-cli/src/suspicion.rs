//! The failure detector's evidence as a table: how long each node has been silent, and whose probes failed.
//!
//! A row does not mean that the node is suspected, because healthy nodes have a phi too.

use std::time::Duration;

use tidings_api::body::{AccuserBody, NodeStateBody};
use tidings_api::text::escape_for_terminal;

use crate::output::{self, Column};

/// The table of the nodes with a notable suspicion, or of `all` nodes that can be suspected. `None` if it has no row.
pub(crate) fn format_suspicion_table(nodes: &[NodeStateBody], all: bool) -> Option<String> {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("LAST CONTACT"),
        Column::LeftAligned("FAILED PROBES"),
        Column::RightAligned("PHI"),
        Column::RightAligned("THRESHOLD"),
    ];
    let shown = |node: &NodeStateBody| {
        let suspected = node.suspected.as_ref().filter(|suspected| all || suspected.is_notable())?;
        let probes = |one: &AccuserBody| format!("{} by {}", one.failed, escape_for_terminal(&one.name));
        let probes: Vec<_> = suspected.accusers.iter().map(probes).collect();
        Some(vec![
            node.name.clone(),
            format!("{:.1}s ago", Duration::from_millis(suspected.quiet_ms).as_secs_f64()),
            if probes.is_empty() { "-".to_owned() } else { probes.join(", ") },
            format!("{:.1}", suspected.phi),
            format!("{:.1}", suspected.threshold),
        ])
    };
    let rows: Vec<_> = nodes.iter().filter_map(shown).collect();
    (!rows.is_empty()).then(|| output::format_table(&columns, rows))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use tidings_api::body::SuspicionBody;

    fn node(name: &str, silence: f64, accusers: &[(&str, u32)]) -> NodeStateBody {
        let accusers =
            accusers.iter().map(|&(name, failed)| AccuserBody { name: name.to_owned(), failed }).collect();
        let attempts = 2.6_f64;
        let threshold = 8.0;
        let quiet_ms = 1_250;
        let phi = attempts.max(silence);
        let suspected = Some(SuspicionBody { phi, silence, attempts, threshold, quiet_ms, accusers });
        let name = name.to_owned();
        NodeStateBody { name, state: None, generation: 1, max_version: 1, suspected, entries: vec![] }
    }

    #[test]
    fn a_suspicion_shows_the_last_contact_and_whose_probes_failed() {
        let nodes = [node("api-2", 0.5, &[("00000000000000ff", 1), ("api-1", 3)]), node("db", 9.25, &[])];
        expect![[r#"
            NODE   LAST CONTACT  FAILED PROBES                      PHI  THRESHOLD
            api-2  1.2s ago      1 by 00000000000000ff, 3 by api-1  2.6        8.0
            db     1.2s ago      -                                  9.2        8.0"#]]
        .assert_eq(&format_suspicion_table(&nodes, false).expect("two rows"));
    }

    #[test]
    fn who_is_well_has_a_row_only_where_it_was_asked_for() {
        let mut nodes = [node("api-2", 0.5, &[])];
        if let Some(suspected) = &mut nodes[0].suspected {
            suspected.phi = 0.5;
            suspected.attempts = 0.0;
        }
        assert_eq!(format_suspicion_table(&nodes, false), None);
        assert!(format_suspicion_table(&nodes, true).is_some());
        nodes[0].suspected = None;
        assert_eq!(format_suspicion_table(&nodes, true), None, "nobody suspects itself");
    }
}
