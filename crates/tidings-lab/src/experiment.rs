//! The catalogue of the lab's experiments: their command-line names and the text that reports print about
//! them.
//!
//! Each description says what the experiment measures, where its expected values come from, and how to
//! interpret the results. `runner.rs` maps each experiment to the module that runs it.

pub(crate) mod balancing;
pub(crate) mod broadcast;
pub(crate) mod detect;
pub(crate) mod detection;
pub(crate) mod digest;
pub(crate) mod flow;
pub(crate) mod heal;
pub(crate) mod join;
pub(crate) mod messages;
pub(crate) mod mongering;
pub(crate) mod rumors;
pub(crate) mod scale;
pub(crate) mod sick_links;
pub(crate) mod spread;
pub(crate) mod staleness;

use std::fmt;
use std::str::FromStr;

/// An experiment that [`Lab::run`](crate::Lab::run) can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Experiment {
    /// Measures how long one write takes to reach all nodes.
    Spread,
    /// Measures how a write spreads among up to 10,000 simulated Tidings nodes.
    Scale,
    /// Reproduces the rumor mongering model of Demers et al. 1987, in which nodes eventually stop spreading a
    /// rumor.
    Rumors,
    /// Compares rumor mongering strategies on simulated Tidings nodes.
    Mongering,
    /// Measures the latency, network cost and sustainable rate of messages published on topics.
    Messages,
    /// Runs the workload of fly.io's broadcast challenge and checks the challenge's limits.
    Broadcast,
    /// Measures how stale replicas become when updates are written faster than gossip messages can carry
    /// them.
    Staleness,
    /// Measures how Tidings' flow control throttles nodes that write faster than the cluster can replicate.
    Flow,
    /// Measures how many digest entries differ between two nodes when they gossip.
    Digest,
    /// Measures crash detection time and false suspicions in models of SWIM and phi accrual, and on simulated
    /// Tidings nodes.
    Detect,
    /// Measures how soon all simulated Tidings nodes detect a crash, and how often bad network conditions
    /// cause false positives.
    Detection,
    /// Measures how a few nodes with faulty links affect the rest of the cluster, in Tidings and in plain
    /// SWIM.
    SickLinks,
    /// Measures how soon the cluster converges after a partition heals.
    Heal,
    /// Measures how soon a joining node and the rest of the cluster learn of each other.
    Join,
    /// Measures how long requests wait when clients choose a server based on stale reports of each server's
    /// load.
    Balancing,
}

/// The error for parsing a name that matches no [`Experiment`]. Holds the rejected name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownExperimentError(pub String);

/// The explanatory text that reports print beside an experiment's results.
#[derive(Debug, Clone, Copy)]
pub struct ExperimentDescription {
    /// A summary of the setup and of the quantities that the experiment measures.
    pub what: &'static str,
    /// A description of where the expected values come from: published papers, independent computations or
    /// the project's design targets.
    pub source: &'static str,
    /// Paragraphs that interpret the results, especially those that differ from the expected values.
    pub notes: &'static [&'static str],
}

impl Experiment {
    /// All experiments, in the order in which reports list them.
    pub const ALL: [Self; 15] = [
        Self::Spread,
        Self::Scale,
        Self::Rumors,
        Self::Mongering,
        Self::Messages,
        Self::Broadcast,
        Self::Staleness,
        Self::Flow,
        Self::Digest,
        Self::Detect,
        Self::Detection,
        Self::SickLinks,
        Self::Heal,
        Self::Join,
        Self::Balancing,
    ];

    /// Returns the experiment's name as used on the command line and in reports, for example `sick-links`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Scale => "scale",
            Self::Rumors => "rumors",
            Self::Mongering => "mongering",
            Self::Messages => "messages",
            Self::Broadcast => "broadcast",
            Self::Staleness => "staleness",
            Self::Flow => "flow",
            Self::Digest => "digest",
            Self::Detect => "detect",
            Self::Detection => "detection",
            Self::SickLinks => "sick-links",
            Self::Heal => "heal",
            Self::Join => "join",
            Self::Balancing => "balancing",
        }
    }

    /// Returns the explanatory text that reports print for this experiment.
    #[must_use]
    pub fn description(self) -> ExperimentDescription {
        match self {
            Self::Spread => WRITE_SPREAD_DESCRIPTION,
            Self::Scale => SPREAD_AT_SCALE_DESCRIPTION,
            Self::Rumors => RUMOR_MODEL_DESCRIPTION,
            Self::Mongering => RUMOR_STRATEGIES_DESCRIPTION,
            Self::Messages => TOPIC_DELIVERY_DESCRIPTION,
            Self::Broadcast => BROADCAST_CHALLENGE_DESCRIPTION,
            Self::Staleness => REPLICA_STALENESS_DESCRIPTION,
            Self::Flow => FLOW_CONTROL_DESCRIPTION,
            Self::Digest => DIGEST_DIFFERENCES_DESCRIPTION,
            Self::Detect => DETECTOR_MODELS_DESCRIPTION,
            Self::Detection => FAILURE_DETECTION_DESCRIPTION,
            Self::SickLinks => FAULTY_LINKS_DESCRIPTION,
            Self::Heal => PARTITION_RECOVERY_DESCRIPTION,
            Self::Join => JOIN_TIME_DESCRIPTION,
            Self::Balancing => LOAD_BALANCING_DESCRIPTION,
        }
    }
}

impl fmt::Display for Experiment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Experiment {
    type Err = UnknownExperimentError;

    fn from_str(name: &str) -> Result<Self, UnknownExperimentError> {
        let experiment = Self::ALL.into_iter().find(|experiment| experiment.name() == name);
        experiment.ok_or_else(|| UnknownExperimentError(name.to_owned()))
    }
}

impl fmt::Display for UnknownExperimentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Experiment::ALL.map(Experiment::name).join(", ");
        write!(f, "unknown experiment {:?}: expected one of {names}", self.0)
    }
}

impl std::error::Error for UnknownExperimentError {}

const WRITE_SPREAD_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures how long one write takes to reach all nodes. The `timing` column says what was \
           simulated. `sync` is a model with synchronous rounds, in which every node contacts its peers and \
           acts on what it knew at the start of the round. `event` is a model in which each node has its own \
           timer, and `event-0.1T` adds a one-way latency of a tenth of the gossip interval. With several \
           exchanges per interval, `event` spaces them evenly and `burst` starts them all at once. \
           `protocol` is the real Tidings protocol with the same latency.",
    source: "For n nodes, push takes log2 n + ln n + 1.1 rounds (Pittel 1987, quoted by Demers et al. 1987, \
             section 1.3). Pull takes log2 n + log2 ln n + 1.0 rounds, and push-pull takes log3 n + log2 ln \
             n (Karp, Schindelhauer, Shenker and Vöcking 2000; Doerr and Kostrygin 2017). Independent \
             programs computed the constants, `t_ave`, `copies`, and the values for higher fan-out, message \
             loss and independent timers. Where they gave no value, the formulae apply, or the epidemic's \
             recurrence for message loss and higher fan-out. Tidings is compared with the model that has the \
             same latency: it may take from 15 % less to 10 % more time, and send 10 % more or fewer copies.",
    notes: &[
        "`residual` is the mean number of rounds minus (log3 n + log2 ln n). `slope` is how fast the mean, \
         after subtracting log2 ln n, grows with log3 n. `p99` is the 99th percentile over all runs, `t_ave` \
         is the mean time until a node receives the write, and `copies` is the number of times the value was \
         sent, per node.",
        "For push and pull with a million nodes, the independent computation has only twelve runs (34.6 and \
         25.2 rounds), so the formulae give the expected values instead. There are no expected values for \
         `t_ave` in pull mode, or for `p99`, `t_ave` and `copies` with independent timers. The `digest` \
         experiment checks the number of copies with independent timers.",
        "When messages are lost, Tidings does better than the model, because it resends messages that got no \
         reply. It is then almost as fast as without loss, but sends up to 50 % more copies. The accepted \
         range therefore runs from 15 % below the model without loss to 10 % above the model with loss. \
         Results for fewer than ten nodes are shown but not checked.",
    ],
};

const SPREAD_AT_SCALE_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures how long a 64-byte write takes to reach up to 10,000 Tidings nodes through periodic \
           gossip alone, with one and with three exchanges per gossip interval. Two models serve for \
           comparison: `event` spaces the three exchanges evenly over the interval, as Tidings does, and \
           `burst` starts all three at once.",
    source: "Both models were computed independently. With one exchange per interval, Tidings may take up to \
             15 % longer than the model. With three, it may take up to 10 % longer than `event`, and without \
             message loss it must be at least 13 % faster than `burst`. It may send up to 5 % more copies. \
             With 10,000 nodes, it may take up to 15 % longer than `burst`. With rumors (immediate \
             forwarding of updates) turned on, a write must take at most half the mean time of periodic \
             gossip alone, and at most three copies per node.",
    notes: &[
        "To prevent traffic amplification, a node sends an unverified address at most three times as many \
         bytes as it received from that address. In an idle cluster, the opening message (SYN) has 46 bytes, \
         so a reply with updates exceeds this limit and the exchange must be repeated with a cookie that \
         verifies the address. Among nodes that have not been in contact before, this costs a write about a \
         fifth of its time and a fifth more copies. That applies to the cluster of 10,000 nodes. The \
         clusters of 100 and 1,000 nodes gossip for 150 and 600 intervals before the measurement, so their \
         addresses are verified. Rumors are not affected, because they do not wait for an exchange.",
        "The results come from 200 writes in 20 clusters of 100 nodes, 40 writes in two clusters of 1,000, \
         and two consecutive writes in one cluster of 10,000. A run fails unless every write reaches every \
         node. When messages are lost, Tidings retries, which the models do not.",
    ],
};

const RUMOR_MODEL_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Reproduces the rumor mongering model of Demers et al., in which 1,000 sites (nodes) pass on a \
           rumor until they lose interest. `residue` is the fraction of sites that never receive the rumor, \
           and `traffic` is the number of copies that each site sends. `t_ave` and `t_last` are the mean and \
           the longest delay, in cycles (rounds). In table 1 of the paper, a site pushes until k consecutive \
           peers already had the rumor. In table 2, it pushes and stops with probability 1/k after each \
           contact. In table 3, sites pull, and a site stops after k consecutive cycles in which no peer \
           that contacted it needed the rumor.",
    source: "Demers et al. 1987, tables 1 to 3. For residue and traffic in table 1, an independent \
             computation with the two rules described below adds one more digit to the paper's rounded \
             values.",
    notes: &[
        "Reproducing table 1 requires two rules that the paper does not state. A contact counts as \
         unnecessary if the peer had the rumor at the start of the cycle, and a useful contact resets the \
         counter. Without these rules, the residue for k = 2 is 0.059 instead of 0.037.",
        "Neither this experiment nor the independent computation reproduces `t_ave` in tables 1 and 2. In \
         table 1, the paper gives 11.0 to 12.8 as k grows, and the experiment gives 9.8 to 10.1. In table 2, \
         the paper gives 19 to 13.8, and the experiment gives 20.2 to 11.9. These values are shown but not \
         checked. All other values in the two tables match, and so does `t_ave` in table 3.",
        "`ln_residue_plus_traffic` should be zero, because pushing m copies per site leaves a residue of \
         e^-m under any stopping rule (section 1.4 of the paper). In table 3 with k = 3, only four sites in \
         a million miss the rumor, which is too few for a narrow accepted range.",
    ],
};

const RUMOR_STRATEGIES_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Compares strategies for rumors, with which Tidings forwards an update immediately instead of \
           waiting for periodic gossip. One 64-byte write spreads on a local network (0.5 to 1.5 ms one \
           way), while periodic gossip runs once a second. With `ring`, a node that receives the write \
           announces it to the nodes 1, 4, 16, ... positions away in both directions on the ring of node \
           IDs, and those that lack the write request it. `ring+1` also sends the write itself to the \
           farthest of those nodes. The other strategies, from Demers et al., send the write to a random \
           node every 20 ms until a stopping rule applies. The `fault` column names an added difficulty: a \
           tenth of the nodes have just crashed undetected, a tenth have just joined and are not yet known \
           to all, or every node writes within the same second.",
    source: "The project's targets. Without message loss, 99 % of writes reach all of 128 nodes within 100 \
             ms, and all of 1,000 nodes within 120 ms. With 25 % loss, the median is at most 200 ms and the \
             99th percentile at most 1.2 s. At most 1.6 copies are sent per node.",
    notes: &[
        "`half_ms` and `last_ms` are the median times until half of the nodes and all nodes have the write. \
         Both include the 20 ms for which the writer waits to batch further writes. `bytes` is the traffic \
         per node beyond idle gossip. `late` is the fraction of runs in which some node waited more than \
         half a second, which means that rumors missed the node and periodic gossip delivered the write.",
        "Announcing to the nodes 1, 2, 4, ... positions ahead would be equally fast, but needs 6.4 rumors \
         per node with 128 nodes and 9.8 with 1,000. Announcing in both directions to the nodes 1, 4, 16, \
         ... positions away needs only 4.6 and 7.0, because on each link only the node that receives the \
         write first announces it.",
        "When more than one message in six is lost, a node announces each update twice, and requests an \
         announced update up to twelve times. This keeps the 99th percentile for 128 nodes at about a \
         quarter of a second.",
    ],
};

const TOPIC_DELIVERY_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures the delivery of 64-byte messages published on a topic. Each of 30 nodes has a subscriber \
           and the default configuration, and the latency is 0.5 ms, as on a local network. `to_one` is the \
           time until a message reaches a subscriber on another node, and `to_all` is the time until it \
           reaches the last subscriber.",
    source: "The values for Serf were measured by others, with 30 agents on one machine; Serf sends each \
             event 4 ceil(log10 31) times per node. The target for a single message is a fifth of Serf's \
             times. The expected number of copies is one per node, the optimum of Plumtree (Leitão, Pereira \
             and Rodrigues 2007). The expected sustainable rate follows from how many messages a node may \
             retain for a minute.",
    notes: &[
        "`datagrams` and `bytes` are totals over all nodes, excluding the traffic of the idle cluster. Each \
         time includes the 20 ms for which a publisher waits to batch further messages.",
        "A rate counts as sustained if every subscriber receives every message and every node retains \
         its messages for the whole retention time. The rate starts at 1,000 messages per second and rises in steps of 500 until it is no \
         longer sustained. To keep the run short, both the retention time and the space for retained \
         messages are a twentieth of their defaults. CPU time is not simulated.",
    ],
};

const BROADCAST_CHALLENGE_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Runs the workload of fly.io's broadcast challenge: 25 nodes with a one-way latency of 100 ms \
           together publish 100 broadcasts per second for 20 s. Each broadcast is a message on a topic. \
           `to_all` is the time until a broadcast reaches the last node. `messages_per_broadcast` counts all \
           messages between nodes, including periodic gossip.",
    source: "The limits of the challenge. Part 3d allows fewer than 30 messages per operation, a median \
             latency of 400 ms and a maximum of 600 ms. Part 3e allows fewer than 20 messages, a median of 1 \
             s and a maximum of 2 s.",
    notes: &[
        "In the original challenge, half of the operations are reads, which need no messages. Here every \
         operation is a broadcast, so there are twice as many broadcasts.",
        "`exponential` links have a random latency with a mean of 100 ms, and the challenge's limits do not \
         apply to them. In the `parted` runs, the cluster is split in half for the last 10 s, and `missing` \
         counts what some node still lacks 10 s after the partition heals.",
    ],
};

const REPLICA_STALENESS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Reproduces the overload experiment of the Scuttlebutt paper. 128 nodes with 64 keys each gossip \
           once a second, and from 15 s on, an exchange carries at most 100 updates in each direction. Each \
           node writes once a second until 120 s, and twice a second from 25 to 75 s. The `ordering` decides \
           which updates are sent first. Further rows let the nodes adapt their write rate to the capacity. \
           `protocol` is Tidings under the same load, with periodic gossip only and with 4,000-byte \
           datagrams, which carry about 100 updates.",
    source: "Van Renesse, Dumitriu, Gough and Thomas 2008 (Scuttlebutt), read off figures 2a, 2b and 3a. The \
             accepted ranges cover both the paper's curves and four runs of an independent computation.",
    notes: &[
        "Stale copies are counted per node, because the results match figure 2b of the paper only when \
         counted that way.",
        "The maximum staleness is higher here than in the single run that the paper shows: 41 s instead of \
         23 s with the depth ordering, and 64 s instead of 44 s with precise-oldest. The paper does not \
         define staleness precisely. Here it is the time since the oldest write to a key that the node has \
         not received. As in the paper, the depth ordering is by far the best, so up to 55 s is accepted for \
         depth, and at least 60 s for the other orderings.",
        "In Tidings, updates that do not fit into one message need not wait for the next gossip round. A \
         node repeats the exchange up to four times while it keeps receiving updates, and fetches a large \
         backlog over a stream (TCP).",
        "`writes_per_interval` is 1.28 times the capacity of a message, for any number of nodes. That is \
         about two thirds of the theoretical maximum, because in each interval a node starts one exchange \
         and replies to one.",
    ],
};

const FLOW_CONTROL_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures how flow control throttles nodes that write more than gossip can carry. Together, the \
           nodes try to write twenty datagrams' worth of updates per gossip interval. Only periodic gossip \
           spreads the updates, and streams (TCP) are refused unless the row says otherwise. \
           `datagrams_of_writes_per_interval` is how much the nodes actually write. In the rows with a \
           `greed` above 1, one node tries to write forty times as much as each of the others, which try to \
           write only a quarter of their share. Staleness is the age of the oldest write that any of eight \
           observed nodes still lacks.",
    source: "Van Renesse, Dumitriu, Gough and Thomas 2008, section 4 and figure 3. The total write rate is \
             proportional to the capacity of a message, does not depend on the number of nodes, and is \
             shared equally. Copies are about five gossip intervals out of date, and at most 21 when the \
             capacity is suddenly halved.",
    notes: &["With streams (TCP), no throttling is needed. A node that lacks more than datagrams can carry \
              fetches the backlog once, in fewer bytes, and values that were overwritten in the meantime are \
              never sent. No writer is throttled as long as each stream completes within a gossip interval."],
};

const DIGEST_DIFFERENCES_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures d, the number of nodes whose state differs between two peers when they gossip. U nodes \
           change their state per gossip interval, and each node starts f exchanges per interval. The \
           experiment also measures the cost of encoding such a difference in a rateless sketch, a data \
           structure for set reconciliation.",
    source: "d = c U / f, where c is the number of copies that each node receives, because every change must \
             reach every node through an exchange between two nodes that differ. The values of c come from \
             an independent computation. The values for sketches come from Yang, Gilad and Alizadeh 2024 \
             (arXiv 2402.02668), who give a limit of 1.35 symbols per element, and from an independent \
             computation of their mapping.",
    notes: &[
        "If only real changes raise a node's version, the size of the difference does not depend on the \
         number of nodes. If heartbeats raise the version too, as in Cassandra, two peers differ in the \
         state of 65 % of all nodes (32 % with three exchanges per interval), and no encoding of differences \
         can save much. This is why Tidings keeps heartbeats out of its versions.",
        "Without message loss, every exchange between two nodes that differ sends exactly one copy. A \
         deviation in `f_d_per_u_over_copies` would therefore indicate a bug in the model.",
    ],
};

const DETECTOR_MODELS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Compares failure detectors by how soon they detect a crash and how often they suspect a running \
           node. With `swim`, each member probes one random member per period, and asks helpers to probe \
           indirectly if it gets no reply. `phi` is the phi accrual detector with a normal distribution. \
           `protocol` is Tidings with its recommended configuration and a one-way latency of a tenth of the \
           gossip interval.",
    source: "For SWIM, Das, Gupta and Motivala 2002, sections 3.1 and 4: the first detection takes 1 / (1 - \
             (1 - 1/(n-1))^(n-1)) periods, which approaches 1.58 in large clusters, and a running member is \
             suspected with probability (1 - q^2) (1 - q^4)^k. For phi accrual, values read off figures 8 \
             and 9 of Hayashibara et al. 2004. For Tidings, the design calculation: at any cluster size, the \
             first node marks a crashed node as unreachable after 2.9 gossip intervals (median) or 7.0 (99th \
             percentile).",
    notes: &[
        "The heartbeat trace of Hayashibara et al. is not available, so the experiment generates a similar \
         one. It has the paper's mean interval of 103.9 ms and its loss of 0.4 %, half in single heartbeats \
         and half in bursts of 28.7 heartbeats on average. A jitter of 13 ms makes a single lost heartbeat \
         exceed threshold 8 but not threshold 12, which is how the paper explains the sharp drop in mistakes \
         between those thresholds. Only that drop is checked: from threshold 8 to 12, mistakes must fall at \
         least fourfold, and detection may take at most 2.5 times as long. The paper's other values are \
         shown but not checked. The generated trace has no network outages, and detection is faster with it.",
        "Tidings is expected to first mark a crashed node as unreachable after 3.35 gossip intervals rather \
         than the calculated 2.9. The calculation assumes instant replies, but here a reply takes a fifth of \
         an interval, so a probe counts as failed only after half an interval. `all_convict`, the time until \
         all nodes have marked the crashed node, may be as long as 2.9 intervals plus the time that a write \
         takes to spread.",
    ],
};

const FAILURE_DETECTION_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures failure detection in Tidings on a local network (0.5 to 1.5 ms one way), with one \
           exchange per gossip interval. The `crash` rows show when the first, the median and the last node \
           mark a crashed node as unreachable, as the median over all runs. The other rows show how often \
           running nodes are wrongly marked, counting each node that marks one. In metric names, marking a \
           node as unreachable is called a conviction. `probes` counts direct probes (SYN messages) and the \
           messages of indirect probes.",
    source: "The project's targets, for the default `patience` (the time that a suspected node has to \
             respond) of two gossip intervals. At any cluster size and with up to 25 % message loss, the \
             median node detects a crash within 3.2 intervals and the last node within 3.5. There are no \
             false positives, except for up to 0.01 per node-hour at 25 % loss. The values for stalls come \
             from an independent computation. The scenarios with stalling, starved and mute nodes follow \
             Dadgar, Phillips and Currey 2018 (Lifeguard), and those with lossy and deaf nodes follow Suresh \
             et al. 2018 (Rapid). Compared with plain SWIM, Tidings may mark healthy nodes as unreachable at \
             most 3 % as often, or 4 % counting only marks made by healthy nodes; Lifeguard achieves 1.5 % \
             and 1.9 %. Tidings must also detect a crash as soon as SWIM in the median and at most 10 % \
             later in the 99th percentile, with at most 15 % more messages.",
    notes: &[
        "The detection time has four parts: 0.7 gossip intervals (median) until some node probes the crashed \
         node, two intervals of `patience` in which the node could still respond, one last probe with its \
         timeout, and a few milliseconds to inform all nodes. More exchanges per interval shorten only the \
         first part.",
        "The messages to and from `mute` nodes are delayed by up to 33 s while their clocks keep running, as \
         in Lifeguard's interval experiment. Plain SWIM uses memberlist's settings: three helpers after half \
         a period, and gossip five times per period. In SWIM, a mute node declares one healthy node dead per \
         period, and all nodes believe that until the healthy node refutes it. In Tidings, failed probes \
         from a single node are not enough, and a node becomes more cautious as more of its peers fail to \
         reply. Both detectors give a suspected node the same time to respond (`patience`). The counts are \
         means over two-minute runs, with a fault schedule that differs from the paper's.",
        "`deaf` nodes receive nothing, but the messages that they send prove that they are running. A node \
         whose messages reach no other node is marked as unreachable, like a crashed node, and becomes live \
         again when its messages get through.",
        "When all nodes start at once, the seed handles more datagrams than other nodes, because every node \
         contacts it first. Large transfers use streams (TCP), which that figure does not include.",
    ],
};

const FAULTY_LINKS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Compares Tidings with plain SWIM in three situations: three of 300 nodes have faulty links, ten \
           of 1,000 nodes crash at once, and 1,000 nodes join through one seed. SWIM uses memberlist's \
           settings for a local network, and faces the same faults.",
    source: "Suresh et al. 2018 (Rapid), figures 5 to 10 and table 1, which cover memberlist, Akka, \
             ZooKeeper and Rapid. Rows marked as published were measured by those authors on their own \
             machines. The project's targets are that no healthy node marks another healthy node as \
             unreachable, that all nodes detect the ten crashes within 12 gossip intervals, and that all \
             joining nodes know each other within 15 intervals.",
    notes: &[
        "The paper uses 1,000 nodes, ten of them with faulty links. This experiment keeps the proportion but \
         uses 300 nodes, because the larger cluster takes minutes to simulate.",
        "The paper reports its results for faulty links only as charts. They show that memberlist and \
         ZooKeeper either flap or never remove the faulty nodes, that Akka also removes healthy nodes, and \
         that Rapid removes exactly the faulty nodes.",
        "`cluster_sizes_seen` counts the different numbers of live nodes that healthy nodes reported during \
         the run. Rapid reports only four sizes while 1,000 nodes join, because its nodes agree on each \
         membership list before using it. In Tidings, as in memberlist, each node adds members as it learns \
         of them. That is equally fast, but the nodes do not all change at the same moment.",
    ],
};

const PARTITION_RECOVERY_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures how soon a cluster converges after a network partition. The `sync` rows use a model with \
           synchronous push-pull rounds, in which a fraction of the nodes starts with an update. The \
           `protocol` rows use Tidings: the cluster is split in half for 60 gossip intervals, during which \
           every node writes once.",
    source: "The values for the model come from an independent computation. With a fan-out of three, that \
             computation gives whole numbers (two, three and four rounds), so a deviation of 0.4 is \
             accepted. For Tidings, the project's target is three gossip intervals with a fan-out of three, \
             and five with a fan-out of one.",
    notes: &[
        "`intervals_to_equal` is the mean time until all nodes agree on the state of the nodes that they \
         consider live, and `intervals_to_all_live` is the mean time until every node considers every other \
         node live. After 60 gossip intervals, each half has marked the other half as unreachable. Nodes \
         keep contacting unreachable nodes, with a probability that is the ratio of unreachable to live \
         nodes, so data crosses in the first interval after the partition heals. A node that sees another \
         node return tells its peers immediately, and sends that node's heartbeat ahead of other heartbeats.",
    ],
};

const JOIN_TIME_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Measures how soon joining nodes and the rest of the cluster learn about each other. In one case, \
           a single new node joins with an existing node as its seed. In the other case, all nodes start at \
           once with the first node as their seed.",
    source: "A join spreads like a write, so the expected time is that of the `event` model in the `spread` \
             experiment, plus one gossip interval in which the new node checks that its name is not in use. \
             The project's targets are that a new node knows all nodes within 10 intervals, and that nodes \
             that start at once all know each other within 15.",
    notes: &[
        "The accepted time until all nodes know a new node runs from the model's time to 25 % above the \
         expected time. The lower bound omits the interval for the name check, because the node's first \
         exchange may already announce it.",
    ],
};

const LOAD_BALANCING_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Compares load balancing strategies when load reports are out of date. Ten independent callers \
           choose among thirty servers, which are busy 80 % of the time. Each server periodically reports \
           its number of requests, and `age_s` is the mean age of those reports in seconds. `wait` is how \
           long a request queues, as a multiple of the time that it takes to serve. `oracle` is an ideal \
           strategy that always sees the current queues.",
    source: "`adaptive` follows Dahlin 2000 (Interpreting Stale Load Information). Mitzenmacher 2000 (How \
             Useful Is Old Information?) describes how stale reports affect the other strategies. The \
             project's targets are that `adaptive` is at most 5 % worse than round robin with reports of any \
             age, and waits at most twice as long as the oracle with fresh reports.",
    notes: &[
        "With stale load reports, all callers send their requests to the same few servers. Choosing the less \
         loaded of two servers becomes worse than ignoring load once reports are a tenth of a second old, \
         and choosing the least loaded of all servers becomes worse even sooner.",
    ],
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_experiment_name_and_rejects_unknown_names() {
        for experiment in Experiment::ALL {
            assert_eq!(experiment.name().parse(), Ok(experiment));
            assert!(!experiment.description().what.is_empty() && !experiment.description().source.is_empty());
        }
        assert_eq!(
            "gossip".parse::<Experiment>().expect_err("there is none").to_string(),
            "unknown experiment \"gossip\": expected one of spread, scale, rumors, mongering, messages, broadcast, staleness, flow, digest, detect, detection, sick-links, heal, join, balancing"
        );
    }
}
