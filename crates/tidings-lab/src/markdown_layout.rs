//! The layout of the manual's page `docs/lab.md`: its sections, their text, and which measured rows go into
//! each table.
//!
//! Each section answers one question that a user might ask. `markdown_report.rs` renders the page from these
//! declarations.

use crate::experiment::Experiment;

/// A section of the manual's lab page: a question as the title, and tables that answer it.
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
    /// The measured value, followed by the expected value in parentheses if there is one.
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

/// All sections of the manual's lab page, in order.
pub(crate) const PAGE_SECTIONS: &[PageSection] = &[
    PageSection {
        title: "How soon does a write reach all nodes?",
        introduction: "One write of 64 bytes with the default settings, `rumors = \"ring\"`. Times are in milliseconds. They contain the \
                20 ms for which a node collects writes before it sends them. Bytes are what each node was sent beyond the idle \
                traffic.",
        tables: &[
            TableSpec {
                experiment: Experiment::Mongering,
                introduction: "",
                result_filter: &[("way", "ring"), ("trouble", "none")],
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
                introduction: "The same for 128 nodes with other settings of `rumors`, and under trouble: a tenth of the nodes has just \
                        crashed, or has just joined, or all nodes write within one second. Then the budget for rumors \
                        (`rumor_datagrams`, `rumor_bytes`) delays writes. Milliseconds until all nodes have the write:",
                result_filter: &[("nodes", "128"), ("loss", "0")],
                row_header_params: &[("trouble", "trouble")],
                columns: &[
                    filtered_column("`ring`", "last_ms", &[("way", "ring")]),
                    filtered_column("`ring+1`", "last_ms", &[("way", "ring+1")]),
                    filtered_column("`feedback-counter-2`", "last_ms", &[("way", "feedback-counter-2")]),
                    filtered_column("rounds alone", "last_ms", &[("way", "off")]),
                ],
            },
        ],
        figure: Some((Experiment::Mongering, 0)),
    },
    PageSection {
        title: "How soon do rounds alone bring a write?",
        introduction: "Rounds repair what rumors lost. Times are in intervals, with a latency of a tenth of an interval one way. The \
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
        introduction: "Intervals from the crash until all other nodes show the node as unreachable, with the default `patience` of two \
                intervals. Each figure comes from 60 crashes, except for 1,000 nodes (40 crashes) and 10,000 nodes (5 crashes):",
        tables: &[
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "",
                result_filter: &[("what", "crash"), ("patience", "2")],
                row_header_params: &[NODES_ROW_PARAM],
                columns: &[
                    filtered_column("median", "last_observer_intervals", &[("loss", "0")]),
                    filtered_column("90th percentile", "last_observer_p90", &[("loss", "0")]),
                    filtered_column(
                        "25 % of messages lost: median",
                        "last_observer_intervals",
                        &[("loss", "0.25")],
                    ),
                    filtered_column("90th percentile", "last_observer_p90", &[("loss", "0.25")]),
                ],
            },
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "Median for 128 nodes, by `patience`:",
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
        introduction: "False positives per node and hour among 64 nodes, by `patience`. Each node that marks another one counts. The last \
                columns are for the default `patience`.",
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
                introduction: "A node that stalls for longer than the `patience` can be marked. Share of stalls after which it is:",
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
        introduction: "The same network and the same faults for Tidings and for plain SWIM with the settings of memberlist. Published \
                figures are those of Suresh et al. 2018 (Rapid), from their machines.",
        tables: &[
            TableSpec {
                experiment: Experiment::Detection,
                introduction: "Seconds until a crash among 128 nodes is detected, by the time that a suspected node has to refute. This experiment \
                        samples its own 40 crashes, so its median for Tidings differs slightly from the one above:",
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
                introduction: "Messages of some of 128 nodes are delayed by up to 33 s, both ways. How often healthy nodes marked healthy \
                        nodes as unreachable in two minutes:",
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
                introduction: "The same where 3 of 300 nodes have faulty links. For 20 of each 40 intervals, deaf nodes receive nothing, and \
                        mute ones send nothing.",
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
                introduction: "Ten of 1,000 nodes crash at once. **Tidings sends far more than others then**:",
                result_filter: &[("what", "10 crash at once")],
                row_header_params: &[("detector", "system")],
                columns: &[
                    column("all detected, intervals", "all_know_intervals"),
                    column("kB sent per node and second", "kilobytes_sent_per_node_second"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How soon does a new node know the cluster?",
        introduction: "A new node gets one other node as its seed. Or all nodes start at once, with the first one as their seed. Times \
                are in intervals.",
        tables: &[
            TableSpec {
                experiment: Experiment::Join,
                introduction: "",
                result_filter: &[],
                row_header_params: &[NODES_ROW_PARAM],
                columns: &[
                    column("the new node knows all", "knows_all_intervals"),
                    column("all know the new node", "known_by_all_intervals"),
                    column("all start at once: all know all", "all_know_all_intervals"),
                ],
            },
            TableSpec {
                experiment: Experiment::SickLinks,
                introduction: "Many nodes that join through one seed, beside published figures. Nodes of Rapid agree on each view, so that \
                        they show few sizes of the cluster on the way:",
                result_filter: &[("what", "all join through one seed")],
                row_header_params: &[("detector", "system"), NODES_ROW_PARAM],
                columns: &[
                    column("all know all, seconds", "all_know_all_seconds"),
                    column("sizes of the cluster seen", "cluster_sizes_seen"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "How soon do nodes agree after a network partition?",
        introduction: "Two halves were apart for sixty intervals, in which every node wrote once. Intervals from the end of the partition \
                until all nodes hold the same and see each other as live:",
        tables: &[TableSpec {
            experiment: Experiment::Heal,
            introduction: "",
            result_filter: &[("model", "protocol")],
            row_header_params: &[NODES_ROW_PARAM, ("fanout", "fan-out")],
            columns: &[
                column("median", "intervals_to_equal"),
                column("99th percentile", "intervals_to_equal_p99"),
            ],
        }],
        figure: None,
    },
    PageSection {
        title: "What if nodes write more than messages carry?",
        introduction: "The overload of the Scuttlebutt paper (van Renesse et al. 2008): for 50 s, 128 nodes write twice as much as \
                messages carry. The first lines are the orderings of the paper, with its own figures in brackets.",
        tables: &[
            TableSpec {
                experiment: Experiment::Staleness,
                introduction: "",
                result_filter: &[("nodes", "128"), ("room", "100")],
                row_header_params: &[("ordering", "ordering")],
                columns: &[
                    column_with_expected("stalest copy, seconds", "peak_staleness_s", &[]),
                    column_with_expected("stale copies at a node at the end", "stale_at_75_s", &[]),
                ],
            },
            TableSpec {
                experiment: Experiment::Flow,
                introduction: "Flow control limits writers when datagrams carry too little and no stream (TCP) can be opened. All nodes \
                        together want to write twenty datagrams in each interval, without rumors:",
                result_filter: &[("greed", "1"), ("flow_control", "on")],
                row_header_params: &[
                    NODES_ROW_PARAM,
                    ("writes_in_a_datagram", "writes in a datagram"),
                    ("streams", "streams"),
                ],
                columns: &[
                    column("datagrams of writes per interval", "datagrams_of_writes_per_interval"),
                    column("age of the stalest copy, intervals", "staleness_settled_intervals"),
                ],
            },
        ],
        figure: None,
    },
    PageSection {
        title: "Does the simulator reproduce published results?",
        introduction: "Synchronous rounds until all nodes have a write, and in brackets what theory expects (Pittel 1987; Karp et al. 2000; \
                Doerr and Kostrygin 2017):",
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
