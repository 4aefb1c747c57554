//! `tidings demo`: a real cluster in one process, told step by step, with measured figures beside the theory.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use cpu_time::ProcessTime;
use tidings::{Event, EventKind, MemberState, NodeState};
use tidings_api::failure::{Exit, Failure};
use tidings_api::text::{count, share};
use tidings_cli::output::{self, Format, Print};
use tidings_daemon::agent::not_started;
use tidings_daemon::limits;
use tidings_daemon::runtime::runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, interval, sleep_until};

use crate::demo::board::{Asked, Board};
use crate::demo::page::Page;
use crate::demo::stage::{Heard, Stage};
use crate::demo::teller::{Step, Teller};

mod acts;
mod board;
mod page;
mod stage;
mod teller;
mod theory;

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
    #[arg(long, value_name = "SHARE", default_value_t = 0.0, value_parser = share, allow_negative_numbers = true)]
    pub(crate) loss: f64,
    /// The random seed: repeats the choices of an earlier run, but not the timing of the network
    #[arg(long, value_name = "NUMBER")]
    pub(crate) seed_number: Option<u64>,
    /// Keep the cluster running afterwards, until Ctrl-C. This is the default on a terminal
    #[arg(long)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) print: Print,
}

/// Tells the story.
pub(crate) fn run(args: &DemoArgs) -> Result<(), Failure> {
    limits::raise_open_files();
    runtime(usize::MAX)?.block_on(async {
        let limit = Duration::from_secs(args.seconds.into()).min(LONGEST);
        let mut story = Story::new(args, limit);
        let told = story.tell().await;
        // The steps so far are part of the answer, also where the story broke off.
        story.teller.end()?;
        if let Some(page) = story.page.as_ref().filter(|_| stays(args)) {
            if let Err(Failure::Told { fact, .. }) = &told
                && args.print.output.is_for_people()
            {
                output::line(&format!("\nThe explanation ends here: {fact}."))?;
            }
            let url = page.url.clone();
            stay(story.stage, &story.board, story.asks, &url, args.print.output).await?;
        }
        told
    })
}

/// Whether the cluster runs on for its reader. Scripts go on when the explanation is over.
fn stays(args: &DemoArgs) -> bool {
    args.stay || args.print.output.is_for_people() && io::stdout().is_terminal()
}

/// Lets the cluster run on until Ctrl-C, and does to it what the page asks for. There is always something to see.
async fn stay(
    mut stage: Stage,
    board: &Board,
    mut asks: mpsc::Receiver<Asked>,
    url: &str,
    format: Format,
) -> Result<(), Failure> {
    board.begin(YOURS);
    board.open();
    let say = |said: &str| if format.is_for_people() { output::line(said) } else { Ok(()) };
    say(&format!("\n{YOURS}\nOpen {url} for that. The cluster runs on until Ctrl-C."))?;
    let end = tokio::signal::ctrl_c();
    tokio::pin!(end);
    let mut writes = interval(PAUSE);
    let mut number = 0;
    loop {
        tokio::select! {
            _ = &mut end => return Ok(()),
            Some((act, reply)) = asks.recv() => {
                let done = stage.act(act).await;
                board.note(&stage);
                if let Ok(said) = &done {
                    board.begin(said);
                    say(&format!("   {said}"))?;
                }
                // The page may be gone.
                let _ = reply.send(done.map(drop));
            }
            _ = writes.tick() => {
                // A story that broke off may have left some.
                if stage.started() < stage.size() {
                    let _ = stage.start_some().await;
                    board.note(&stage);
                    board.begin(&format!("{} of {} have started.", stage.started(), count(stage.size(), "node")));
                    writes.reset_immediately();
                }
                number += 1;
                let writer = stage.answering().nth(number * 3 % stage.answering().count());
                if let Some((_, node)) = writer {
                    // The page can make a node leave.
                    let _ = node.set(VISITS, "I".repeat(1 + number % 40)).await;
                }
            }
        }
    }
}

/// The story: what is on stage, who tells it, and until when.
struct Story {
    stage: Stage,
    teller: Teller,
    limit: Duration,
    deadline: Instant,
    redraw: Interval,
    /// The page of the first node, once that has started; what it is told, and what it asks for.
    page: Option<Page>,
    board: Arc<Board>,
    asks: mpsc::Receiver<Asked>,
}

impl Story {
    fn new(args: &DemoArgs, limit: Duration) -> Self {
        let nodes = usize::from(args.nodes);
        let seed_number = args.seed_number.unwrap_or_else(stage::any_seed_number);
        let round = theory::interval(limit, nodes);
        let (board, asks) = Board::new(stays(args), round);
        Self {
            stage: Stage::new(nodes, round, seed_number, args.loss),
            teller: Teller::new(args.print.output, Arc::clone(&board)),
            limit,
            deadline: Instant::now() + limit,
            redraw: interval(REDRAW),
            page: None,
            board,
            asks,
        }
    }

    async fn tell(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        self.teller.open(&format!(
            "{} in this process gossip over UDP on 127.0.0.1.\n\
             A round is {} ms. The random seed is {}.",
            count(self.stage.size(), "real node"),
            self.stage.interval().as_millis(),
            self.stage.seed_number(),
        ))?;
        if self.stage.loss() > 0.0 {
            self.teller.open(&format!(
                "{}% of all datagrams are lost at random. The theory assumes no loss.",
                (self.stage.loss() * 1000.0).round() / 10.0
            ))?;
        }
        self.gather().await?;
        self.spread().await?;
        self.kill().await?;
        self.restart().await?;
        self.rest().await?;
        let total = self.stage.total().await;
        self.teller.close(&format!(
            "All of it took {:.1} s, {} datagrams{} and {} bytes.\n\
             To start a node of your own: `tidings agent --name api-1`.",
            began.elapsed().as_secs_f64(),
            total.datagrams,
            if total.lost == 0 { String::new() } else { format!(" ({} lost)", total.lost) },
            total.bytes,
        ))
    }

    /// All start, and get to know each other through the seed.
    async fn gather(&mut self) -> Result<(), Failure> {
        let seed = self.stage.names()[0].clone();
        self.act("start", &format!("The nodes start. All they know is the address of {seed}, the seed."))
            .await?;
        while self.stage.start_some().await.map_err(|error| not_started(&error))? {
            if let (None, Some(node)) = (&self.page, self.stage.node(&seed)) {
                let page = page::serve(node, &self.board, self.stage.interval()).await?;
                self.teller.open(&format!("   See it in a browser: {}", page.url))?;
                self.page = Some(page);
            }
            self.board.note(&self.stage);
            if Instant::now() > self.deadline {
                let started = format!("only {} of {} had started", self.stage.started(), self.stage.size());
                return Err(self.not_reached(&started));
            }
        }
        self.board.note(&self.stage);
        let size = self.stage.size();
        self.until("not every node knew all the others", Stage::acquainted).await?;
        self.step("known", format!("every node knows {}, and a key of each", all(size))).await?;
        self.until(NOT_CONVERGED, Stage::converged).await?;
        self.stage.listen();
        self.step("converged", "converged: exchanges find nothing more to send".to_owned()).await
    }

    /// A write on one node reaches all.
    async fn spread(&mut self) -> Result<(), Failure> {
        let writer = self.stage.names()[self.stage.size() / 2].clone();
        self.act("write", &format!("{writer} sets {GREETING} = hello.")).await?;
        self.teller.open(
            "   A node pushes an update to others at once. That takes less than a round.\n   \
             Rounds bring it to nodes that missed it. The theory counts rounds alone.",
        )?;
        self.stage.set(&writer, GREETING, "hello").await.map_err(|error| not_started(&error))?;
        let others = self.all_but(&writer);
        self.each(others, "arrival", "did not receive the write", |heard| {
            let EventKind::Set { key, value, .. } = &heard.event.kind else { return None };
            let ours = heard.event.node.as_str() == writer && key.as_str() == GREETING;
            (ours && value.as_str() == Some("hello")).then(|| format!("{} has it", heard.by))
        })
        .await?;
        let size = self.stage.size();
        let rounds = theory::spread_rounds(size);
        let step = Step::new("spread", format!("{} have it", all(size)));
        let why = "log3 n + log2 ln n (Karp et al., 2000)";
        self.tell_step(step.expect(rounds, why)).await
    }

    /// A node dies, the others notice, and its keys stay.
    async fn kill(&mut self) -> Result<(), Failure> {
        let victim = self.stage.last().to_owned();
        self.act("kill", &acts::killed(&victim)).await?;
        self.stage.kill(&victim).await;
        self.board.note(&self.stage);
        self.teller
            .open("   Each node estimates how likely it is that another one has crashed. From a\n   phi of 8 on, it marks that node as unreachable.")?;
        let others = self.all_but(&victim);
        let number = others.len();
        self.each(others, "convicted", "did not find it unreachable", |heard| match &heard.event {
            Event { node, kind: EventKind::Unreachable { phi, cause }, .. } if node.as_str() == victim => {
                Some(format!("{} marks it as unreachable: phi {phi:.1}", heard.by))
            }
            _ => None,
        })
        .await?;
        let step =
            Step::new("unreachable", format!("{} it unreachable", all_others(number, "finds", "find")));
        let why = "the first after 1 round and a patience of 2";
        self.tell_step(step.expect(theory::CONVICTION_ROUNDS, why)).await?;

        let address = self.stage.service_address(&victim);
        let kept = |node: &NodeState| shows(node, stage::SERVICE, &address);
        if !self.stage.everywhere(&victim, kept).await {
            let what = format!("{} of {victim} is not readable everywhere", stage::SERVICE);
            return Err(self.not_reached(&what));
        }
        self.step("readable", format!("still read there: {} = {address}", stage::SERVICE)).await?;
        if self.teller.is_live() {
            // This is the picture that people come for.
            self.show_until(Instant::now() + SHOWN).await?;
        }
        Ok(())
    }

    /// It comes back, in a new life, and all agree again.
    async fn restart(&mut self) -> Result<(), Failure> {
        let name = self.stage.last().to_owned();
        self.act("restart", &acts::started(&name)).await?;
        let (old, new) = self.stage.restart(&name).await.map_err(|error| not_started(&error))?;
        self.board.note(&self.stage);
        self.stage.set(&name, GREETING, "back").await.map_err(|error| not_started(&error))?;
        self.each(self.all_but(&name), "restarted", "did not see it restart", |heard| {
            let ours = heard.event.node.as_str() == name && heard.event.generation == new;
            (ours && heard.event.kind == EventKind::Restarted)
                .then(|| format!("{} sees it restart", heard.by))
        })
        .await?;
        let number = self.stage.size() - 1;
        self.until("not every node found it live again, with its new write", async |stage| {
            let back = |node: &NodeState| {
                let live = node.member.standing == MemberState::Live && node.member.generation == new;
                live && shows(node, GREETING, "back")
            };
            stage.everywhere(&name, back).await
        })
        .await?;
        let readers = all_others(number, "finds", "find");
        self.step("live", format!("{readers} it live, and {GREETING} = back")).await?;
        self.step("generation", format!("its generation is {new}, {} higher", new.0.saturating_sub(old.0)))
            .await?;
        self.until(NOT_CONVERGED, Stage::converged).await?;
        let digest = self.stage.digest(|_| true).await.unwrap_or_default();
        self.step("converged", format!("converged: {} digests are {digest}", all(number + 1))).await
    }

    /// Nothing happens for some rounds, if there is time: what a cluster takes that has nothing to tell.
    async fn rest(&mut self) -> Result<(), Failure> {
        let [settled, end] = [SETTLING_ROUNDS, SETTLING_ROUNDS + RESTING_ROUNDS]
            .map(|rounds| Instant::now() + self.stage.interval() * rounds);
        if end > self.deadline {
            return Ok(());
        }
        let seconds = end.saturating_duration_since(Instant::now()).as_secs_f64();
        let said = format!("Nothing changes for {seconds:.0} s. This is what an idle cluster costs.");
        self.act("rest", &said).await?;
        self.show_until(settled).await?;
        self.stage.mark().await;
        let begun = ProcessTime::now();
        // Asking the nodes for a picture would count as their work.
        let mut ticks = interval(REDRAW);
        while Instant::now() < end {
            ticks.tick().await;
            self.teller.measure(end.saturating_duration_since(Instant::now()))?;
        }
        self.teller.measure(Duration::ZERO)?;
        let processor = begun.elapsed();
        let figures = self.stage.figures(Instant::now(), Duration::ZERO).await;
        let each = |all: f64| all / figures.rounds / self.stage.size() as f64;
        // The first command that people type is built for speed of building.
        let built = if cfg!(debug_assertions) { " (debug build)" } else { "" };
        let said = format!(
            "a node and round: {:.0} bytes, {:.0} µs{built}",
            each(figures.sent.bytes as f64),
            each(processor.as_secs_f64() * 1e6)
        );
        self.teller.step(Step::new("rested", said).measured(figures).took(processor))
    }

    /// Begins an act: what is measured from here on counts for it.
    async fn act(&mut self, step: &'static str, said: &str) -> Result<(), Failure> {
        self.stage.mark().await;
        self.teller.act(Step::new(step, said.to_owned()))
    }

    async fn step(&mut self, step: &'static str, said: String) -> Result<(), Failure> {
        self.tell_step(Step::new(step, said)).await
    }

    async fn tell_step(&mut self, step: Step) -> Result<(), Failure> {
        let figures = self.stage.figures(Instant::now(), Duration::ZERO).await;
        self.teller.step(step.measured(figures))
    }

    /// Waits until each of `waiting` told what `said` recognises, and tells each as it comes.
    async fn each(
        &mut self,
        mut waiting: BTreeSet<String>,
        step: &'static str,
        missing: &str,
        said: impl Fn(&Heard) -> Option<String>,
    ) -> Result<(), Failure> {
        let all = waiting.len();
        while !waiting.is_empty() {
            let Some(heard) = self.next().await? else {
                let names: Vec<_> = waiting.into_iter().collect();
                return Err(self.not_reached(&format!("{} {missing}", names.join(", "))));
            };
            let Some(said) = said(&heard) else { continue };
            if !waiting.remove(&heard.by) {
                continue;
            }
            let figures = self.stage.figures(heard.at, self.stage.interval()).await;
            let step = Step::new(step, said).of(&heard.by).measured(figures);
            self.teller.arrival(step, all - waiting.len(), all)?;
        }
        Ok(())
    }

    /// Goes on showing the nodes.
    async fn show_until(&mut self, end: Instant) -> Result<(), Failure> {
        loop {
            tokio::select! {
                () = sleep_until(end.min(self.deadline)) => return Ok(()),
                _ = self.redraw.tick() => self.teller.draw(&self.stage).await?,
            }
        }
    }

    /// The next thing that a node told; `None` when the time is up.
    async fn next(&mut self) -> Result<Option<Heard>, Failure> {
        loop {
            tokio::select! {
                heard = self.stage.hear() => return Ok(heard),
                () = sleep_until(self.deadline) => return Ok(None),
                _ = self.redraw.tick() => self.teller.draw(&self.stage).await?,
            }
        }
    }

    /// Looks every half round until `holds`.
    async fn until(&mut self, missing: &str, holds: impl AsyncFn(&Stage) -> bool) -> Result<(), Failure> {
        let mut look = interval(self.stage.interval() / 2);
        loop {
            tokio::select! {
                _ = look.tick() => {
                    if holds(&self.stage).await {
                        return Ok(());
                    }
                }
                () = sleep_until(self.deadline) => return Err(self.not_reached(missing)),
                _ = self.redraw.tick() => self.teller.draw(&self.stage).await?,
            }
        }
    }

    fn all_but(&self, name: &str) -> BTreeSet<String> {
        self.stage.names().iter().filter(|other| *other != name).cloned().collect()
    }

    fn not_reached(&self, what: &str) -> Failure {
        let fact = format!("{what}, within {} s", self.limit.as_secs());
        Failure::new(
            Exit::Refused,
            fact,
            "run it again with fewer --nodes or more --seconds, or on a less busy host",
        )
    }
}

/// Whether a node's `key` shows `value`.
fn shows(node: &NodeState, key: &str, value: &str) -> bool {
    node.entries.get(key).and_then(|shown| shown.value.as_str()) == Some(value)
}

/// "all 5", or "both".
fn all(number: usize) -> String {
    if number == 2 { "both".to_owned() } else { format!("all {number}") }
}

/// "all 4 others find", or "the other one finds".
fn all_others(number: usize, finds: &str, find: &str) -> String {
    if number == 1 { format!("the other one {finds}") } else { format!("all {number} others {find}") }
}

/// The longest that a stranger watches.
const LONGEST: Duration = Duration::from_secs(30);

/// For how long people see that a node is gone.
const SHOWN: Duration = Duration::from_secs(1);

/// How often the live table is drawn: smooth for the eye, cheap for the nodes.
const REDRAW: Duration = Duration::from_millis(100);

/// For how many rounds after a change exchanges still tell that it was, among a hundred nodes.
const SETTLING_ROUNDS: u32 = 20;

/// For how many rounds a cluster is then watched in which nothing happens.
const RESTING_ROUNDS: u32 = 10;

/// How long it takes from one write to the next after the story, and their key.
const PAUSE: Duration = Duration::from_secs(2);
const VISITS: &str = "visits";

/// What the page says after the story.
const YOURS: &str = "Now the cluster is yours: kill nodes, cut the network, lose datagrams.";

const GREETING: &str = "greeting";

const NOT_CONVERGED: &str = "the nodes did not converge";

#[cfg(test)]
mod tests {
    use tidings_cli::output::{Format, Print};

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
            print: Print { output: Format::Json },
        };
        let mut story = Story::new(&args, Duration::ZERO);
        let Err(Failure::Told { exit, fact, .. }) = story.tell().await else { panic!("it ended in no time") };
        assert_eq!(exit, Exit::Refused);
        assert!(fact.ends_with(", within 0 s"), "{fact}");
    }
}
