//! Prints the steps of the demo's walkthrough, and mirrors them to the web page.
//!
//! On a terminal, the steps appear as sentences above a live table of the nodes. Otherwise they are printed
//! as plain lines or as JSON.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tidings_api::error::CliError;
use tidings_cli::output::{self, Column, OutputFormat, colourise_member_state};
use tokio::time::Instant;

use crate::demo::cluster::{DemoCluster, PhaseMeasurement};
use crate::demo::web_page_state::DemoPageState;

/// One step of the demo's walkthrough, with the time and traffic since its phase began. This struct is also
/// the step's JSON output.
#[derive(Debug, Clone, Serialize)]
pub(super) struct DemoStep {
    /// The step's machine-readable name, for example `converged`.
    step: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    ms: u64,
    rounds: f64,
    datagrams: u64,
    bytes: u64,
    lost: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    processor_us: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expected_rounds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    theory: Option<&'static str>,
    /// The sentence that describes the step to the user.
    said: String,
}

impl DemoStep {
    /// Creates a step with the given name and description, and no measurements.
    pub(super) fn new(step_name: &'static str, description: String) -> Self {
        Self {
            step: step_name,
            node: None,
            ms: 0,
            rounds: 0.0,
            datagrams: 0,
            bytes: 0,
            lost: 0,
            processor_us: None,
            expected_rounds: None,
            theory: None,
            said: description,
        }
    }

    /// Sets the name of the node on which the step happened.
    pub(super) fn with_node(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }

    /// Sets the time and traffic from the start of the phase to this step.
    pub(super) fn with_measurement(self, measurement: PhaseMeasurement) -> Self {
        Self {
            ms: u64::try_from(measurement.elapsed.as_millis()).unwrap_or(u64::MAX),
            rounds: round_to_tenths(measurement.rounds),
            datagrams: measurement.sent_traffic.sent_datagrams,
            bytes: measurement.sent_traffic.sent_bytes,
            lost: measurement.sent_traffic.lost_datagrams,
            ..self
        }
    }

    /// Sets the CPU time that all nodes used together.
    pub(super) fn with_cpu_time(self, cpu_time: Duration) -> Self {
        Self { processor_us: u64::try_from(cpu_time.as_micros()).ok(), ..self }
    }

    /// Sets the number of rounds that theory predicts for this step, and a note on where the prediction comes
    /// from.
    pub(super) fn with_expected_rounds(self, rounds: f64, theory: &'static str) -> Self {
        Self { expected_rounds: Some(round_to_tenths(rounds)), theory: Some(theory), ..self }
    }
}

/// Prints the demo's output, and keeps a continuously redrawn table of nodes (the live table) at the bottom
/// of the terminal.
pub(super) struct DemoPrinter {
    format: OutputFormat,
    /// Whether a live table of the nodes is drawn, which requires text output to a terminal.
    has_live_table: bool,
    use_colours: bool,
    phase_count: usize,
    /// The current phase's traffic so far, as datagrams sent, bytes sent and datagrams lost. `None` until a
    /// step of the phase has been printed.
    phase_traffic: Option<(u64, u64, u64)>,
    table_text: String,
    /// The line below the table of nodes, or an empty string if no countdown is running.
    countdown_line: String,
    /// The table of nodes and the countdown, as last drawn at the bottom of the terminal.
    table_on_screen: String,
    /// The steps collected for `-o json`, which prints them as one array at the end.
    buffered_json_steps: Vec<DemoStep>,
    /// The web page's state, which receives the same phases and steps as the terminal.
    page_state: Arc<DemoPageState>,
}

impl DemoPrinter {
    /// Creates a printer for the given output format.
    pub(super) fn new(format: OutputFormat, page_state: Arc<DemoPageState>) -> Self {
        let has_live_table = format.is_human_readable() && io::stdout().is_terminal();
        Self {
            format,
            has_live_table,
            use_colours: output::should_use_colour(),
            phase_count: 0,
            phase_traffic: None,
            table_text: String::new(),
            countdown_line: String::new(),
            table_on_screen: String::new(),
            buffered_json_steps: Vec::new(),
            page_state,
        }
    }

    /// Returns whether a live table of the nodes is drawn in the terminal.
    pub(super) fn has_live_table(&self) -> bool {
        self.has_live_table
    }

    /// Prints explanatory text. Does nothing if the output is JSON.
    pub(super) fn print_text(&mut self, text: &str) -> Result<(), CliError> {
        if self.format.is_human_readable() { self.print_above_table(text) } else { Ok(()) }
    }

    /// Prints `step` as the numbered heading of a new phase.
    pub(super) fn begin_phase(&mut self, step: DemoStep) -> Result<(), CliError> {
        self.phase_count += 1;
        self.page_state.begin_phase(&step.said);
        let line = format!("\n{}. {}", self.phase_count, step.said);
        self.emit_step(step, Some(line))
    }

    /// Prints the current phase's traffic, if it has any. Prints nothing if the output is JSON.
    pub(super) fn end_phase(&mut self) -> Result<(), CliError> {
        let Some((datagrams, bytes, lost)) = self.phase_traffic.take() else { return Ok(()) };
        let lost_suffix = if lost == 0 { String::new() } else { format!(", {lost} lost") };
        self.print_text(&format!("   total: {datagrams} datagrams, {bytes} bytes{lost_suffix}"))
    }

    /// Prints a step with its elapsed time, and the theoretical expectation if it has one.
    pub(super) fn print_step(&mut self, step: DemoStep) -> Result<(), CliError> {
        let mut line = format_timed_step(&step);
        if let (Some(rounds), Some(theory)) = (step.expected_rounds, step.theory) {
            let _ = write!(line, "\n   {:<50} {:>16.1} rounds", format!("predicted: {theory}"), rounds);
        }
        self.phase_traffic = Some((step.datagrams, step.bytes, step.lost));
        self.page_state.push_step(&step);
        self.emit_step(step, Some(line))
    }

    /// Prints a `step` whose description is too technical for the tour. JSON has the description, and people get
    /// `plain_text` instead, or nothing.
    pub(super) fn print_technical_step(
        &mut self,
        step: DemoStep,
        plain_text: Option<&str>,
    ) -> Result<(), CliError> {
        let plain_step = plain_text.map(|text| DemoStep { said: text.to_owned(), ..step.clone() });
        self.phase_traffic = Some((step.datagrams, step.bytes, step.lost));
        if let Some(plain_step) = &plain_step {
            self.page_state.push_step(plain_step);
        }
        self.emit_step(step, plain_step.as_ref().map(format_timed_step))
    }

    /// Prints that one more node has reached `step`, for example by receiving a write. `reached_count` of
    /// `total_nodes` have now reached it.
    ///
    /// In a large cluster, text output has a line only when `reached_count` is a power of two or equals
    /// `total_nodes`.
    pub(super) fn print_node_progress(
        &mut self,
        step: DemoStep,
        reached_count: usize,
        total_nodes: usize,
    ) -> Result<(), CliError> {
        let lists_every_node = total_nodes <= MAX_NODES_LISTED_INDIVIDUALLY;
        let should_print =
            lists_every_node || reached_count.is_power_of_two() || reached_count == total_nodes;
        if !should_print {
            return self.emit_step(step, None);
        }
        self.page_state.push_step(&step);
        let line = if lists_every_node {
            format_timed_step(&step)
        } else {
            // The description is shortened so that the line still fits in 80 columns with the count in front.
            let summary = step.said.split(':').next().unwrap_or_default();
            format_timed_step(&DemoStep {
                said: format!("{reached_count} of {total_nodes}: {summary}"),
                ..step.clone()
            })
        };
        self.emit_step(step, Some(line))
    }

    /// Redraws the table of nodes at the bottom of the terminal. Does nothing unless the output is text and
    /// goes to a terminal.
    pub(super) async fn draw_live_table(&mut self, cluster: &DemoCluster) -> Result<(), CliError> {
        if !self.has_live_table {
            return Ok(());
        }
        self.table_text = render_live_table(cluster, self.use_colours).await;
        self.redraw_table()
    }

    /// Shows `label` and the time until `ends_at` below the terminal's table of nodes.
    pub(super) fn draw_countdown(&mut self, label: &str, ends_at: Instant) -> Result<(), CliError> {
        let remaining = ends_at.saturating_duration_since(Instant::now());
        self.countdown_line = format!("{label} {:.1} s\n", remaining.as_secs_f64());
        self.redraw_table()
    }

    /// Removes the line of [`Self::draw_countdown`] from the terminal.
    pub(super) fn remove_countdown(&mut self) -> Result<(), CliError> {
        self.countdown_line.clear();
        self.redraw_table()
    }

    /// Replaces the table and the countdown on the screen with their current text.
    fn redraw_table(&mut self) -> Result<(), CliError> {
        if !self.has_live_table {
            return Ok(());
        }
        let erase_sequence = self.ansi_erase_table();
        self.table_on_screen = format!("{}{}", self.table_text, self.countdown_line);
        output::print_bytes(format!("{erase_sequence}{}", self.table_on_screen).as_bytes())
    }

    /// Prints the collected steps as one JSON array if the format is `-o json`, and does nothing otherwise.
    pub(super) fn print_buffered_json(self) -> Result<(), CliError> {
        match self.format {
            OutputFormat::Table | OutputFormat::Wide | OutputFormat::Jsonl => Ok(()),
            OutputFormat::Json => output::print_line(
                &serde_json::to_string(&self.buffered_json_steps).expect("text and numbers are JSON"),
            ),
        }
    }

    fn emit_step(&mut self, step: DemoStep, line: Option<String>) -> Result<(), CliError> {
        match self.format {
            OutputFormat::Table | OutputFormat::Wide => {
                line.map_or(Ok(()), |line| self.print_above_table(&line))
            }
            OutputFormat::Jsonl => {
                output::print_line(&serde_json::to_string(&step).expect("text and numbers are JSON"))
            }
            OutputFormat::Json => {
                self.buffered_json_steps.push(step);
                Ok(())
            }
        }
    }

    /// Prints a line above the table of nodes that stays at the bottom of the terminal.
    fn print_above_table(&mut self, line: &str) -> Result<(), CliError> {
        output::print_bytes(format!("{}{line}\n{}", self.ansi_erase_table(), self.table_on_screen).as_bytes())
    }

    /// Returns the ANSI escape sequence that erases the continuously redrawn table of nodes from the screen.
    fn ansi_erase_table(&self) -> String {
        match self.table_on_screen.lines().count() {
            0 => String::new(),
            line_count => format!("\u{1b}[{line_count}A\r\u{1b}[J"),
        }
    }
}

/// Formats a step's description, elapsed milliseconds and rounds as aligned columns.
fn format_timed_step(step: &DemoStep) -> String {
    format!("   {:<50} {:>6} ms  {:>5.1} rounds", step.said, step.ms, step.rounds)
}

/// Renders the table of nodes as the seed sees them. The text turns off the terminal's line wrapping, because
/// a wrapped line could not be erased.
async fn render_live_table(cluster: &DemoCluster, use_colours: bool) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("STATE"),
        Column::RightAligned("KEYS"),
        Column::RightAligned("ROUNDS"),
        Column::RightAligned("SENT"),
        Column::RightAligned("RECEIVED"),
    ];
    let members = cluster.members_seen_by_seed().await;
    let shown_members = members.iter().skip(members.len().saturating_sub(MAX_TABLE_ROWS));
    let statuses =
        join_all(shown_members.clone().map(|member| cluster.node_status(member.name.as_str()))).await;
    let rows = shown_members.zip(&statuses).map(|(member, status)| {
        let format_counter = |counter: Option<u64>| counter.map_or("-".to_owned(), |count| count.to_string());
        vec![
            member.name.to_string(),
            member.standing.to_string(),
            member.keys.to_string(),
            format_counter(status.as_ref().map(|status| status.rounds)),
            format_counter(status.as_ref().map(|status| status.sent.datagrams)),
            format_counter(status.as_ref().map(|status| status.received.datagrams)),
        ]
    });
    let table = output::format_table(&columns, rows);
    let mut table_text = String::from("\u{1b}[?7l\n");
    for line in table.lines() {
        table_text.push_str(&colourise_member_state(line, use_colours));
        table_text.push('\n');
    }
    let hidden_count = members.len().saturating_sub(MAX_TABLE_ROWS);
    if hidden_count > 0 {
        let _ = writeln!(table_text, "and {hidden_count} more");
    }
    let _ = writeln!(
        table_text,
        "as seen by {}\u{1b}[?7h",
        cluster.node_names().first().map_or("nobody", String::as_str)
    );
    table_text
}

fn round_to_tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// The largest number of nodes for which a progress line is printed for every node.
const MAX_NODES_LISTED_INDIVIDUALLY: usize = 16;

/// The maximum number of rows in the terminal's table of nodes, which leaves room on the screen for the text
/// above it.
const MAX_TABLE_ROWS: usize = 10;
