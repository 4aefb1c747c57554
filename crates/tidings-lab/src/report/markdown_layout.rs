//! The layout of the Markdown report: its sections, their text, and which measured rows go into each table.
//!
//! Each section answers one question that a user might ask. `markdown_report.rs` renders the page from these
//! declarations.

use crate::experiment::Experiment;

/// A section of the Markdown report: a question as the title, and tables that answer it.
pub(crate) struct PageSection {
    pub(crate) title: &'static str,
    /// The paragraph below the title, which explains the setup that the section's tables share.
    pub(crate) introduction: &'static str,
    pub(crate) tables: &'static [TableSpec],
    /// The chart to show below the tables, or `None` for no chart. It is identified by an experiment and a
    /// zero-based index into that experiment's charts.
    pub(crate) figure: Option<(Experiment, usize)>,
}

/// The definition of a table: which result rows of an experiment it shows, and how they map to table rows and
/// columns.
pub(crate) struct TableSpec {
    pub(crate) experiment: Experiment,
    /// The paragraph above this table, or an empty string if the section's introduction is enough.
    pub(crate) introduction: &'static str,
    /// The `(name, value)` parameters that a result row must have to appear in this table.
    pub(crate) result_filter: &'static [(&'static str, &'static str)],
    /// The parameters that form the leading columns, as `(name, heading)` pairs. Each distinct combination of
    /// their values becomes one table row.
    pub(crate) row_header_params: &'static [(&'static str, &'static str)],
    pub(crate) columns: &'static [ColumnSpec],
}

/// The definition of a table column that shows the measured values of one metric.
pub(crate) struct ColumnSpec {
    pub(crate) heading: &'static str,
    pub(crate) metric: &'static str,
    /// The `(name, value)` parameters that a result row must have to appear in this column, in addition to
    /// the table's `result_filter`.
    pub(crate) result_filter: &'static [(&'static str, &'static str)],
    pub(crate) cell_format: CellFormat,
}

/// The choice of values that a table cell shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CellFormat {
    /// Only the measured value.
    MeasuredOnly,
    /// The measured value, followed by the expected value in parentheses if the result has an expected value.
    MeasuredAndExpected,
}

const fn column(heading: &'static str, metric: &'static str) -> ColumnSpec {
    ColumnSpec { heading, metric, result_filter: &[], cell_format: CellFormat::MeasuredOnly }
}

const fn filtered_column(
    heading: &'static str,
    metric: &'static str,
    column_params: &'static [(&'static str, &'static str)],
) -> ColumnSpec {
    ColumnSpec { heading, metric, result_filter: column_params, cell_format: CellFormat::MeasuredOnly }
}

const fn column_with_expected(
    heading: &'static str,
    metric: &'static str,
    column_params: &'static [(&'static str, &'static str)],
) -> ColumnSpec {
    ColumnSpec { heading, metric, result_filter: column_params, cell_format: CellFormat::MeasuredAndExpected }
}

const LOSS_ROW_PARAM: (&str, &str) = ("loss", "messages lost");
const NODES_ROW_PARAM: (&str, &str) = ("nodes", "nodes");

/// All sections of the Markdown report, in order.
pub(crate) const PAGE_SECTIONS: &[PageSection] = &[
    PageSection {
        title: "How soon does a write reach all nodes?",
        introduction: "One 64-byte write spreads with the default setting `rumors = \"ring\"`, with which \
                       nodes forward an update immediately. Times are in milliseconds, and include the 20 ms \
                       for which a node batches writes before sending them. The bytes per node exclude idle \
                       traffic.",
        tables: &[
            TableSpec {
                experiment: Experiment::Mongering,
                introduction: "",
                result_filter: &[("way", "ring"), ("fault", "none")],
                row_header_params: &[NODES_ROW_PARAM, LOSS_ROW_PARAM],
                columns: &[
                    column("half of the nodes", "half_ms"),
                    column("all nodes", "last_ms"),
                    column("all nodes, 99th percentile", "last_p99_ms"),
                    column("copies per node", "copies"),
                    column("bytes per node", "bytes"),
                ],
            },
            TableSpec {
                experiment: Experiment::Mongering,
                introduction: "The next table compares settings of `rumors` for 128 nodes, and shows the \
                               milliseconds until all nodes have the write. In some rows, a tenth of the \
                               nodes have just crashed or just joined. In the row where all nodes write \
                               within one second, the rate limits for rumors (`rumor_datagrams` and \
                               `rumor_bytes`) delay the writes.",
                result_filter: &[("nodes", "128"), ("loss", "0")],
                row_header_params: &[("fault", "difficulty")],
                columns: &[
                    filtered_column("`ring`", "last_ms", &[("way", "ring")]),
                    filtered_column("`ring+1`", "last_ms", &[("way", "ring+1")]),
                    filtered_column("`feedback-counter-2`", "last_ms", &[("way", "feedback-counter-2")]),
                    filtered_column("`off` (periodic gossip only)", "last_ms", &[("way", "off")]),
                ],
            },
        ],
        figure: Some((Experiment::Mongering, 0)),
    },
    PageSection {
        title: "How soon does periodic gossip alone spread a write?",
        introduction: "Periodic gossip (anti-entropy) delivers any update that immediate forwarding missed. \
                       Times are in gossip intervals, and the one-way latency is a tenth of an interval. The \
                       model is an ideal push-pull epidemic with the same timers.",
        tables: &[TableSpec {
            experiment: Experiment::Scale,
            introduction: "",
            result_filter: &[("latency", "0.1"), ("loss", "0")],
            row_header_params: &[NODES_ROW_PARAM, ("fanout", "fan-out")],
            columns: &[
                filtered_column("all nodes, mean", "intervals", &[("timing", "protocol")]),
                filtered_column("model", "intervals", &[("timing", "event")]),
                filtered_column("99th percentile", "p99", &[("timing", "protocol")]),
                filtered_column("copies per node", "copies", &[("timing", "protocol")]),
            ],
        }],
        figure: None,
    },
    PageSection {
        title: "How soon is a crash detected?",
        introduction: "The table shows the gossip intervals from a crash until all other nodes mark the \
                       crashed node as unreachable. `patience`, the time that a suspected node has to \
                       respond, is at its default of two intervals. Each figure comes from 60 crashes, \
                       except for 1,000 nodes (40 crashes) and 10,000 nodes (5 crashes).",
        tables: &[
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "",
                result_filter: &[("what", "crash"), ("patience", "2")],
                row_header_params: &[NODES_ROW_PARAM],
                columns: &[
                    filtered_column("median", "last_observer_intervals", &[("loss", "0")]),
                    filtered_column("90th percentile", "last_observer_p90", &[("loss", "0")]),
                    filtered_column("median, 25 % loss", "last_observer_intervals", &[("loss", "0.25")]),
                    filtered_column("90th percentile, 25 % loss", "last_observer_p90", &[("loss", "0.25")]),
                ],
            },
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "The next table shows the median detection time for 128 nodes with different \
                               settings of `patience`.",
                result_filter: &[("what", "crash"), ("nodes", "128")],
                row_header_params: &[LOSS_ROW_PARAM],
                columns: &[
                    filtered_column("0", "last_observer_intervals", &[("patience", "0")]),
                    filtered_column("2 intervals", "last_observer_intervals", &[("patience", "2")]),
                    filtered_column("5 intervals", "last_observer_intervals", &[("patience", "5")]),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How often is a running node marked as unreachable?",
        introduction: "The table shows false positives per node and hour in a cluster of 64 nodes, for three \
                       settings of `patience` (the time that a suspected node has to respond). Each node \
                       that wrongly marks a running node counts as one false positive. The last two columns \
                       use the default of two intervals.",
        tables: &[
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "",
                result_filter: &[("nodes", "64")],
                row_header_params: &[("what", "fault"), LOSS_ROW_PARAM],
                columns: &[
                    filtered_column("0", "false_convictions_per_node_hour", &[("patience", "0")]),
                    filtered_column("2 intervals", "false_convictions_per_node_hour", &[("patience", "2")]),
                    filtered_column("5 intervals", "false_convictions_per_node_hour", &[("patience", "5")]),
                    filtered_column(
                        "faulty nodes marked, per node and hour",
                        "convictions_of_the_ill_per_node_hour",
                        &[("patience", "2")],
                    ),
                    filtered_column(
                        "bytes sent per node and second",
                        "bytes_per_node_second",
                        &[("patience", "2")],
                    ),
                ],
            },
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "A node that stalls for longer than `patience` can be marked as unreachable. \
                               The next table shows the fraction of stalls after which that happened, for \
                               two settings of `patience`.",
                result_filter: &[("what", "stall")],
                row_header_params: &[("stall", "stall, intervals")],
                columns: &[
                    filtered_column("2 intervals", "share_convicted", &[("patience", "2")]),
                    filtered_column("5 intervals", "share_convicted", &[("patience", "5")]),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How does failure detection compare with SWIM?",
        introduction: "Tidings and plain SWIM, with memberlist's settings, run on the same simulated network \
                       with the same faults. Rows marked as published come from Suresh et al. 2018 (Rapid), \
                       who measured them on their own machines.",
        tables: &[
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "The first table shows the seconds until a crash among 128 nodes is detected. \
                               `patience` is the time that a suspected node has to respond. This comparison \
                               simulates its own 40 crashes, so its median for Tidings differs slightly from \
                               the median in the section on crash detection.",
                result_filter: &[("what", "crash beside SWIM")],
                row_header_params: &[("patience", "patience"), ("detector", "detector")],
                columns: &[
                    column("all nodes, median", "last_observer"),
                    column("99th percentile", "last_observer_p99"),
                    column("messages per node and second", "messages_per_node_second"),
                ],
            },
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "In the next table, the messages to and from some of the 128 nodes are delayed \
                               by up to 33 s. The figures show how often a healthy node marked another \
                               healthy node as unreachable within two minutes.",
                result_filter: &[("what", "mute nodes"), ("patience", "2")],
                row_header_params: &[("ill", "nodes with delays")],
                columns: &[
                    filtered_column(
                        "Tidings",
                        "convictions_of_the_healthy_by_the_healthy",
                        &[("detector", "protocol")],
                    ),
                    filtered_column(
                        "SWIM",
                        "convictions_of_the_healthy_by_the_healthy",
                        &[("detector", "swim")],
                    ),
                ],
            },
            TableSpec {
                experiment: Experiment::SickLinks,
                introduction: "In the next table, 3 of 300 nodes have faulty links, and the figures again \
                               count false positives among the healthy nodes. For 20 of every 40 gossip \
                               intervals, deaf nodes receive nothing and mute nodes send nothing.",
                result_filter: &[("nodes", "300")],
                row_header_params: &[("what", "fault")],
                columns: &[
                    filtered_column(
                        "Tidings",
                        "convictions_of_the_healthy_by_the_healthy",
                        &[("detector", "protocol")],
                    ),
                    filtered_column(
                        "SWIM",
                        "convictions_of_the_healthy_by_the_healthy",
                        &[("detector", "swim")],
                    ),
                ],
            },
            TableSpec {
                experiment: Experiment::SickLinks,
                introduction: "In the next table, ten of 1,000 nodes crash at once. **In this situation, \
                               Tidings sends far more traffic than the other systems.**",
                result_filter: &[("what", "10 crash at once")],
                row_header_params: &[("detector", "system")],
                columns: &[
                    column("intervals until all are detected", "all_know_intervals"),
                    column("kB sent per node and second", "kilobytes_sent_per_node_second"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How soon does a new node join the cluster?",
        introduction: "In the first two columns of results, one new node joins with an existing node as its \
                       seed. In the last column, all nodes start at once with the first node as their seed. \
                       Times are in gossip intervals.",
        tables: &[
            TableSpec {
                experiment: Experiment::Join,
                introduction: "",
                result_filter: &[],
                row_header_params: &[NODES_ROW_PARAM],
                columns: &[
                    column("the new node knows all nodes", "knows_all_intervals"),
                    column("all nodes know the new node", "known_by_all_intervals"),
                    column("simultaneous start: all know each other", "all_know_all_intervals"),
                ],
            },
            TableSpec {
                experiment: Experiment::SickLinks,
                introduction: "The next table shows many nodes joining through one seed, next to published \
                               figures for other systems. Rapid's nodes agree on each membership list before \
                               using it, so they report only a few different cluster sizes during the join.",
                result_filter: &[("what", "all join through one seed")],
                row_header_params: &[("detector", "system"), NODES_ROW_PARAM],
                columns: &[
                    column("seconds until all know each other", "all_know_all_seconds"),
                    column("different cluster sizes reported", "cluster_sizes_seen"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How soon do nodes agree after a network partition?",
        introduction: "The cluster is split in half for 60 gossip intervals, during which every node writes \
                       once. The table shows the intervals from the end of the partition until the nodes' \
                       state has converged.",
        tables: &[TableSpec {
            experiment: Experiment::Heal,
            introduction: "",
            result_filter: &[("model", "protocol")],
            row_header_params: &[NODES_ROW_PARAM, ("fanout", "fan-out")],
            columns: &[
                column("mean", "intervals_to_equal"),
                column("99th percentile", "intervals_to_equal_p99"),
            ],
        }],
        figure: None,
    },
    PageSection {
        title: "What happens when nodes write more than gossip can carry?",
        introduction: "This is the overload experiment of the Scuttlebutt paper (van Renesse et al. 2008): \
                       for 50 s, 128 nodes write twice as much as gossip messages can carry. The first rows \
                       are the paper's orderings, which decide which updates are sent first. The paper's own \
                       figures are in brackets.",
        tables: &[
            TableSpec {
                experiment: Experiment::Staleness,
                introduction: "",
                result_filter: &[("nodes", "128"), ("room", "100")],
                row_header_params: &[("ordering", "ordering")],
                columns: &[
                    column_with_expected("maximum staleness, seconds", "peak_staleness_s", &[]),
                    column_with_expected(
                        "stale copies per node when the overload ends",
                        "stale_at_75_s",
                        &[],
                    ),
                ],
            },
            TableSpec {
                experiment: Experiment::Flow,
                introduction: "Flow control throttles writers when datagrams cannot carry all updates and no \
                               stream (TCP) can be opened. In the next table, the nodes together try to \
                               write twenty datagrams' worth of updates per gossip interval, and only \
                               periodic gossip spreads them.",
                result_filter: &[("greed", "1"), ("flow_control", "on")],
                row_header_params: &[
                    NODES_ROW_PARAM,
                    ("writes_in_a_datagram", "writes per datagram"),
                    ("streams", "streams"),
                ],
                columns: &[
                    column("datagrams of writes per interval", "datagrams_of_writes_per_interval"),
                    column("maximum staleness, intervals", "staleness_settled_intervals"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "Does the simulator reproduce published results?",
        introduction: "The table shows the number of synchronous gossip rounds until all nodes have a write. \
                       The values that theory predicts are in brackets (Pittel 1987; Karp et al. 2000; Doerr \
                       and Kostrygin 2017).",
        tables: &[TableSpec {
            experiment: Experiment::Spread,
            introduction: "",
            result_filter: &[("timing", "sync"), ("fanout", "1"), ("loss", "0")],
            row_header_params: &[NODES_ROW_PARAM],
            columns: &[
                column_with_expected("push", "rounds", &[("mode", "push")]),
                column_with_expected("pull", "rounds", &[("mode", "pull")]),
                column_with_expected("push-pull", "rounds", &[("mode", "push-pull")]),
            ],
        }],
        figure: Some((Experiment::Spread, 0)),
    },
];
