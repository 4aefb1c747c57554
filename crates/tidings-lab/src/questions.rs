//! What readers of the manual ask, and which measured figures answer it.

use crate::experiment::Experiment;

/// A section of the page.
pub(crate) struct Question {
    pub(crate) title: &'static str,
    /// What the tables have in common, and what to make of them.
    pub(crate) about: &'static str,
    pub(crate) tables: &'static [Table],
    /// The picture below the tables: the number of one of an experiment's, counted from zero.
    pub(crate) picture: Option<(Experiment, usize)>,
}

/// A table: one line for each combination of some settings.
pub(crate) struct Table {
    pub(crate) experiment: Experiment,
    /// What is said above the table, if there is more to say than above all of them.
    pub(crate) about: &'static str,
    /// The settings that all rows of the table have, with their values.
    pub(crate) only: &'static [(&'static str, &'static str)],
    /// The settings by which the lines differ, with their headings.
    pub(crate) lines: &'static [(&'static str, &'static str)],
    pub(crate) columns: &'static [Column],
}

/// A column of figures.
pub(crate) struct Column {
    pub(crate) heading: &'static str,
    pub(crate) metric: &'static str,
    /// The settings of this column alone.
    pub(crate) with: &'static [(&'static str, &'static str)],
    pub(crate) shown: Shown,
}

/// What stands in a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    /// What was measured.
    Measured,
    /// What was measured, and in brackets what was expected.
    Beside,
}

const fn column(heading: &'static str, metric: &'static str) -> Column {
    Column { heading, metric, with: &[], shown: Shown::Measured }
}

const fn of(
    heading: &'static str,
    metric: &'static str,
    with: &'static [(&'static str, &'static str)],
) -> Column {
    Column { heading, metric, with, shown: Shown::Measured }
}

const fn beside(
    heading: &'static str,
    metric: &'static str,
    with: &'static [(&'static str, &'static str)],
) -> Column {
    Column { heading, metric, with, shown: Shown::Beside }
}

const LOSS: (&str, &str) = ("loss", "messages lost");
const NODES: (&str, &str) = ("nodes", "nodes");

/// All sections, in the order of the page.
pub(crate) const QUESTIONS: &[Question] = &[
    Question {
        title: "How soon does a write reach all nodes?",
        about: "One write of 64 bytes with the default settings, `rumors = \"ring\"`. Times are in milliseconds. They contain the \
                20 ms for which a node collects writes before it sends them. Bytes are what each node was sent beyond the idle \
                traffic.",
        tables: &[
            Table {
                experiment: Experiment::Mongering,
                about: "",
                only: &[("way", "ring"), ("trouble", "none")],
                lines: &[NODES, LOSS],
                columns: &[
                    column("half of the nodes", "half_ms"),
                    column("all nodes", "last_ms"),
                    column("all nodes, 99th percentile", "last_p99_ms"),
                    column("copies per node", "copies"),
                    column("bytes per node", "bytes"),
                ],
            },
            Table {
                experiment: Experiment::Mongering,
                about: "The same for 128 nodes with other settings of `rumors`, and under trouble: a tenth of the nodes has just \
                        crashed, or has just joined, or all nodes write within one second. Then the budget for rumors \
                        (`rumor_datagrams`, `rumor_bytes`) delays writes. Milliseconds until all nodes have the write:",
                only: &[("nodes", "128"), ("loss", "0")],
                lines: &[("trouble", "trouble")],
                columns: &[
                    of("`ring`", "last_ms", &[("way", "ring")]),
                    of("`ring+1`", "last_ms", &[("way", "ring+1")]),
                    of("`feedback-counter-2`", "last_ms", &[("way", "feedback-counter-2")]),
                    of("rounds alone", "last_ms", &[("way", "off")]),
                ],
            },
        ],
        picture: Some((Experiment::Mongering, 0)),
    },
    Question {
        title: "How soon do rounds alone bring a write?",
        about: "Rounds repair what rumors lost. Times are in intervals, with a latency of a tenth of an interval one way. The \
                model is an ideal push-pull epidemic with the same timers.",
        tables: &[Table {
            experiment: Experiment::Scale,
            about: "",
            only: &[("latency", "0.1"), ("loss", "0")],
            lines: &[NODES, ("fanout", "fan-out")],
            columns: &[
                of("all nodes, mean", "intervals", &[("timing", "protocol")]),
                of("model", "intervals", &[("timing", "event")]),
                of("99th percentile", "p99", &[("timing", "protocol")]),
                of("copies per node", "copies", &[("timing", "protocol")]),
            ],
        }],
        picture: None,
    },
    Question {
        title: "How soon is a crash detected?",
        about: "Intervals from the crash until all other nodes show the node as unreachable, with the default `patience` of two \
                intervals. Each figure comes from 60 crashes, except for 1,000 nodes (40 crashes) and 10,000 nodes (5 crashes):",
        tables: &[
            Table {
                experiment: Experiment::Detection,
                about: "",
                only: &[("what", "crash"), ("patience", "2")],
                lines: &[NODES],
                columns: &[
                    of("median", "last_observer_intervals", &[("loss", "0")]),
                    of("90th percentile", "last_observer_p90", &[("loss", "0")]),
                    of("25 % of messages lost: median", "last_observer_intervals", &[("loss", "0.25")]),
                    of("90th percentile", "last_observer_p90", &[("loss", "0.25")]),
                ],
            },
            Table {
                experiment: Experiment::Detection,
                about: "Median for 128 nodes, by `patience`:",
                only: &[("what", "crash"), ("nodes", "128")],
                lines: &[LOSS],
                columns: &[
                    of("0", "last_observer_intervals", &[("patience", "0")]),
                    of("2 intervals", "last_observer_intervals", &[("patience", "2")]),
                    of("5 intervals", "last_observer_intervals", &[("patience", "5")]),
                ],
            },
        ],
        picture: None,
    },
    Question {
        title: "How often is a running node marked as unreachable?",
        about: "False positives per node and hour among 64 nodes, by `patience`. Each node that marks another one counts. The last \
                columns are for the default `patience`.",
        tables: &[
            Table {
                experiment: Experiment::Detection,
                about: "",
                only: &[("nodes", "64")],
                lines: &[("what", "fault"), LOSS],
                columns: &[
                    of("0", "false_convictions_per_node_hour", &[("patience", "0")]),
                    of("2 intervals", "false_convictions_per_node_hour", &[("patience", "2")]),
                    of("5 intervals", "false_convictions_per_node_hour", &[("patience", "5")]),
                    of(
                        "faulty nodes marked, per node and hour",
                        "convictions_of_the_ill_per_node_hour",
                        &[("patience", "2")],
                    ),
                    of("bytes sent per node and second", "bytes_per_node_second", &[("patience", "2")]),
                ],
            },
            Table {
                experiment: Experiment::Detection,
                about: "A node that stalls for longer than the `patience` can be marked. Share of stalls after which it is:",
                only: &[("what", "stall")],
                lines: &[("stall", "stall, intervals")],
                columns: &[
                    of("2 intervals", "share_convicted", &[("patience", "2")]),
                    of("5 intervals", "share_convicted", &[("patience", "5")]),
                ],
            },
        ],
        picture: None,
    },
    Question {
        title: "How does failure detection compare with SWIM?",
        about: "The same network and the same faults for Tidings and for plain SWIM with the settings of memberlist. Published \
                figures are those of Suresh et al. 2018 (Rapid), from their machines.",
        tables: &[
            Table {
                experiment: Experiment::Detection,
                about: "Seconds until a crash among 128 nodes is detected, by the time that a suspected node has to refute. This experiment \
                        samples its own 40 crashes, so its median for Tidings differs slightly from the one above:",
                only: &[("what", "crash beside SWIM")],
                lines: &[("patience", "patience"), ("detector", "detector")],
                columns: &[
                    column("all nodes, median", "last_observer"),
                    column("99th percentile", "last_observer_p99"),
                    column("messages per node and second", "messages_per_node_second"),
                ],
            },
            Table {
                experiment: Experiment::Detection,
                about: "Messages of some of 128 nodes are delayed by up to 33 s, both ways. How often healthy nodes marked healthy \
                        nodes as unreachable in two minutes:",
                only: &[("what", "mute nodes"), ("patience", "2")],
                lines: &[("ill", "nodes with delays")],
                columns: &[
                    of("Tidings", "convictions_of_the_healthy_by_the_healthy", &[("detector", "protocol")]),
                    of("SWIM", "convictions_of_the_healthy_by_the_healthy", &[("detector", "swim")]),
                ],
            },
            Table {
                experiment: Experiment::SickLinks,
                about: "The same where 3 of 300 nodes have faulty links. For 20 of each 40 intervals, deaf nodes receive nothing, and \
                        mute ones send nothing.",
                only: &[("nodes", "300")],
                lines: &[("what", "fault")],
                columns: &[
                    of("Tidings", "convictions_of_the_healthy_by_the_healthy", &[("detector", "protocol")]),
                    of("SWIM", "convictions_of_the_healthy_by_the_healthy", &[("detector", "swim")]),
                ],
            },
            Table {
                experiment: Experiment::SickLinks,
                about: "Ten of 1,000 nodes crash at once. **Tidings sends far more than others then**:",
                only: &[("what", "10 crash at once")],
                lines: &[("detector", "system")],
                columns: &[
                    column("all detected, intervals", "all_know_intervals"),
                    column("kB sent per node and second", "kilobytes_sent_per_node_second"),
                ],
            },
        ],
        picture: None,
    },
    Question {
        title: "How soon does a new node know the cluster?",
        about: "A new node gets one other node as its seed. Or all nodes start at once, with the first one as their seed. Times \
                are in intervals.",
        tables: &[
            Table {
                experiment: Experiment::Join,
                about: "",
                only: &[],
                lines: &[NODES],
                columns: &[
                    column("the new node knows all", "knows_all_intervals"),
                    column("all know the new node", "known_by_all_intervals"),
                    column("all start at once: all know all", "all_know_all_intervals"),
                ],
            },
            Table {
                experiment: Experiment::SickLinks,
                about: "Many nodes that join through one seed, beside published figures. Nodes of Rapid agree on each view, so that \
                        they show few sizes of the cluster on the way:",
                only: &[("what", "all join through one seed")],
                lines: &[("detector", "system"), NODES],
                columns: &[
                    column("all know all, seconds", "all_know_all_seconds"),
                    column("sizes of the cluster seen", "cluster_sizes_seen"),
                ],
            },
        ],
        picture: None,
    },
    Question {
        title: "How soon do nodes agree after a network partition?",
        about: "Two halves were apart for sixty intervals, in which every node wrote once. Intervals from the end of the partition \
                until all nodes hold the same and see each other as live:",
        tables: &[Table {
            experiment: Experiment::Heal,
            about: "",
            only: &[("model", "protocol")],
            lines: &[NODES, ("fanout", "fan-out")],
            columns: &[
                column("median", "intervals_to_equal"),
                column("99th percentile", "intervals_to_equal_p99"),
            ],
        }],
        picture: None,
    },
    Question {
        title: "What if nodes write more than messages carry?",
        about: "The overload of the Scuttlebutt paper (van Renesse et al. 2008): for 50 s, 128 nodes write twice as much as \
                messages carry. The first lines are the orderings of the paper, with its own figures in brackets.",
        tables: &[
            Table {
                experiment: Experiment::Staleness,
                about: "",
                only: &[("nodes", "128"), ("room", "100")],
                lines: &[("ordering", "ordering")],
                columns: &[
                    beside("stalest copy, seconds", "peak_staleness_s", &[]),
                    beside("stale copies at a node at the end", "stale_at_75_s", &[]),
                ],
            },
            Table {
                experiment: Experiment::Flow,
                about: "Flow control limits writers when datagrams carry too little and no stream (TCP) can be opened. All nodes \
                        together want to write twenty datagrams in each interval, without rumors:",
                only: &[("greed", "1"), ("flow_control", "on")],
                lines: &[NODES, ("writes_in_a_datagram", "writes in a datagram"), ("streams", "streams")],
                columns: &[
                    column("datagrams of writes per interval", "datagrams_of_writes_per_interval"),
                    column("age of the stalest copy, intervals", "staleness_settled_intervals"),
                ],
            },
        ],
        picture: None,
    },
    Question {
        title: "Does the simulator reproduce published results?",
        about: "Synchronous rounds until all nodes have a write, and in brackets what theory expects (Pittel 1987; Karp et al. 2000; \
                Doerr and Kostrygin 2017):",
        tables: &[Table {
            experiment: Experiment::Spread,
            about: "",
            only: &[("timing", "sync"), ("fanout", "1"), ("loss", "0")],
            lines: &[NODES],
            columns: &[
                beside("push", "rounds", &[("mode", "push")]),
                beside("pull", "rounds", &[("mode", "pull")]),
                beside("push-pull", "rounds", &[("mode", "push-pull")]),
            ],
        }],
        picture: Some((Experiment::Spread, 0)),
    },
];
