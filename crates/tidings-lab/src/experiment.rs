//! The catalogue of the lab's experiments: their command-line names and the text that reports print about
//! them.
//!
//! Each description says what the experiment measures, where its expected values come from, and how to
//! interpret the results. `runner.rs` maps each experiment to the module that runs it.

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
    /// Measures how long requests wait when callers choose servers from stale load reports.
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
        write!(f, "there is no experiment {:?}: there are {names}", self.0)
    }
}

impl std::error::Error for UnknownExperimentError {}

const WRITE_SPREAD_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "How long one write takes to reach all nodes. `sync` counts synchronous rounds: each node calls others, and all act \
           on what they knew when the round began. `event` has timers that run freely, without latency or (`event-0.1T`) \
           with a tenth of the interval one way; with several exchanges an interval it spreads them, and `burst` begins \
           them at once. `protocol` is the full protocol, real messages and all, with the same latency.",
    source: "Push: log2 n + ln n + 1.1 (Pittel 1987, quoted by Demers et al. 1987, section 1.3); pull: log2 n + log2 ln n \
             + 1.0; push-pull: log3 n + log2 ln n (Karp, Schindelhauer, Shenker and Vöcking 2000; Doerr and Kostrygin \
             2017). The constants, t_ave, the copies, several calls a round, loss and free timers: computed by independent \
             programs. Where those have no figure: the formulae, and for loss and several calls the recursion of the \
             epidemic. The full protocol is held to the model that has its latency: from 15 % less time to 10 % more, \
             and 10 % of the copies either way.",
    notes: &[
        "`residual` is what the mean leaves over log3 n + log2 ln n, and `slope` how the mean, less log2 ln n, grows beside \
         log3 n. `p99` is what one run of a hundred exceeds, `t_ave` the mean time at which a node learns, `copies` how often \
         the value was sent for each node.",
        "Of push and pull among a million there are twelve runs only of the independent computation (34.6 and 25.2 rounds): \
         there the formulae are expected. `t_ave` of pull, and `p99`, `t_ave` and `copies` of free timers, are shown without an \
         expectation here; the copies of free timers are judged in `digest`.",
        "**Where messages are lost, the full protocol is not the model**: it repeats what got no answer, and is nearly as fast \
         as without loss, for up to half as many copies again. It is then accepted from 15 % less than the model without \
         loss to 10 % more than the one with it. Fewer than ten nodes are shown and not judged.",
    ],
};

const SPREAD_AT_SCALE_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "One write of 64 bytes in the full protocol at up to 10,000 nodes, by rounds alone: with one exchange an interval, and \
           with three. `event` and `burst` are the models of `spread`: three exchanges that are spread over the interval, and \
           three at once. The full protocol spreads its own.",
    source: "Independent computations of both models. The full protocol: with one exchange, up to 15 % more time than the model; \
             with three, up to 10 % more than the model that spreads them, and without loss 13 % less at least than the burst \
             takes; up to 5 % more copies. Of 10,000: up to 15 % more than the burst. Rumors before rounds: half of the time that \
             rounds alone take on the mean, and three copies at most.",
    notes: &[
        "A node sends at most three times what came from it to an address that is not proved. In the calm a SYN has 46 \
         bytes, so that an answer with updates does not fit, and the exchange is begun again with a cookie. **That costs a write among nodes \
         that have not met a fifth of its time**, and a fifth more copies: so it is with 10,000 nodes, who never have, and was among \
         100 (2.7 intervals with three exchanges, 1.6 copies) and 1,000 (3.6, 1.5) that began just then. Those of the \
         table have gossiped for 150 and 600 intervals before. Rumors do not wait for rounds.",
        "Of 10,000 nodes there are two writes, one after the other in one cluster, of 1,000 forty in two clusters, of 100 two \
         hundred in twenty. Everybody has each in the end, or the run fails. Where messages are lost, the full protocol asks again, \
         which the models do not.",
    ],
};

const RUMOR_MODEL_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "A rumour that 1000 sites spread until they lose interest: who never gets it (residue), how many copies each site \
           sends (traffic), when a site that gets it does so on the mean (t_ave) and at last (t_last), in cycles. Table 1: \
           push, until k contacts in a row were unnecessary. Table 2: push, and after each contact one in k loses interest. \
           Table 3: pull, until in k cycles in a row whoever asked needed nothing.",
    source: "Demers et al. 1987, tables 1 to 3; residue and traffic of table 1 to one more figure by an independent computation \
             with the two rules below, which the paper's figures round.",
    notes: &[
        "Two rules that the paper does not state give table 1: whether a contact was unnecessary is judged by what the other \
         knew when the cycle began, and a useful contact resets the counter. Without them the residue for k = 2 is 0.059, not \
         0.037.",
        "**t_ave of tables 1 and 2 is not reproduced**, by us or by the independent computation. The paper has 11.0 to 12.8 \
         in table 1, growing with k, and we get 9.8 to 10.1; in table 2 it has 19 to 13.8, and we get 20.2 to 11.9. All else \
         of these tables fits, and so does t_ave of table 3. The paper's figures stand beside ours and are not judged.",
        "`ln_residue_plus_traffic` is zero by section 1.4 of the paper: a rumour that is pushed leaves e^-m, whatever the rule. \
         Of table 3, k = 3, four sites in a million are left out: too few for a narrow band.",
    ],
};

const RUMOR_STRATEGIES_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "One write of 64 bytes in the full protocol, on a local network (0.5 to 1.5 ms one way), with one round a second \
           behind it. `ring`: whoever learns it offers it to the nodes 1, 4, 16, ... places away on the ring of ids, both ways, \
           and who lacks it asks; `ring+1` sends it unasked to the farthest of them. The others send it to a random node every \
           20 ms until they lose interest, as Demers et al. have it. `trouble` is what makes it harder: a tenth of the nodes \
           just died and is not missed yet; a tenth just came and is not known to all; or every node writes within the same \
           second.",
    source: "Goals: without loss the last of 128 nodes within 100 ms, of 1,000 within 120 ms, in 99 runs of 100; at a quarter lost \
             within 200 ms on the median and 1.2 s in 99 of 100; at most 1.6 copies for each node.",
    notes: &[
        "`half_ms` and `last_ms` are medians over runs of when half of the nodes, and the last one, had it; 20 ms of both are \
         what the writer waits for more writes. `bytes` are all that each node was sent beside the idle rounds. `late` is the \
         share of runs in which a node had it only after more than half a second: only the rounds brought it there.",
        "Offers along links to the nodes 1, 2, 4, ... places ahead reach all as soon, and take 6.4 rumors for each of 128 nodes, \
         9.8 of 1,000, where links both ways to those 1, 4, 16, ... away take 4.6 and 7.0: of the two ends of a link, the one \
         that learns first offers it to the other, and gets no offer.",
        "Where more than every sixth message is lost, a node offers twice, and asks up to twelve times for what was offered: \
         with six, the last of 128 had it after 1.1 s in one run of a hundred, now after a quarter of a second.",
    ],
};

const TOPIC_DELIVERY_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Messages of 64 bytes on a topic, with a subscriber at each of 30 nodes, in the default configuration and on links of \
           0.5 ms, as on one host or a local network. `to_one` is how long a message takes to a subscriber at another node, and \
           `to_all` to the last one.",
    source: "Serf: 30 agents on one machine, measured by others; it sends each event 4 ceil(log10 31) times for each node. Goals for \
             one message alone: a fifth of serf's times. Copies: one for each node, which is Plumtree's optimum (Leitão, Pereira \
             and Rodrigues 2007). What is sustained: what a node may keep for a minute.",
    notes: &[
        "`datagrams` and `bytes` are those of all nodes together, without what the idle cluster sends. 20 ms of each time are what a \
         publisher waits for more messages.",
        "A rate is sustained if all subscribers get each message, no subscriber has a gap, and no node refuses to publish. Rates grow from 1,000 by 500 \
         until that fails. To make it quick, nodes keep messages for a twentieth of the usual time, and have a twentieth of the usual \
         room for them. Nodes take no time to compute here.",
    ],
};

const BROADCAST_CHALLENGE_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "The broadcast challenge of fly.io: 25 nodes, of which each message takes 100 ms to another one, and 100 broadcasts in a second from \
           all nodes, for 20 s. Each broadcast is a message on a topic. `to_all` is how long it takes to the last node. \
           `messages_per_broadcast` counts all messages between nodes, those of the rounds as well.",
    source: "The limits of the challenge. 3d: fewer than 30 messages for each operation, all nodes within 400 ms on the median and 600 ms at \
             the most. 3e: fewer than 20, within 1 s and 2 s.",
    notes: &[
        "Half of the challenge's operations are reads, which need no messages. Here all are broadcasts, so that there are twice as many.",
        "`exponential` links take 100 ms on the mean. The limits are not for these. `parted` cuts one half of the nodes off from the other for the \
         last 10 s, and `missing` is what some node lacks 10 s after that.",
    ],
};

const REPLICA_STALENESS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "128 participants with 64 keys each gossip once a second; an exchange carries 100 updates each way from 15 s on. Each \
           writes once a second, twice from 25 to 75 s, once again until 120 s, and then not at all. Which updates go first \
           is the ordering. Then owners that adapt how much they write to what fits. `protocol` is the full protocol under the same \
           load, by rounds alone, with datagrams of 4,000 bytes, which carry about a hundred updates.",
    source: "Van Renesse, Dumitriu, Gough and Thomas 2008 (Scuttlebutt), figures 2a, 2b and 3a, read by eye; the accepted ranges \
             hold both the paper's curves and an independent computation of four runs.",
    notes: &[
        "Stale copies are counted for each participant: the paper's figure 2b only fits if they are counted at one.",
        "**The stalest copy is staler here than in the paper**, which shows one run: 41 s in depth order where it has 23, and \
         64 s in precise-oldest where it has 44. How it defines staleness is not clear; here it is the time since the first \
         write to that key that the participant has not seen. The order is the paper's: depth is best by far, so depth is \
         accepted up to 55 s and the others from 60 s on.",
        "The full protocol exchanges again at once, up to four times a round, while that brings updates, and fetches much by a stream: \
         what one message has no room for does not wait for the next round.",
        "`writes_per_interval` is 1.28 times the room of a message, for any number of participants: two thirds of what could be \
         taken in, one exchange begun and one answered.",
    ],
};

const FLOW_CONTROL_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "All nodes would write twenty datagrams' worth in an interval together, by rounds alone, and where nothing else is said no \
           stream can be had: more than datagrams carry. `datagrams_of_writes_per_interval` is what they do write. With `greed`, \
           one would write forty times as much as each other, who want a quarter of that. Staleness is the age of \
           the oldest write that one of eight viewers lacks, over all owners.",
    source: "Van Renesse, Dumitriu, Gough and Thomas 2008, section 4 and figure 3: all owners together write in proportion to the \
             room of a message, whatever their number, and alike; copies are some five intervals stale, and 21 at most when the \
             room is suddenly halved.",
    notes: &[
        "**With streams there is nothing to hold back**: who lacks more than datagrams carry fetches it, once, in fewer bytes, and \
         what was written over meanwhile is never sent. Nobody is limited as long as streams bring what they were opened for \
         within an interval.",
    ],
};

const DIGEST_DIFFERENCES_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "How many owners two nodes differ in when they gossip, if U owners change in an interval and each node begins f \
           exchanges in it: d. And what it takes to encode them in a rateless sketch.",
    source: "d = c U / f, where c is the copies that each node is sent, by conservation: every change must reach all nodes, in \
             exchanges of two that differ. The values of c: an independent computation. Sketches: Yang, Gilad and Alizadeh \
             2024 (arXiv 2402.02668), whose limit is 1.35, and an independent computation of its mapping.",
    notes: &[
        "With changes alone in the versions, d does not depend on the number of nodes. **With a heartbeat in them, as in \
         Cassandra, two nodes differ in 65 % of all owners** (32 % with three exchanges), and no way of telling differences \
         helps. It is here as the anti-pattern: Tidings keeps signs of life out of its versions.",
        "Without loss every exchange of two that differ sends one copy, so `f_d_per_u_over_copies` could be off only by a \
         mistake in the model.",
    ],
};

const DETECTOR_MODELS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "How soon a crash is seen, and how often running nodes are suspected. `swim`: each member probes one other at random in \
           each period, and asks helpers if it gets no answer. `phi`: the accrual detector with a normal distribution. \
           `protocol`: the full protocol, a tenth of the interval one way, with its recommended configuration.",
    source: "Das, Gupta and Motivala 2002 (SWIM), sections 3.1 and 4: the first detection takes 1 / (1 - (1 - 1/(n-1))^(n-1)) \
             periods, 1.58 for many; a living member is suspected with (1 - q^2) (1 - q^4)^k. Hayashibara et al. 2004, \
             figures 8 and 9, read by eye. The protocol: what its design computed for evidence from attempts, at any number \
             of nodes 2.9 intervals (median) and 7.0 (one in a hundred) to the first conviction.",
    notes: &[
        "The trace of Hayashibara et al. is not to be had. Ours has their mean interval, 103.9 ms, their loss of 0.4 % (half \
         of it single heartbeats, half in bursts of 28.7 on the mean, as theirs), and heartbeats 13 ms early or late, chosen so \
         that the gap which a single loss leaves is beyond threshold 8 and within threshold 12. That is their explanation of \
         the cliff, and **the cliff alone is judged**: mistakes fall at least fourfold from 8 to 12, and detection takes at \
         most 2.5 times as long. Their other figures stand beside ours and are not judged; ours know no network outages, \
         and detect sooner.",
        "The protocol's first conviction is expected after 3.35 intervals, where its design computed 2.9: answers take a fifth of \
         an interval here and none there, so that an attempt has failed after half an interval. `all_convict` may take as long as the design's 2.9 and a write's spread together.",
    ],
};

const FAILURE_DETECTION_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "The full protocol on a local network (0.5 to 1.5 ms one way), one exchange an interval. `crash`: when the first, the median \
           and the last observer mark a crashed node as unreachable (convict it), as the median of all runs. Others: how often running \
           nodes are marked, while none crashes; each observer counts. `probes` are SYNs and messages about helpers.",
    source: "Goals: 3.2 intervals for the median observer and 3.5 for the last, at any number of nodes, with a patience of two \
             intervals and losses up to a quarter; no false positive, and 0.01 per node-hour where a quarter is lost. Stalls: \
             an independent computation. Dadgar, Phillips and Currey 2018 (Lifeguard) for stalling, starved and mute nodes, \
             Suresh et al. 2018 (Rapid) for lossy and deaf ones. Beside plain SWIM: at most 3 % of its convictions of those who \
             are well, and 4 % of those by others who are well, where Lifeguard has 1.5 and 1.9 %; a crash seen as soon on the \
             median, at most a tenth later in one run of a hundred, for at most 15 % more messages.",
    notes: &[
        "**Where the time goes**: 0.7 intervals (median) until a node probes the crashed one, two of patience, a last attempt \
         and its time to answer, and some milliseconds until all know. Of this only the first grows shorter with more exchanges an \
         interval.",
        "Variants, measured before one was kept (128 nodes; median and last observer in intervals at a loss of a quarter, then SYNs, \
         messages about helpers, bytes per node-second at that loss): evidence sent with heads alone, help after two failures 2.65 / 3.27, \
         4.0, 8.9, 1,702, and one crash in fifteen not seen by some node within a minute; sent at once by those who get it 2.92 / 2.93, \
         2.9, 5.1, 1,562; the share of failures counted by own attempts alone 2.80 / 2.80, 2.2, 1.8, 773; alarms after two \
         fifths of the patience, attempts at most 0.3 intervals apart (kept) 2.60 / 2.60, 2.2, 1.8, 770. Of the kept: three helpers \
         2.74 / 2.96 and 610 bytes, five 2.62 / 2.62 and 686; no verdict 2.80 / 3.15; no alarm 2.78 / 2.78 and 754, but then nobody can \
         say in time that the node runs; a threshold of 12: 2.77 / 2.77, of 6: 2.64 / 2.64 and 1,048 bytes; with five \
         nodes attempts up to half an interval apart give 2.96 / 3.27 where 0.3 gives 2.71 / 3.00.",
        "`mute` nodes' messages wait, both ways, for up to 33 s, while their clocks run on: what Lifeguard's interval experiment does to \
         them. In plain SWIM (memberlist's settings: helpers after half a period, three of them, gossip five times a period) such \
         a node convicts one other for each period of its silence, and all believe it until that one refutes. In the full protocol one \
         node that reports failed probes is not enough, and a node's threshold rises with the share of others that do not answer it either. \
         `patience` is as long for both: what a suspect has to refute. The counts are means over runs of two minutes, and are of \
         this schedule, not the paper's.",
        "`deaf` nodes receive nothing, and what they send refutes the suspicion. A node whose messages reach no other one is marked, \
         like any that crashed, and is back when they do.",
        "The seed takes more than its share of datagrams while all start at once: each begins with it. What is much goes by streams, \
         which are not in that figure.",
    ],
};

const FAULTY_LINKS_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Three hundred nodes of which three have sick links; ten of a thousand that crash at once; a thousand that join through one \
           seed. The full protocol beside plain SWIM, which has memberlist's settings for a local network and the same sick \
           links.",
    source: "Suresh et al. 2018 (Rapid), figures 5 to 10 and table 1, which have memberlist, Akka, ZooKeeper and Rapid itself. What is \
             marked as published is theirs, on machines of theirs. Goals: no healthy node marks another one as unreachable; \
             ten crashes known to all within 12 intervals; all that join know each other within 15.",
    notes: &[
        "The paper has a thousand nodes and ten with sick links: the same share takes minutes here.",
        "The paper's verdict on sick links is in pictures: memberlist and ZooKeeper go to and fro or never remove the ill, Akka removes \
         healthy nodes too, and Rapid removes just the ill.",
        "`cluster_sizes_seen` are all numbers of live nodes that any healthy node showed at any look. **Rapid shows four while a \
         thousand join**, since all agree on each view before anybody sees it. Here, as with memberlist, each node sees others as it \
         learns of them: as soon, and never all at once.",
    ],
};

const PARTITION_RECOVERY_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "How soon all agree. `sync`: from a share of nodes that know to all of them, by synchronous push-pull. `protocol`: two \
           halves saw nothing of each other for sixty intervals, in which every owner wrote once.",
    source: "An independent computation of the same rounds. With three calls it has two, three and four rounds as whole numbers, \
             and ours may be 0.4 off. After a partition: the goal of three rounds with three exchanges an interval, five with \
             one.",
    notes: &[
        "`intervals_to_equal` asks that all hold the same and believe the same of each other. In sixty intervals the halves have given \
         each other up; a round turns to somebody unreachable with a probability of one half of all over the other, so that the \
         data crosses in the first. The return of a node is sent at once, and its head before others'.",
    ],
};

const JOIN_TIME_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "How soon newcomers are known, and know all, in the full protocol: one newcomer that is given one of the others as its \
           seed, and all nodes starting at once with the first as their seed.",
    source: "Word of a newcomer spreads like a write: the model of free timers, and one interval more in which it may ask who \
             has its name. Goals: a newcomer knows all within 10 intervals, all that start at once within 15.",
    notes: &[
        "A newcomer is accepted to be known from the model's time without that interval to a quarter more than with it: its \
         first exchange may already carry its name.",
    ],
};

const LOAD_BALANCING_DESCRIPTION: ExperimentDescription = ExperimentDescription {
    what: "Thirty servers are busy for 80 % of their time, and ten callers choose among them, each by itself. Each server says how many \
           requests it has, so often that what is known of it is `age_s` old on the mean. `wait` is how long a request waits until \
           it is begun, as a multiple of how long it takes. `oracle` sees all queues as they are.",
    source: "Dahlin 2000 (Interpreting Stale Load Information) for `adaptive`; Mitzenmacher 2000 (How Useful Is Old Information?) for what \
             old figures do to the others. Goals: at most 5 % worse than round robin at any age, and at most twice the oracle's wait \
             with fresh figures.",
    notes: &[
        "With old figures all callers send their requests to the same few servers: the least loaded of two is worse than any server \
         from a tenth of a second on, the least loaded of all sooner.",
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
            "there is no experiment \"gossip\": there are spread, scale, rumors, mongering, messages, broadcast, staleness, flow, digest, detect, detection, sick-links, heal, join, balancing"
        );
    }
}
