//! Prints the steps of the demo: at a terminal as sentences above a live table, and elsewhere as plain lines or as
//! JSON.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tidings_api::error::CliError;
use tidings_cli::output::{self, Column, OutputFormat, colourise_state};

use crate::demo::cluster::{DemoCluster, PhaseMeasurement};
use crate::demo::page_state::DemoPageState;

/// A step of the demo.
#[derive(Debug, Clone, Serialize)]
pub(super) struct DemoStep {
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
    said: String,
}

impl DemoStep {
    /// A step with its sentence.
    pub(super) fn new(step: &'static str, said: String) -> Self {
        let ms = 0;
        let rounds = 0.0;
        let datagrams = 0;
        let bytes = 0;
        let lost = 0;
        Self {
            step,
            node: None,
            ms,
            rounds,
            datagrams,
            bytes,
            lost,
            processor_us: None,
            expected_rounds: None,
            theory: None,
            said,
        }
    }

    /// The node that the step happened on.
    pub(super) fn with_node(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }

    /// What the act took up to this step.
    pub(super) fn with_measurement(self, figures: PhaseMeasurement) -> Self {
        Self {
            ms: u64::try_from(figures.elapsed.as_millis()).unwrap_or(u64::MAX),
            rounds: round_to_tenths(figures.rounds),
            datagrams: figures.sent.datagrams,
            bytes: figures.sent.bytes,
            lost: figures.sent.lost_datagrams,
            ..self
        }
    }

    /// How much processor time all nodes together took.
    pub(super) fn with_cpu_time(self, processor: Duration) -> Self {
        Self { processor_us: u64::try_from(processor.as_micros()).ok(), ..self }
    }

    /// How many rounds theory expects, and which theory.
    pub(super) fn with_expected_rounds(self, rounds: f64, theory: &'static str) -> Self {
        Self { expected_rounds: Some(round_to_tenths(rounds)), theory: Some(theory), ..self }
    }
}

/// Prints the steps of the demo.
pub(super) struct DemoPrinter {
    format: OutputFormat,
    /// Whether there is a live table.
    has_live_table: bool,
    use_colours: bool,
    phase_count: usize,
    /// What was sent in the present act, in datagrams and bytes, and how many datagrams were lost.
    phase_traffic: Option<(u64, u64, u64)>,
    /// The table on the screen.
    drawn_table: String,
    buffered_steps: Vec<DemoStep>,
    /// The page is told the same as people at the terminal.
    page_state: Arc<DemoPageState>,
}

impl DemoPrinter {
    /// A teller that prints in this format.
    pub(super) fn new(format: OutputFormat, board: Arc<DemoPageState>) -> Self {
        let live = format.is_human_readable() && io::stdout().is_terminal();
        Self {
            format,
            has_live_table: live,
            use_colours: output::should_use_colour(),
            phase_count: 0,
            phase_traffic: None,
            drawn_table: String::new(),
            buffered_steps: Vec::new(),
            page_state: board,
        }
    }

    /// Whether people see a table that moves.
    pub(super) fn has_live_table(&self) -> bool {
        self.has_live_table
    }

    /// Prints the introduction, if people read the output.
    pub(super) fn print_text(&mut self, said: &str) -> Result<(), CliError> {
        if self.format.is_human_readable() { self.print_above_table(said) } else { Ok(()) }
    }

    /// Prints the end, if people read the output.
    pub(super) fn print_conclusion(&mut self, said: &str) -> Result<(), CliError> {
        let end = self.take_phase_traffic_line();
        if self.format.is_human_readable() {
            self.print_above_table(&format!("{end}\n{said}"))
        } else {
            Ok(())
        }
    }

    /// Begins an act.
    pub(super) fn begin_phase(&mut self, step: DemoStep) -> Result<(), CliError> {
        self.phase_count += 1;
        self.page_state.begin_phase(&step.said);
        let line = format!("{}\n{}. {}", self.take_phase_traffic_line(), self.phase_count, step.said);
        self.emit_step(step, Some(line))
    }

    /// Tells a step with its time, and what theory expects.
    pub(super) fn print_step(&mut self, step: DemoStep) -> Result<(), CliError> {
        let mut line = format_timed_step(&step);
        if let (Some(rounds), Some(theory)) = (step.expected_rounds, step.theory) {
            let _ = write!(line, "\n   {:<50} {:>16.1} rounds", format!("theory: {theory}"), rounds);
        }
        self.phase_traffic = Some((step.datagrams, step.bytes, step.lost));
        self.page_state.push_step(&step);
        self.emit_step(step, Some(line))
    }

    /// Tells that the `nth` of `all` nodes reached a step. If there are many nodes, people see only some of these
    /// lines.
    pub(super) fn print_node_progress(
        &mut self,
        step: DemoStep,
        nth: usize,
        all: usize,
    ) -> Result<(), CliError> {
        let worth_a_line = all <= MAX_NODES_LISTED_INDIVIDUALLY || nth.is_power_of_two() || nth == all;
        if worth_a_line {
            self.page_state.push_step(&step);
        }
        let line = worth_a_line.then(|| match all <= MAX_NODES_LISTED_INDIVIDUALLY {
            true => format_timed_step(&step),
            // Such a line has to fit 80 columns as well.
            false => {
                let brief = step.said.split(':').next().unwrap_or_default();
                format_timed_step(&DemoStep { said: format!("{nth} of {all}: {brief}"), ..step.clone() })
            }
        });
        self.emit_step(step, line)
    }

    /// Draws the live table, if there is one.
    pub(super) async fn draw_live_table(&mut self, stage: &DemoCluster) -> Result<(), CliError> {
        if !self.has_live_table {
            return Ok(());
        }
        let picture = render_live_table(stage, self.use_colours).await;
        let erase = self.erase_table_sequence();
        self.drawn_table = picture;
        output::print_bytes(format!("{erase}{}", self.drawn_table).as_bytes())
    }

    /// Says below the live table for how much longer something is measured.
    pub(super) fn draw_countdown(&mut self, left: Duration) -> Result<(), CliError> {
        if !self.has_live_table {
            return Ok(());
        }
        let erase = self.erase_table_sequence();
        if self.drawn_table.lines().last().is_some_and(|line| line.starts_with(COUNTDOWN_PREFIX)) {
            self.drawn_table.truncate(self.drawn_table.trim_end().rfind('\n').map_or(0, |end| end + 1));
        }
        if !left.is_zero() {
            let _ = writeln!(self.drawn_table, "{COUNTDOWN_PREFIX} {:.1} s", left.as_secs_f64());
        }
        output::print_bytes(format!("{erase}{}", self.drawn_table).as_bytes())
    }

    /// Prints all steps, if the output is a JSON document.
    pub(super) fn print_buffered_json(self) -> Result<(), CliError> {
        match self.format {
            OutputFormat::Table | OutputFormat::Wide | OutputFormat::Jsonl => Ok(()),
            OutputFormat::Json => output::print_line(
                &serde_json::to_string(&self.buffered_steps).expect("text and numbers are JSON"),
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
                self.buffered_steps.push(step);
                Ok(())
            }
        }
    }

    /// The line that ends an act: what it took on the wire.
    fn take_phase_traffic_line(&mut self) -> String {
        self.phase_traffic.take().map_or_else(String::new, |(datagrams, bytes, lost)| {
            let lost = if lost == 0 { String::new() } else { format!(", {lost} lost") };
            format!("   in all {datagrams} datagrams, {bytes} bytes{lost}\n")
        })
    }

    /// Prints a line above the live table.
    fn print_above_table(&mut self, line: &str) -> Result<(), CliError> {
        output::print_bytes(format!("{}{line}\n{}", self.erase_table_sequence(), self.drawn_table).as_bytes())
    }

    /// The control characters that erase the live table.
    fn erase_table_sequence(&self) -> String {
        match self.drawn_table.lines().count() {
            0 => String::new(),
            lines => format!("\u{1b}[{lines}A\r\u{1b}[J"),
        }
    }
}

/// A sentence with its time, in columns.
fn format_timed_step(step: &DemoStep) -> String {
    format!("   {:<50} {:>6} ms  {:>5.1} rounds", step.said, step.ms, step.rounds)
}

/// The live table. It tells the terminal not to wrap lines, since a wrapped line could not be erased.
async fn render_live_table(stage: &DemoCluster, colours: bool) -> String {
    let columns = [
        Column::LeftAligned("NODE"),
        Column::LeftAligned("STATE"),
        Column::RightAligned("GENERATION"),
        Column::RightAligned("KEYS"),
        Column::RightAligned("ROUNDS"),
        Column::RightAligned("SENT"),
        Column::RightAligned("RECEIVED"),
    ];
    let members = stage.members_seen_by_seed().await;
    let shown = members.iter().skip(members.len().saturating_sub(MAX_TABLE_ROWS));
    let statuses = join_all(shown.clone().map(|member| stage.node_status(member.name.as_str()))).await;
    let rows = shown.zip(&statuses).map(|(member, status)| {
        let figure = |figure: Option<u64>| figure.map_or("-".to_owned(), |figure| figure.to_string());
        vec![
            member.name.to_string(),
            member.standing.to_string(),
            member.generation.to_string(),
            member.keys.to_string(),
            figure(status.as_ref().map(|status| status.rounds)),
            figure(status.as_ref().map(|status| status.sent.datagrams)),
            figure(status.as_ref().map(|status| status.received.datagrams)),
        ]
    });
    let table = output::format_table(&columns, rows);
    let mut picture = String::from("\u{1b}[?7l\n");
    for line in table.lines() {
        picture.push_str(&colourise_state(line, colours));
        picture.push('\n');
    }
    let more = members.len().saturating_sub(MAX_TABLE_ROWS);
    if more > 0 {
        let _ = writeln!(picture, "and {more} more");
    }
    let _ = writeln!(
        picture,
        "as seen by {}\u{1b}[?7h",
        stage.node_names().first().map_or("nobody", String::as_str)
    );
    picture
}

fn round_to_tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// How the line begins that says for how long something is measured.
const COUNTDOWN_PREFIX: &str = "measured for another";

/// Up to how many nodes people see a line for each arrival.
const MAX_NODES_LISTED_INDIVIDUALLY: usize = 16;

/// How many rows the live table has at most. So there is room for the lines above it.
const MAX_TABLE_ROWS: usize = 10;
