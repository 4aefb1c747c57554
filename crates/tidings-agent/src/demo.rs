//! `tidings demo`: a real cluster in one process, told step by step, with measured figures beside the theory.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use cpu_time::ProcessTime;
use tidings::{Event, EventKind, MemberState, NodeState};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{format_count, parse_loss_rate};
use tidings_cli::output::{self, OutputArgs, OutputFormat};
use tidings_daemon::agent::node_error_to_cli_error;
use tidings_daemon::limits;
use tidings_daemon::runtime::build_runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, interval, sleep_until};

use crate::demo::cluster::{DemoCluster, ObservedEvent};
use crate::demo::page_state::{ActionRequest, DemoPageState};
use crate::demo::printer::{DemoPrinter, DemoStep};
use crate::demo::web_server::DemoWebServer;

mod actions;
mod cluster;
mod page_state;
mod printer;
mod theory;
mod web_server;

/// The flags of `demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// How many nodes to run
    #[arg(long, value_name = "NUMBER", default_value_t = 5,
          value_parser = clap::value_parser!(u16).range(2..=1_000))]
    pub(crate) nodes: u16,
    /// How many seconds the explanation may take; 30 at most
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) seconds: u16,
    /// Lose this share of all datagrams at random: 0.25 or 25%, and 0.9 at most
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, value_parser = parse_loss_rate, allow_negative_numbers = true)]
    pub(crate) loss: f64,
    /// The random seed: repeats the choices of an earlier run, but not the timing of the network
    #[arg(long, value_name = "NUMBER")]
    pub(crate) seed_number: Option<u64>,
    /// Keep the cluster running afterwards, until Ctrl-C. This is the default on a terminal
    #[arg(long)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) print: OutputArgs,
}

/// Tells the story.
pub(crate) fn run(args: &DemoArgs) -> Result<(), CliError> {
    limits::raise_open_file_limit();
    build_runtime(usize::MAX)?.block_on(async {
        let limit = Duration::from_secs(args.seconds.into()).min(MAX_WALKTHROUGH_DURATION);
        let mut story = Walkthrough::new(args, limit);
        let told = story.run_all_phases().await;
        // The steps so far are part of the answer, also where the story broke off.
        story.printer.print_buffered_json()?;
        if let Some(page) = story.web_server.as_ref().filter(|_| should_keep_running(args)) {
            if let Err(CliError::Message { message: fact, .. }) = &told
                && args.print.output.is_human_readable()
            {
                output::print_line(&format!("\nThe explanation ends here: {fact}."))?;
            }
            let url = page.url.clone();
            run_interactive(story.cluster, &story.page_state, story.action_requests, &url, args.print.output)
                .await?;
        }
        told
    })
}

/// Whether the cluster runs on for its reader. Scripts go on when the explanation is over.
fn should_keep_running(args: &DemoArgs) -> bool {
    args.stay || args.print.output.is_human_readable() && io::stdout().is_terminal()
}

/// Lets the cluster run on until Ctrl-C, and does to it what the page asks for. There is always something to see.
async fn run_interactive(
    mut stage: DemoCluster,
    board: &DemoPageState,
    mut asks: mpsc::Receiver<ActionRequest>,
    url: &str,
    format: OutputFormat,
) -> Result<(), CliError> {
    board.begin_phase(INTERACTIVE_MODE_MESSAGE);
    board.enable_actions();
    let say = |said: &str| if format.is_human_readable() { output::print_line(said) } else { Ok(()) };
    say(&format!("\n{INTERACTIVE_MODE_MESSAGE}\nOpen {url} for that. The cluster runs on until Ctrl-C."))?;
    let end = tokio::signal::ctrl_c();
    tokio::pin!(end);
    let mut writes = interval(BACKGROUND_WRITE_INTERVAL);
    let mut number = 0;
    loop {
        tokio::select! {
            _ = &mut end => return Ok(()),
            Some((act, reply)) = asks.recv() => {
                let done = stage.perform_action(act).await;
                board.update_from_cluster(&stage);
                if let Ok(said) = &done {
                    board.begin_phase(said);
                    say(&format!("   {said}"))?;
                }
                // The page may be gone.
                let _ = reply.send(done.map(drop));
            }
            _ = writes.tick() => {
                // A story that broke off may have left some.
                if stage.started_count() < stage.node_count() {
                    let _ = stage.start_next_batch().await;
                    board.update_from_cluster(&stage);
                    board.begin_phase(&format!("{} of {} have started.", stage.started_count(), format_count(stage.node_count(), "node")));
                    writes.reset_immediately();
                }
                number += 1;
                let writer = stage.responsive_nodes().nth(number * 3 % stage.responsive_nodes().count());
                if let Some((_, node)) = writer {
                    // The page can make a node leave.
                    let _ = node.set(BACKGROUND_WRITE_KEY, "I".repeat(1 + number % 40)).await;
                }
            }
        }
    }
}

/// The story: what is on stage, who tells it, and until when.
struct Walkthrough {
    cluster: DemoCluster,
    printer: DemoPrinter,
    time_limit: Duration,
    deadline: Instant,
    redraw_timer: Interval,
    /// The page of the first node, once that has started; what it is told, and what it asks for.
    web_server: Option<DemoWebServer>,
    page_state: Arc<DemoPageState>,
    action_requests: mpsc::Receiver<ActionRequest>,
}

impl Walkthrough {
    fn new(args: &DemoArgs, limit: Duration) -> Self {
        let nodes = usize::from(args.nodes);
        let seed_number = args.seed_number.unwrap_or_else(cluster::rng_seed_from_clock);
        let round = theory::choose_gossip_interval(limit, nodes);
        let (board, asks) = DemoPageState::new(should_keep_running(args), round);
        Self {
            cluster: DemoCluster::new(nodes, round, seed_number, args.loss),
            printer: DemoPrinter::new(args.print.output, Arc::clone(&board)),
            time_limit: limit,
            deadline: Instant::now() + limit,
            redraw_timer: interval(REDRAW_INTERVAL),
            web_server: None,
            page_state: board,
            action_requests: asks,
        }
    }

    async fn run_all_phases(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        self.printer.print_text(&format!(
            "{} in this process gossip over UDP on 127.0.0.1.\n\
             A round is {} ms. The random seed is {}.",
            format_count(self.cluster.node_count(), "real node"),
            self.cluster.gossip_interval().as_millis(),
            self.cluster.rng_seed(),
        ))?;
        if self.cluster.loss_rate() > 0.0 {
            self.printer.print_text(&format!(
                "{}% of all datagrams are lost at random. The theory assumes no loss.",
                (self.cluster.loss_rate() * 1000.0).round() / 10.0
            ))?;
        }
        self.run_startup_phase().await?;
        self.run_write_phase().await?;
        self.run_crash_phase().await?;
        self.run_restart_phase().await?;
        self.run_idle_phase().await?;
        let total = self.cluster.total_traffic().await;
        self.printer.print_conclusion(&format!(
            "All of it took {:.1} s, {} datagrams{} and {} bytes.\n\
             To start a node of your own: `tidings agent --name api-1`.",
            began.elapsed().as_secs_f64(),
            total.datagrams,
            if total.lost_datagrams == 0 {
                String::new()
            } else {
                format!(" ({} lost)", total.lost_datagrams)
            },
            total.bytes,
        ))
    }

    /// All start, and get to know each other through the seed.
    async fn run_startup_phase(&mut self) -> Result<(), CliError> {
        let seed = self.cluster.node_names()[0].clone();
        self.begin_phase(
            "start",
            &format!("The nodes start. All they know is the address of {seed}, the seed."),
        )
        .await?;
        while self.cluster.start_next_batch().await.map_err(|error| node_error_to_cli_error(&error))? {
            if let (None, Some(node)) = (&self.web_server, self.cluster.node(&seed)) {
                let page = web_server::serve(node, &self.page_state, self.cluster.gossip_interval()).await?;
                self.printer.print_text(&format!("   See it in a browser: {}", page.url))?;
                self.web_server = Some(page);
            }
            self.page_state.update_from_cluster(&self.cluster);
            if Instant::now() > self.deadline {
                let started = format!(
                    "only {} of {} had started",
                    self.cluster.started_count(),
                    self.cluster.node_count()
                );
                return Err(self.timeout_error(&started));
            }
        }
        self.page_state.update_from_cluster(&self.cluster);
        let size = self.cluster.node_count();
        self.wait_until("not every node knew all the others", DemoCluster::is_fully_joined).await?;
        self.report_step(
            "known",
            format!("every node knows {}, and a key of each", format_all_or_both(size)),
        )
        .await?;
        self.wait_until(NOT_CONVERGED_MESSAGE, DemoCluster::is_converged).await?;
        self.cluster.subscribe_to_events();
        self.report_step("converged", "converged: exchanges find nothing more to send".to_owned()).await
    }

    /// A write on one node reaches all.
    async fn run_write_phase(&mut self) -> Result<(), CliError> {
        let writer = self.cluster.node_names()[self.cluster.node_count() / 2].clone();
        self.begin_phase("write", &format!("{writer} sets {GREETING_KEY} = hello.")).await?;
        self.printer.print_text(
            "   A node pushes an update to others at once. That takes less than a round.\n   \
             Rounds bring it to nodes that missed it. The theory counts rounds alone.",
        )?;
        self.cluster
            .set_key(&writer, GREETING_KEY, "hello")
            .await
            .map_err(|error| node_error_to_cli_error(&error))?;
        let others = self.node_names_except(&writer);
        self.wait_for_event_from_each(others, "arrival", "did not receive the write", |heard| {
            let EventKind::Set { key, value, .. } = &heard.event.kind else { return None };
            let ours = heard.event.node.as_str() == writer && key.as_str() == GREETING_KEY;
            (ours && value.as_str() == Some("hello")).then(|| format!("{} has it", heard.observer))
        })
        .await?;
        let size = self.cluster.node_count();
        let rounds = theory::expected_spread_rounds(size);
        let step = DemoStep::new("spread", format!("{} have it", format_all_or_both(size)));
        let why = "log3 n + log2 ln n (Karp et al., 2000)";
        self.report_measured_step(step.with_expected_rounds(rounds, why)).await
    }

    /// A node dies, the others notice, and its keys stay.
    async fn run_crash_phase(&mut self) -> Result<(), CliError> {
        let victim = self.cluster.last_node_name().to_owned();
        self.begin_phase("kill", &actions::killed_message(&victim)).await?;
        self.cluster.kill(&victim).await;
        self.page_state.update_from_cluster(&self.cluster);
        self.printer
            .print_text("   Each node estimates how likely it is that another one has crashed. From a\n   phi of 8 on, it marks that node as unreachable.")?;
        let others = self.node_names_except(&victim);
        let number = others.len();
        self.wait_for_event_from_each(
            others,
            "convicted",
            "did not find it unreachable",
            |heard| match &heard.event {
                Event { node, kind: EventKind::Unreachable { phi, cause }, .. }
                    if node.as_str() == victim =>
                {
                    Some(format!("{} marks it as unreachable: phi {phi:.1}", heard.observer))
                }
                _ => None,
            },
        )
        .await?;
        let step = DemoStep::new(
            "unreachable",
            format!("{} it unreachable", format_all_others(number, "finds", "find")),
        );
        let why = "the first after 1 round and a patience of 2";
        self.report_measured_step(step.with_expected_rounds(theory::EXPECTED_DETECTION_ROUNDS, why)).await?;

        let address = self.cluster.service_address(&victim);
        let kept = |node: &NodeState| has_key_value(node, cluster::SERVICE_ADDRESS_KEY, &address);
        if !self.cluster.holds_on_all_nodes(&victim, kept).await {
            let what = format!("{} of {victim} is not readable everywhere", cluster::SERVICE_ADDRESS_KEY);
            return Err(self.timeout_error(&what));
        }
        self.report_step(
            "readable",
            format!("still read there: {} = {address}", cluster::SERVICE_ADDRESS_KEY),
        )
        .await?;
        if self.printer.has_live_table() {
            // This is the picture that people come for.
            self.redraw_until(Instant::now() + PAUSE_AFTER_CRASH).await?;
        }
        Ok(())
    }

    /// It comes back, in a new life, and all agree again.
    async fn run_restart_phase(&mut self) -> Result<(), CliError> {
        let name = self.cluster.last_node_name().to_owned();
        self.begin_phase("restart", &actions::restarted_message(&name)).await?;
        let (old, new) =
            self.cluster.restart(&name).await.map_err(|error| node_error_to_cli_error(&error))?;
        self.page_state.update_from_cluster(&self.cluster);
        self.cluster
            .set_key(&name, GREETING_KEY, "back")
            .await
            .map_err(|error| node_error_to_cli_error(&error))?;
        self.wait_for_event_from_each(
            self.node_names_except(&name),
            "restarted",
            "did not see it restart",
            |heard| {
                let ours = heard.event.node.as_str() == name && heard.event.generation == new;
                (ours && heard.event.kind == EventKind::Restarted)
                    .then(|| format!("{} sees it restart", heard.observer))
            },
        )
        .await?;
        let number = self.cluster.node_count() - 1;
        self.wait_until("not every node found it live again, with its new write", async |stage| {
            let back = |node: &NodeState| {
                let live = node.member.standing == MemberState::Live && node.member.generation == new;
                live && has_key_value(node, GREETING_KEY, "back")
            };
            stage.holds_on_all_nodes(&name, back).await
        })
        .await?;
        let readers = format_all_others(number, "finds", "find");
        self.report_step("live", format!("{readers} it live, and {GREETING_KEY} = back")).await?;
        self.report_step(
            "generation",
            format!("its generation is {new}, {} higher", new.0.saturating_sub(old.0)),
        )
        .await?;
        self.wait_until(NOT_CONVERGED_MESSAGE, DemoCluster::is_converged).await?;
        let digest = self.cluster.common_digest(|_| true).await.unwrap_or_default();
        self.report_step(
            "converged",
            format!("converged: {} digests are {digest}", format_all_or_both(number + 1)),
        )
        .await
    }

    /// Nothing happens for some rounds, if there is time: what a cluster takes that has nothing to tell.
    async fn run_idle_phase(&mut self) -> Result<(), CliError> {
        let [settled, end] = [SETTLING_ROUNDS, SETTLING_ROUNDS + IDLE_MEASUREMENT_ROUNDS]
            .map(|rounds| Instant::now() + self.cluster.gossip_interval() * rounds);
        if end > self.deadline {
            return Ok(());
        }
        let seconds = end.saturating_duration_since(Instant::now()).as_secs_f64();
        let said = format!("Nothing changes for {seconds:.0} s. This is what an idle cluster costs.");
        self.begin_phase("rest", &said).await?;
        self.redraw_until(settled).await?;
        self.cluster.start_measurement().await;
        let begun = ProcessTime::now();
        // Asking the nodes for a picture would count as their work.
        let mut ticks = interval(REDRAW_INTERVAL);
        while Instant::now() < end {
            ticks.tick().await;
            self.printer.draw_countdown(end.saturating_duration_since(Instant::now()))?;
        }
        self.printer.draw_countdown(Duration::ZERO)?;
        let processor = begun.elapsed();
        let figures = self.cluster.measure_phase(Instant::now(), Duration::ZERO).await;
        let each = |all: f64| all / figures.rounds / self.cluster.node_count() as f64;
        // The first command that people type is built for speed of building.
        let built = if cfg!(debug_assertions) { " (debug build)" } else { "" };
        let said = format!(
            "a node and round: {:.0} bytes, {:.0} µs{built}",
            each(figures.sent.bytes as f64),
            each(processor.as_secs_f64() * 1e6)
        );
        self.printer
            .print_step(DemoStep::new("rested", said).with_measurement(figures).with_cpu_time(processor))
    }

    /// Begins an act: what is measured from here on counts for it.
    async fn begin_phase(&mut self, step: &'static str, said: &str) -> Result<(), CliError> {
        self.cluster.start_measurement().await;
        self.printer.begin_phase(DemoStep::new(step, said.to_owned()))
    }

    async fn report_step(&mut self, step: &'static str, said: String) -> Result<(), CliError> {
        self.report_measured_step(DemoStep::new(step, said)).await
    }

    async fn report_measured_step(&mut self, step: DemoStep) -> Result<(), CliError> {
        let figures = self.cluster.measure_phase(Instant::now(), Duration::ZERO).await;
        self.printer.print_step(step.with_measurement(figures))
    }

    /// Waits until each of `waiting` told what `said` recognises, and tells each as it comes.
    async fn wait_for_event_from_each(
        &mut self,
        mut waiting: BTreeSet<String>,
        step: &'static str,
        missing: &str,
        said: impl Fn(&ObservedEvent) -> Option<String>,
    ) -> Result<(), CliError> {
        let all = waiting.len();
        while !waiting.is_empty() {
            let Some(heard) = self.next_event().await? else {
                let names: Vec<_> = waiting.into_iter().collect();
                return Err(self.timeout_error(&format!("{} {missing}", names.join(", "))));
            };
            let Some(said) = said(&heard) else { continue };
            if !waiting.remove(&heard.observer) {
                continue;
            }
            let figures = self.cluster.measure_phase(heard.observed_at, self.cluster.gossip_interval()).await;
            let step = DemoStep::new(step, said).with_node(&heard.observer).with_measurement(figures);
            self.printer.print_node_progress(step, all - waiting.len(), all)?;
        }
        Ok(())
    }

    /// Goes on showing the nodes.
    async fn redraw_until(&mut self, end: Instant) -> Result<(), CliError> {
        loop {
            tokio::select! {
                () = sleep_until(end.min(self.deadline)) => return Ok(()),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    /// The next thing that a node told; `None` when the time is up.
    async fn next_event(&mut self) -> Result<Option<ObservedEvent>, CliError> {
        loop {
            tokio::select! {
                heard = self.cluster.next_event() => return Ok(heard),
                () = sleep_until(self.deadline) => return Ok(None),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    /// Looks every half round until `holds`.
    async fn wait_until(
        &mut self,
        missing: &str,
        holds: impl AsyncFn(&DemoCluster) -> bool,
    ) -> Result<(), CliError> {
        let mut look = interval(self.cluster.gossip_interval() / 2);
        loop {
            tokio::select! {
                _ = look.tick() => {
                    if holds(&self.cluster).await {
                        return Ok(());
                    }
                }
                () = sleep_until(self.deadline) => return Err(self.timeout_error(missing)),
                _ = self.redraw_timer.tick() => self.printer.draw_live_table(&self.cluster).await?,
            }
        }
    }

    fn node_names_except(&self, name: &str) -> BTreeSet<String> {
        self.cluster.node_names().iter().filter(|other| *other != name).cloned().collect()
    }

    fn timeout_error(&self, what: &str) -> CliError {
        let fact = format!("{what}, within {} s", self.time_limit.as_secs());
        CliError::new(
            ExitKind::Failed,
            fact,
            "run it again with fewer --nodes or more --seconds, or on a less busy host",
        )
    }
}

/// Whether a node's `key` shows `value`.
fn has_key_value(node: &NodeState, key: &str, value: &str) -> bool {
    node.entries.get(key).and_then(|shown| shown.value.as_str()) == Some(value)
}

/// "all 5", or "both".
fn format_all_or_both(number: usize) -> String {
    if number == 2 { "both".to_owned() } else { format!("all {number}") }
}

/// "all 4 others find", or "the other one finds".
fn format_all_others(number: usize, finds: &str, find: &str) -> String {
    if number == 1 { format!("the other one {finds}") } else { format!("all {number} others {find}") }
}

/// The longest that a stranger watches.
const MAX_WALKTHROUGH_DURATION: Duration = Duration::from_secs(30);

/// For how long people see that a node is gone.
const PAUSE_AFTER_CRASH: Duration = Duration::from_secs(1);

/// How often the live table is drawn: smooth for the eye, cheap for the nodes.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// For how many rounds after a change exchanges still tell that it was, among a hundred nodes.
const SETTLING_ROUNDS: u32 = 20;

/// For how many rounds a cluster is then watched in which nothing happens.
const IDLE_MEASUREMENT_ROUNDS: u32 = 10;

/// How long it takes from one write to the next after the story, and their key.
const BACKGROUND_WRITE_INTERVAL: Duration = Duration::from_secs(2);
const BACKGROUND_WRITE_KEY: &str = "visits";

/// What the page says after the story.
const INTERACTIVE_MODE_MESSAGE: &str =
    "Now the cluster is yours: kill nodes, cut the network, lose datagrams.";

const GREETING_KEY: &str = "greeting";

const NOT_CONVERGED_MESSAGE: &str = "the nodes did not converge";

#[cfg(test)]
mod tests {
    use tidings_cli::output::{OutputArgs, OutputFormat};

    use super::*;

    #[tokio::test]
    async fn a_story_that_does_not_end_in_time_says_what_was_not_reached() {
        // Whatever it waits for first, the time is up; and no silence is noticed in no time.
        let args = DemoArgs {
            nodes: 2,
            seconds: 1,
            loss: 0.0,
            seed_number: Some(7),
            stay: false,
            print: OutputArgs { output: OutputFormat::Json },
        };
        let mut story = Walkthrough::new(&args, Duration::ZERO);
        let Err(CliError::Message { exit_kind: exit, message: fact, .. }) = story.run_all_phases().await
        else {
            panic!("it ended in no time")
        };
        assert_eq!(exit, ExitKind::Failed);
        assert!(fact.ends_with(", within 0 s"), "{fact}");
    }
}
