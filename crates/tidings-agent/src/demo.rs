//! `tidings demo`: runs a real cluster in one process and explains its behaviour step by step.
//!
//! The walkthrough has five phases: startup, a write, a crash, a restart and an idle period. It prints
//! measurements for each, and the theoretical expectation where there is one. Afterwards the cluster can keep
//! running, so that the user can inject faults from a web page.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use cpu_time::ProcessTime;
use tidings::services::Instance;
use tidings::{Event, EventKind, MemberState, NodeState};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{format_count, parse_loss_rate};
use tidings_cli::output::{self, OutputArgs, OutputFormat};
use tidings_daemon::agent::node_error_to_cli_error;
use tidings_daemon::limits;
use tidings_daemon::runtime::build_runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, interval, sleep_until, timeout_at};

use crate::demo::cluster::{DemoCluster, ObservedEvent, SERVICE_NAME};
use crate::demo::printer::{DemoPrinter, DemoStep};
use crate::demo::web_page_state::{ActionRequest, DemoPageState};
use crate::demo::web_server::DemoWebServer;

mod cluster;
mod expected_rounds;
mod printer;
mod web_actions;
mod web_page_state;
mod web_server;

/// The arguments of `tidings demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes to run, from 2 to 1000
    #[arg(long, value_name = "NUMBER", default_value_t = 5,
          value_parser = clap::value_parser!(u16).range(2..=1_000))]
    pub(crate) nodes: u16,
    /// Time limit for the guided walkthrough, in seconds. Values above 30 are treated as 30. In a terminal,
    /// each step is followed by a pause of a quarter of this time, which does not count towards the limit
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) seconds: u16,
    /// Simulate packet loss by dropping this fraction of datagrams, for example 0.25 or 25% (at most 0.9)
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, value_parser = parse_loss_rate, allow_negative_numbers = true)]
    pub(crate) loss: f64,
    /// Seed for the random number generator. Reusing a seed repeats the nodes' random choices, but network
    /// timing still varies between runs
    #[arg(long, value_name = "NUMBER")]
    pub(crate) seed_number: Option<u64>,
    /// Keep the demo cluster running after the guided walkthrough, until you press Ctrl-C. This is the
    /// default when the demo runs in a terminal
    #[arg(long)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) output_args: OutputArgs,
}

/// Runs `tidings demo`: first the scripted walkthrough and then, if the cluster should keep running,
/// interactive mode, in which the user controls the cluster from a web page.
pub(crate) fn run(args: &DemoArgs) -> Result<(), CliError> {
    limits::raise_open_file_limit();
    build_runtime(usize::MAX)?.block_on(async {
        let time_limit = Duration::from_secs(args.seconds.into()).min(MAX_WALKTHROUGH_DURATION);
        let mut walkthrough = Walkthrough::new(args, time_limit);
        let result = walkthrough.run_all_phases().await;
        // The steps completed so far are printed even if the walkthrough failed.
        walkthrough.printer.print_buffered_json()?;
        if let Some(web_server) =
            walkthrough.web_server.as_ref().filter(|_| should_run_after_walkthrough(args))
        {
            if let Err(CliError::Message { message, .. }) = &result
                && args.output_args.output.is_human_readable()
            {
                output::print_line(&format!("\nThe walkthrough stopped early: {message}."))?;
            }
            let url = web_server.url.clone();
            run_interactive(
                walkthrough.cluster,
                &walkthrough.page_state,
                walkthrough.action_requests,
                &url,
                args.output_args.output,
            )
            .await?;
        }
        result
    })
}

/// Returns whether the cluster should keep running after the walkthrough: with `--stay`, or when text output
/// goes to a terminal. Otherwise the demo exits, so that scripts can continue.
fn should_run_after_walkthrough(args: &DemoArgs) -> bool {
    args.stay || args.output_args.output.is_human_readable() && io::stdout().is_terminal()
}

/// Keeps the cluster running until Ctrl-C, and performs the actions that the web page requests.
///
/// A node writes a key every [`BACKGROUND_WRITE_INTERVAL`], so that the page always has traffic to show.
async fn run_interactive(
    mut cluster: DemoCluster,
    page_state: &DemoPageState,
    mut action_requests: mpsc::Receiver<ActionRequest>,
    url: &str,
    format: OutputFormat,
) -> Result<(), CliError> {
    page_state.begin_phase(INTERACTIVE_MODE_MESSAGE);
    page_state.enable_actions();
    let print_message =
        |message: &str| if format.is_human_readable() { output::print_line(message) } else { Ok(()) };
    print_message(&format!("\n{INTERACTIVE_MODE_MESSAGE}\nOpen {url} to try it. Press Ctrl-C to stop."))?;
    let ctrl_c = tokio::signal::ctrl_c();
    tokio::pin!(ctrl_c);
    let mut write_timer = interval(BACKGROUND_WRITE_INTERVAL);
    let mut write_count = 0;
    loop {
        tokio::select! {
            _ = &mut ctrl_c => return Ok(()),
            Some((action, reply)) = action_requests.recv() => {
                let result = cluster.perform_action(action).await;
                page_state.update_from_cluster(&cluster);
                if let Ok(description) = &result {
                    page_state.begin_phase(description);
                    print_message(&format!("   {description}"))?;
                }
                // The browser may have disconnected.
                let _ = reply.send(result.map(drop));
            }
            _ = write_timer.tick() => {
                // If the walkthrough timed out during startup, some nodes have not started yet.
                if cluster.started_node_count() < cluster.node_count() {
                    let _ = cluster.start_next_batch().await;
                    page_state.update_from_cluster(&cluster);
                    page_state.begin_phase(&format!("Started {} of {}.", cluster.started_node_count(), format_count(cluster.node_count(), "node")));
                    write_timer.reset_immediately();
                }
                write_count += 1;
                let writer = cluster.responsive_nodes().nth(write_count * 3 % cluster.responsive_nodes().count());
                if let Some((_, node)) = writer {
                    // The write can fail, because the user can make a node leave from the web page.
                    let _ = node.set(BACKGROUND_WRITE_KEY, "I".repeat(1 + write_count % 40)).await;
                }
            }
        }
    }
}

/// The scripted part of the demo. It takes the cluster through startup, a write, a crash, a restart and an
/// idle period, and prints each step. The whole script must finish before a deadline.
struct Walkthrough {
    cluster: DemoCluster,
    printer: DemoPrinter,
    time_limit: Duration,
    deadline: Instant,
    redraw_timer: Interval,
    /// The server of the demo's web page, or `None` until the first node has started.
    web_server: Option<DemoWebServer>,
    page_state: Arc<DemoPageState>,
    action_requests: mpsc::Receiver<ActionRequest>,
}

impl Walkthrough {
    fn new(args: &DemoArgs, time_limit: Duration) -> Self {
        let node_count = usize::from(args.nodes);
        let rng_seed = args.seed_number.unwrap_or_else(cluster::rng_seed_from_clock);
        let gossip_interval = expected_rounds::choose_gossip_interval(time_limit, node_count);
        let (page_state, action_requests) =
            DemoPageState::new(should_run_after_walkthrough(args), gossip_interval);
        Self {
            cluster: DemoCluster::new(node_count, gossip_interval, rng_seed, args.loss),
            printer: DemoPrinter::new(args.output_args.output, Arc::clone(&page_state)),
            time_limit,
            deadline: Instant::now() + time_limit,
            redraw_timer: interval(REDRAW_INTERVAL),
            web_server: None,
            page_state,
            action_requests,
        }
    }

    async fn run_all_phases(&mut self) -> Result<(), CliError> {
        let started_at = Instant::now();
        self.printer.print_text(&format!(
            "This demo runs {} in one process, gossiping over UDP on 127.0.0.1.\n\
             Each node starts a gossip round every {} ms. The random seed is {}.",
            format_count(self.cluster.node_count(), "real node"),
            self.cluster.gossip_interval().as_millis(),
            self.cluster.rng_seed(),
        ))?;
        if self.cluster.loss_rate() > 0.0 {
            self.printer.print_text(&format!(
                "{}% of datagrams are dropped at random. The predictions assume no loss.",
                (self.cluster.loss_rate() * 1000.0).round() / 10.0
            ))?;
        }
        self.run_startup_phase().await?;
        self.pause_for_reading().await?;
        self.run_write_phase().await?;
        self.pause_for_reading().await?;
        self.run_crash_phase().await?;
        self.pause_for_reading().await?;
        self.run_restart_phase().await?;
        self.pause_for_reading().await?;
        self.run_idle_phase().await?;
        self.printer.end_phase()?;
        let traffic = self.cluster.total_traffic().await;
        self.printer.print_text(&format!(
            "\nThe demo took {:.1} s and sent {} datagrams{} and {} bytes.\n\
             To start your own node, run `tidings agent --name api-1`.",
            started_at.elapsed().as_secs_f64(),
            traffic.sent_datagrams,
            if traffic.lost_datagrams == 0 {
                String::new()
            } else {
                format!(" ({} lost)", traffic.lost_datagrams)
            },
            traffic.sent_bytes,
        ))
    }

    /// Starts all nodes, and waits until they have discovered each other through the seed and converged.
    async fn run_startup_phase(&mut self) -> Result<(), CliError> {
        let seed_name = self.cluster.node_names()[0].clone();
        self.begin_phase(
            "start",
            &format!("The nodes start, knowing only the address of the seed node, {seed_name}."),
        )
        .await?;
        while self.cluster.start_next_batch().await.map_err(|error| node_error_to_cli_error(&error))? {
            if let (None, Some(node)) = (&self.web_server, self.cluster.node(&seed_name)) {
                let web_server =
                    web_server::serve(node, &self.page_state, self.cluster.gossip_interval()).await?;
                web_server.register_instance(&self.cluster.instance_registration(&seed_name)).await?;
                self.printer.print_text(&format!("   Watch in a browser: {}", web_server.url))?;
                self.web_server = Some(web_server);
            }
            self.page_state.update_from_cluster(&self.cluster);
            if Instant::now() > self.deadline {
                let progress = format!(
                    "only {} of {} nodes started",
                    self.cluster.started_node_count(),
                    self.cluster.node_count()
                );
                return Err(self.timeout_error(&progress));
            }
        }
        self.page_state.update_from_cluster(&self.cluster);
        let node_count = self.cluster.node_count();
        self.wait_until("the nodes did not all discover each other", DemoCluster::is_fully_joined).await?;
        self.report_step(
            "known",
            format!("{} nodes have discovered each other", format_count_as_all_or_both(node_count)),
        )
        .await?;
        self.wait_until(NOT_CONVERGED_MESSAGE, DemoCluster::is_converged).await?;
        self.cluster.subscribe_to_events();
        self.report_step("converged", "converged: all nodes have the same data".to_owned()).await?;
        let nodes = self.wait_for_lookup(true).await?;
        self.printer.print_text(&format!(
            "   Nodes announce their instances of the service {SERVICE_NAME}. {seed_name} finds the\n   \
             live ones in its own memory, without asking a server.\n   \
             lookup of {SERVICE_NAME}: {nodes}"
        ))
    }

    /// Writes a key on one node, and waits until all other nodes have received it. The last node then writes
    /// a shared key.
    async fn run_write_phase(&mut self) -> Result<(), CliError> {
        let writer = self.cluster.node_names()[self.cluster.node_count() / 2].clone();
        self.begin_phase("write", &format!("{writer} sets {GREETING_KEY} = hello.")).await?;
        self.printer.print_text(
            "   Nodes push a new write to their peers immediately, without waiting for the\n   \
             next gossip round. The rounds deliver it to any node that missed the push.\n   \
             The prediction below is for gossip rounds alone, without the push.",
        )?;
        self.cluster
            .set_key(&writer, GREETING_KEY, "hello")
            .await
            .map_err(|error| node_error_to_cli_error(&error))?;
        let other_nodes = self.node_names_except(&writer);
        self.wait_for_event_from_each_node(other_nodes, "arrival", "did not receive the write", |observed| {
            let EventKind::Set { key, value, .. } = &observed.event.kind else { return None };
            let is_greeting = observed.event.node.as_str() == writer && key.as_str() == GREETING_KEY;
            if is_greeting && value.as_str() == Some("hello") {
                Some(format!("{} received the write", observed.emitting_node))
            } else {
                None
            }
        })
        .await?;
        let node_count = self.cluster.node_count();
        let expected_rounds = expected_rounds::expected_spread_rounds(node_count);
        let step = DemoStep::new(
            "spread",
            format!("{} nodes have the write", format_count_as_all_or_both(node_count)),
        );
        let theory_note = "log3 n + log2 ln n (Karp et al., 2000)";
        self.report_measured_step(step.with_expected_rounds(expected_rounds, theory_note)).await?;
        let last_node = self.cluster.last_node_name().to_owned();
        self.write_shared_key(&last_node).await
    }

    /// Makes `writer` set a shared key, and waits until another node keeps it.
    async fn write_shared_key(&mut self, writer: &str) -> Result<(), CliError> {
        let write = async {
            let shared = self.cluster.node(writer).ok_or(tidings::Error::Stopped)?.shared()?;
            shared.ready().await?;
            shared.set(SHARED_KEY, "on").await?.confirmed().await
        };
        let result = timeout_at(self.deadline, write)
            .await
            .map_err(|_| self.timeout_error("no node confirmed the shared key"))?;
        result.map_err(|error| node_error_to_cli_error(&error))?;
        self.printer.print_text(&format!(
            "   {writer} sets the shared key {SHARED_KEY}, which belongs to the cluster."
        ))
    }

    /// Kills the last node, and waits until all others mark it as unreachable. Its instance must then be gone
    /// from the lookup, while the keys that it wrote are still readable.
    async fn run_crash_phase(&mut self) -> Result<(), CliError> {
        let victim = self.cluster.last_node_name().to_owned();
        let nodes_before = self.wait_for_lookup(true).await?;
        self.begin_phase("kill", &web_actions::kill_announcement(&victim)).await?;
        self.cluster.kill(&victim).await;
        self.page_state.update_from_cluster(&self.cluster);
        self.printer.print_text(
            "   Each node keeps a suspicion score, called phi, for every peer. When a peer's\n   \
                 phi reaches 8, the node marks that peer as unreachable.",
        )?;
        let other_nodes = self.node_names_except(&victim);
        let other_count = other_nodes.len();
        self.wait_for_event_from_each_node(
            other_nodes,
            "convicted",
            "did not detect the crash",
            |observed| match &observed.event {
                Event { node, kind: EventKind::Unreachable { phi, .. }, .. } if node.as_str() == victim => {
                    Some(format!("{} marks {victim} unreachable: phi {phi:.1}", observed.emitting_node))
                }
                _ => None,
            },
        )
        .await?;
        let step = DemoStep::new(
            "unreachable",
            format!("{} detected the crash", format_other_nodes_phrase(other_count, "has", "have")),
        );
        let theory_note = "1 round to probe, 2 to wait for a reply";
        self.report_measured_step(
            step.with_expected_rounds(expected_rounds::EXPECTED_DETECTION_ROUNDS, theory_note),
        )
        .await?;

        let nodes_after = self.wait_for_lookup(false).await?;
        self.printer.print_text(&format!(
            "   lookup of {SERVICE_NAME}, before: {nodes_before}\n   \
             lookup of {SERVICE_NAME}, now:    {nodes_after}"
        ))?;

        let address = self.cluster.fake_service_address(&victim);
        let has_service_address =
            |node: &NodeState| has_key_with_value(node, cluster::SERVICE_ADDRESS_KEY, &address);
        if !self.cluster.all_replicas_satisfy(&victim, has_service_address).await {
            let failure = format!("{victim}'s key {} did not reach every node", cluster::SERVICE_ADDRESS_KEY);
            return Err(self.timeout_error(&failure));
        }
        self.report_step("readable", format!("still readable: {} = {address}", cluster::SERVICE_ADDRESS_KEY))
            .await?;
        self.wait_until("the shared key did not reach every node", has_shared_key).await?;
        self.printer.print_text(&format!(
            "   The shared key {SHARED_KEY} has outlived {victim}, and any node can change it."
        ))
    }

    /// Restarts the killed node as a new incarnation, and waits until the cluster has converged again.
    async fn run_restart_phase(&mut self) -> Result<(), CliError> {
        let name = self.cluster.last_node_name().to_owned();
        self.begin_phase("restart", &web_actions::restart_announcement(&name)).await?;
        let (old_generation, new_generation) =
            self.cluster.restart(&name).await.map_err(|error| node_error_to_cli_error(&error))?;
        self.page_state.update_from_cluster(&self.cluster);
        self.cluster
            .set_key(&name, GREETING_KEY, "back")
            .await
            .map_err(|error| node_error_to_cli_error(&error))?;
        self.wait_for_event_from_each_node(
            self.node_names_except(&name),
            "restarted",
            "did not detect the restart",
            |observed| {
                let is_new_incarnation =
                    observed.event.node.as_str() == name && observed.event.generation == new_generation;
                (is_new_incarnation && observed.event.kind == EventKind::Restarted)
                    .then(|| format!("{} sees that {name} restarted", observed.emitting_node))
            },
        )
        .await?;
        let other_count = self.cluster.node_count() - 1;
        self.wait_until("the restarted node's new write did not reach every node", async |cluster| {
            let is_back = |node: &NodeState| {
                let is_live =
                    node.member.standing == MemberState::Live && node.member.generation == new_generation;
                is_live && has_key_with_value(node, GREETING_KEY, "back")
            };
            cluster.all_replicas_satisfy(&name, is_back).await
        })
        .await?;
        let others_see = format_other_nodes_phrase(other_count, "sees", "see");
        self.report_step("live", format!("{others_see} {name} as live again")).await?;
        let increase = new_generation.0.saturating_sub(old_generation.0);
        let step =
            DemoStep::new("generation", format!("{name}'s generation (start time) rose by {increase} ms"));
        self.report_technical_step(step, None).await?;
        self.wait_until(NOT_CONVERGED_MESSAGE, DemoCluster::is_converged).await?;
        let digest = self.cluster.digest_if_all_agree(|_| true).await.unwrap_or_default();
        let all = format_count_as_all_or_both(other_count + 1);
        let step = DemoStep::new("converged", format!("converged: {all} checksums are {digest}"));
        self.report_technical_step(step, Some("converged: all nodes have the same data again")).await?;
        let nodes = self.wait_for_lookup(true).await?;
        self.printer.print_text(&format!("   lookup of {SERVICE_NAME}: {nodes}"))
    }

    /// Measures the traffic and CPU time of the idle cluster over a few rounds. The phase is skipped if it
    /// would end after the deadline.
    async fn run_idle_phase(&mut self) -> Result<(), CliError> {
        let [settled_at, ends_at] =
            [ROUNDS_BEFORE_IDLE_MEASUREMENT, ROUNDS_BEFORE_IDLE_MEASUREMENT + IDLE_MEASUREMENT_ROUNDS]
                .map(|rounds| Instant::now() + self.cluster.gossip_interval() * rounds);
        if ends_at > self.deadline {
            return Ok(());
        }
        let seconds = ends_at.saturating_duration_since(Instant::now()).as_secs_f64();
        let description =
            format!("The cluster idles for {seconds:.0} s, to measure the traffic and CPU time of gossip.");
        self.begin_phase("rest", &description).await?;
        self.redraw_table_until(settled_at).await?;
        self.cluster.start_phase_measurement().await;
        let cpu_time_at_start = ProcessTime::now();
        // The table is not redrawn during the measurement, because querying the nodes would add to their CPU
        // time.
        let mut countdown_timer = interval(REDRAW_INTERVAL);
        while Instant::now() < ends_at {
            countdown_timer.tick().await;
            self.printer.draw_countdown("measuring for another", ends_at)?;
        }
        self.printer.remove_countdown()?;
        let cpu_time = cpu_time_at_start.elapsed();
        let measurement = self.cluster.measure_phase(Instant::now(), Duration::ZERO).await;
        let per_node_and_round = |total: f64| total / measurement.rounds / self.cluster.node_count() as f64;
        // A plain `cargo run` produces a debug build, which uses more CPU time, so the output says so.
        let build_note = if cfg!(debug_assertions) { " (debug)" } else { "" };
        let description = format!(
            "per node per round: {:.0} bytes, {:.0} µs CPU{build_note}",
            per_node_and_round(measurement.sent_traffic.sent_bytes as f64),
            per_node_and_round(cpu_time.as_secs_f64() * 1e6)
        );
        self.printer.print_step(
            DemoStep::new("rested", description).with_measurement(measurement).with_cpu_time(cpu_time),
        )
    }

    /// Ends the current phase. In a terminal, waits so that the user can read the phase before it scrolls
    /// away, and extends the deadline by that time.
    async fn pause_for_reading(&mut self) -> Result<(), CliError> {
        self.printer.end_phase()?;
        if !self.printer.has_live_table() {
            return Ok(());
        }
        let pause = self.time_limit / 4;
        self.deadline += pause;
        let ends_at = Instant::now() + pause;
        while Instant::now() < ends_at {
            self.redraw_timer.tick().await;
            self.printer.draw_live_table(&self.cluster).await?;
            self.printer.draw_countdown("next step in", ends_at)?;
        }
        self.printer.remove_countdown()
    }

    /// Looks up the demo's service on the seed until the last node's instance is listed, or until it is not.
    /// Returns the names of the listed nodes.
    async fn wait_for_lookup(&self, lists_last_node: bool) -> Result<String, CliError> {
        let last_node = self.cluster.last_node_name();
        let is_expected = |instances: &[Instance]| {
            instances.iter().any(|instance| instance.node.as_str() == last_node) == lists_last_node
        };
        let lookup = async {
            let seed = self.cluster.node(&self.cluster.node_names()[0]).ok_or(tidings::Error::Stopped)?;
            seed.live_service(SERVICE_NAME).await?.wait_for(is_expected).await
        };
        let instances = timeout_at(self.deadline, lookup)
            .await
            .map_err(|_| self.timeout_error(&format!("the lookup did not show the state of {last_node}")))?
            .map_err(|error| node_error_to_cli_error(&error))?;
        Ok(instances.iter().map(|instance| instance.node.as_str()).collect::<Vec<_>>().join(" "))
    }

    /// Prints the heading of a new phase, and restarts the measurement of time and traffic.
    async fn begin_phase(&mut self, step_name: &'static str, description: &str) -> Result<(), CliError> {
        self.cluster.start_phase_measurement().await;
        self.printer.begin_phase(DemoStep::new(step_name, description.to_owned()))
    }

    async fn report_step(&mut self, step_name: &'static str, description: String) -> Result<(), CliError> {
        self.report_measured_step(DemoStep::new(step_name, description)).await
    }

    async fn report_measured_step(&mut self, step: DemoStep) -> Result<(), CliError> {
        let measurement = self.cluster.measure_phase(Instant::now(), Duration::ZERO).await;
        self.printer.print_step(step.with_measurement(measurement))
    }

    async fn report_technical_step(
        &mut self,
        step: DemoStep,
        plain_text: Option<&str>,
    ) -> Result<(), CliError> {
        let measurement = self.cluster.measure_phase(Instant::now(), Duration::ZERO).await;
        self.printer.print_technical_step(step.with_measurement(measurement), plain_text)
    }

    /// Waits until every node in `pending_nodes` has emitted a matching event, and prints a step as each one
    /// does.
    ///
    /// `describe_event` returns the text to print for a matching event, and `None` for any other. If the
    /// deadline passes first, the error lists the remaining nodes followed by `timeout_message`.
    async fn wait_for_event_from_each_node(
        &mut self,
        mut pending_nodes: BTreeSet<String>,
        step_name: &'static str,
        timeout_message: &str,
        describe_event: impl Fn(&ObservedEvent) -> Option<String>,
    ) -> Result<(), CliError> {
        let total_nodes = pending_nodes.len();
        while !pending_nodes.is_empty() {
            let Some(observed) = self.next_event().await? else {
                let names: Vec<_> = pending_nodes.into_iter().collect();
                return Err(self.timeout_error(&format!("{} {timeout_message}", names.join(", "))));
            };
            let Some(description) = describe_event(&observed) else { continue };
            if !pending_nodes.remove(&observed.emitting_node) {
                continue;
            }
            let measurement =
                self.cluster.measure_phase(observed.observed_at, self.cluster.gossip_interval()).await;
            let step = DemoStep::new(step_name, description)
                .with_node(&observed.emitting_node)
                .with_measurement(measurement);
            self.printer.print_node_progress(step, total_nodes - pending_nodes.len(), total_nodes)?;
        }
        Ok(())
    }

    /// Keeps redrawing the terminal's table of nodes until `ends_at` or the walkthrough's deadline, whichever
    /// comes first.
    async fn redraw_table_until(&mut self, ends_at: Instant) -> Result<(), CliError> {
        loop {
            tokio::select! {
                () = sleep_until(ends_at.min(self.deadline)) => return Ok(()),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    /// Waits for the next event from any node while redrawing the terminal's table of nodes. Returns `None`
    /// once the walkthrough's deadline passes.
    async fn next_event(&mut self) -> Result<Option<ObservedEvent>, CliError> {
        loop {
            tokio::select! {
                observed = self.cluster.next_event() => return Ok(observed),
                () = sleep_until(self.deadline) => return Ok(None),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    /// Polls `condition` every half gossip round until it is true. Fails with `timeout_message` if the
    /// deadline passes first.
    async fn wait_until(
        &mut self,
        timeout_message: &str,
        condition: impl AsyncFn(&DemoCluster) -> bool,
    ) -> Result<(), CliError> {
        let mut poll_timer = interval(self.cluster.gossip_interval() / 2);
        loop {
            tokio::select! {
                _ = poll_timer.tick() => {
                    if condition(&self.cluster).await {
                        return Ok(());
                    }
                }
                () = sleep_until(self.deadline) => return Err(self.timeout_error(timeout_message)),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    fn node_names_except(&self, name: &str) -> BTreeSet<String> {
        self.cluster.node_names().iter().filter(|other| *other != name).cloned().collect()
    }

    fn timeout_error(&self, failure: &str) -> CliError {
        let message = format!("{failure} within {} s", self.time_limit.as_secs());
        CliError::new(
            ExitKind::Failed,
            message,
            "run the demo again with fewer --nodes, more --seconds or less --loss, or on a less busy machine",
        )
    }
}

/// Returns whether `node` has `key` set to the text `value`.
fn has_key_with_value(node: &NodeState, key: &str, value: &str) -> bool {
    node.entries.get(key).and_then(|entry| entry.value.as_str()) == Some(value)
}

async fn has_shared_key(cluster: &DemoCluster) -> bool {
    for (_, node) in cluster.running_nodes() {
        let record = async { node.shared()?.get(SHARED_KEY).await };
        if !matches!(record.await, Ok(Some(_))) {
            return false;
        }
    }
    true
}

/// Returns "both" for a count of two, and otherwise a phrase such as "all 5".
fn format_count_as_all_or_both(count: usize) -> String {
    if count == 2 { "both".to_owned() } else { format!("all {count}") }
}

/// Returns a subject and verb that agree with `count`, for example "all 4 other nodes see" or "the other
/// node sees".
fn format_other_nodes_phrase(count: usize, singular_verb: &str, plural_verb: &str) -> String {
    if count == 1 {
        format!("the other node {singular_verb}")
    } else {
        format!("{} other nodes {plural_verb}", format_count_as_all_or_both(count))
    }
}

/// The upper limit on the duration of the demo's scripted walkthrough, whatever `--seconds` says. A new user
/// is unlikely to watch for longer.
const MAX_WALKTHROUGH_DURATION: Duration = Duration::from_secs(30);

/// The time between redraws of the terminal's table of nodes: short enough to look smooth, and long enough to
/// take little CPU time from the nodes.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The number of gossip rounds to wait before measuring the idle cluster. With a hundred nodes, the traffic
/// stays above its idle level for about this long after a change.
const ROUNDS_BEFORE_IDLE_MEASUREMENT: u32 = 20;

/// The number of gossip rounds over which the idle cluster is measured.
const IDLE_MEASUREMENT_ROUNDS: u32 = 10;

/// The time between the automatic writes that give the web page traffic to show after the scripted
/// walkthrough has ended.
const BACKGROUND_WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// The key that a node writes periodically in interactive mode, so that the web page always has traffic to
/// show.
const BACKGROUND_WRITE_KEY: &str = "visits";

/// The message shown on the web page and in the terminal when the scripted walkthrough ends and the user
/// takes control of the cluster.
const INTERACTIVE_MODE_MESSAGE: &str =
    "You can now inject faults: kill nodes, split the network or drop datagrams.";

const GREETING_KEY: &str = "greeting";
const SHARED_KEY: &str = "flags/beta";

const NOT_CONVERGED_MESSAGE: &str = "the nodes did not converge";

#[cfg(test)]
mod tests {
    use tidings_cli::output::{OutputArgs, OutputFormat};

    use super::*;

    #[tokio::test]
    async fn walkthrough_fails_after_the_time_limit() {
        // With a time limit of zero some wait must time out, at the latest the one for failure detection.
        let args = DemoArgs {
            nodes: 2,
            seconds: 1,
            loss: 0.0,
            seed_number: Some(7),
            stay: false,
            output_args: OutputArgs { output: OutputFormat::Json },
        };
        let mut walkthrough = Walkthrough::new(&args, Duration::ZERO);
        let Err(CliError::Message { exit_kind, message, .. }) = walkthrough.run_all_phases().await else {
            panic!("the walkthrough should have timed out")
        };
        assert_eq!(exit_kind, ExitKind::Failed);
        assert!(message.ends_with(" within 0 s"), "{message}");
    }
}
