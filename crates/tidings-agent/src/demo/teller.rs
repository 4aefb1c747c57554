//! Prints the steps of the demo: at a terminal as sentences above a live table, and elsewhere as plain lines or as
//! JSON.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tidings_api::failure::Failure;
use tidings_cli::output::{self, Column, Format, paint};

use crate::demo::board::Board;
use crate::demo::stage::{Figures, Stage};

/// A step of the demo.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Step {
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

impl Step {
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
    pub(super) fn of(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }

    /// What the act took up to this step.
    pub(super) fn measured(self, figures: Figures) -> Self {
        Self {
            ms: u64::try_from(figures.elapsed.as_millis()).unwrap_or(u64::MAX),
            rounds: tenths(figures.rounds),
            datagrams: figures.sent.datagrams,
            bytes: figures.sent.bytes,
            lost: figures.sent.lost,
            ..self
        }
    }

    /// How much processor time all nodes together took.
    pub(super) fn took(self, processor: Duration) -> Self {
        Self { processor_us: u64::try_from(processor.as_micros()).ok(), ..self }
    }

    /// How many rounds theory expects, and which theory.
    pub(super) fn expect(self, rounds: f64, theory: &'static str) -> Self {
        Self { expected_rounds: Some(tenths(rounds)), theory: Some(theory), ..self }
    }
}

/// Prints the steps of the demo.
pub(super) struct Teller {
    format: Format,
    /// Whether there is a live table.
    live: bool,
    colours: bool,
    acts: usize,
    /// What was sent in the present act, in datagrams and bytes, and how many datagrams were lost.
    sent: Option<(u64, u64, u64)>,
    /// The table on the screen.
    picture: String,
    told: Vec<Step>,
    /// The page is told the same as people at the terminal.
    board: Arc<Board>,
}

impl Teller {
    /// A teller that prints in this format.
    pub(super) fn new(format: Format, board: Arc<Board>) -> Self {
        let live = format.is_for_people() && io::stdout().is_terminal();
        Self {
            format,
            live,
            colours: output::colours(),
            acts: 0,
            sent: None,
            picture: String::new(),
            told: Vec::new(),
            board,
        }
    }

    /// Whether people see a table that moves.
    pub(super) fn is_live(&self) -> bool {
        self.live
    }

    /// Prints the introduction, if people read the output.
    pub(super) fn open(&mut self, said: &str) -> Result<(), Failure> {
        if self.format.is_for_people() { self.say(said) } else { Ok(()) }
    }

    /// Prints the end, if people read the output.
    pub(super) fn close(&mut self, said: &str) -> Result<(), Failure> {
        let end = self.end_of_act();
        if self.format.is_for_people() { self.say(&format!("{end}\n{said}")) } else { Ok(()) }
    }

    /// Begins an act.
    pub(super) fn act(&mut self, step: Step) -> Result<(), Failure> {
        self.acts += 1;
        self.board.begin(&step.said);
        let line = format!("{}\n{}. {}", self.end_of_act(), self.acts, step.said);
        self.tell(step, Some(line))
    }

    /// Tells a step with its time, and what theory expects.
    pub(super) fn step(&mut self, step: Step) -> Result<(), Failure> {
        let mut line = timed(&step);
        if let (Some(rounds), Some(theory)) = (step.expected_rounds, step.theory) {
            let _ = write!(line, "\n   {:<50} {:>16.1} rounds", format!("theory: {theory}"), rounds);
        }
        self.sent = Some((step.datagrams, step.bytes, step.lost));
        self.board.go_on(&step);
        self.tell(step, Some(line))
    }

    /// Tells that the `nth` of `all` nodes reached a step. If there are many nodes, people see only some of these
    /// lines.
    pub(super) fn arrival(&mut self, step: Step, nth: usize, all: usize) -> Result<(), Failure> {
        let worth_a_line = all <= FEW || nth.is_power_of_two() || nth == all;
        if worth_a_line {
            self.board.go_on(&step);
        }
        let line = worth_a_line.then(|| match all <= FEW {
            true => timed(&step),
            // Such a line has to fit 80 columns as well.
            false => {
                let brief = step.said.split(':').next().unwrap_or_default();
                timed(&Step { said: format!("{nth} of {all}: {brief}"), ..step.clone() })
            }
        });
        self.tell(step, line)
    }

    /// Draws the live table, if there is one.
    pub(super) async fn draw(&mut self, stage: &Stage) -> Result<(), Failure> {
        if !self.live {
            return Ok(());
        }
        let picture = picture(stage, self.colours).await;
        let erase = self.erase();
        self.picture = picture;
        output::bytes(format!("{erase}{}", self.picture).as_bytes())
    }

    /// Says below the live table for how much longer something is measured.
    pub(super) fn measure(&mut self, left: Duration) -> Result<(), Failure> {
        if !self.live {
            return Ok(());
        }
        let erase = self.erase();
        if self.picture.lines().last().is_some_and(|line| line.starts_with(MEASURING)) {
            self.picture.truncate(self.picture.trim_end().rfind('\n').map_or(0, |end| end + 1));
        }
        if !left.is_zero() {
            let _ = writeln!(self.picture, "{MEASURING} {:.1} s", left.as_secs_f64());
        }
        output::bytes(format!("{erase}{}", self.picture).as_bytes())
    }

    /// Prints all steps, if the output is a JSON document.
    pub(super) fn end(self) -> Result<(), Failure> {
        match self.format {
            Format::Table | Format::Wide | Format::Jsonl => Ok(()),
            Format::Json => {
                output::line(&serde_json::to_string(&self.told).expect("text and numbers are JSON"))
            }
        }
    }

    fn tell(&mut self, step: Step, line: Option<String>) -> Result<(), Failure> {
        match self.format {
            Format::Table | Format::Wide => line.map_or(Ok(()), |line| self.say(&line)),
            Format::Jsonl => output::line(&serde_json::to_string(&step).expect("text and numbers are JSON")),
            Format::Json => {
                self.told.push(step);
                Ok(())
            }
        }
    }

    /// The line that ends an act: what it took on the wire.
    fn end_of_act(&mut self) -> String {
        self.sent.take().map_or_else(String::new, |(datagrams, bytes, lost)| {
            let lost = if lost == 0 { String::new() } else { format!(", {lost} lost") };
            format!("   in all {datagrams} datagrams, {bytes} bytes{lost}\n")
        })
    }

    /// Prints a line above the live table.
    fn say(&mut self, line: &str) -> Result<(), Failure> {
        output::bytes(format!("{}{line}\n{}", self.erase(), self.picture).as_bytes())
    }

    /// The control characters that erase the live table.
    fn erase(&self) -> String {
        match self.picture.lines().count() {
            0 => String::new(),
            lines => format!("\u{1b}[{lines}A\r\u{1b}[J"),
        }
    }
}

/// A sentence with its time, in columns.
fn timed(step: &Step) -> String {
    format!("   {:<50} {:>6} ms  {:>5.1} rounds", step.said, step.ms, step.rounds)
}

/// The live table. It tells the terminal not to wrap lines, since a wrapped line could not be erased.
async fn picture(stage: &Stage, colours: bool) -> String {
    let columns = [
        Column::Left("NODE"),
        Column::Left("STATE"),
        Column::Right("GENERATION"),
        Column::Right("KEYS"),
        Column::Right("ROUNDS"),
        Column::Right("SENT"),
        Column::Right("RECEIVED"),
    ];
    let members = stage.as_seen_by_the_seed().await;
    let shown = members.iter().skip(members.len().saturating_sub(MOST_ROWS));
    let statuses = join_all(shown.clone().map(|member| stage.status(member.name.as_str()))).await;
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
    let table = output::table(&columns, rows);
    let mut picture = String::from("\u{1b}[?7l\n");
    for line in table.lines() {
        picture.push_str(&paint(line, colours));
        picture.push('\n');
    }
    let more = members.len().saturating_sub(MOST_ROWS);
    if more > 0 {
        let _ = writeln!(picture, "and {more} more");
    }
    let _ =
        writeln!(picture, "as seen by {}\u{1b}[?7h", stage.names().first().map_or("nobody", String::as_str));
    picture
}

fn tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// How the line begins that says for how long something is measured.
const MEASURING: &str = "measured for another";

/// Up to how many nodes people see a line for each arrival.
const FEW: usize = 16;

/// How many rows the live table has at most. So there is room for the lines above it.
const MOST_ROWS: usize = 10;
