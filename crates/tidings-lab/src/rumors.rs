//! Rumours that stop by themselves: tables 1 to 3 of Demers et al. 1987.
//!
//! A site that has heard the rumour spreads it until it loses interest. The share of sites that never hear it is the
//! residue. The paper's table 1 needs two rules that the paper does not state. First, a contact was unnecessary if the
//! other site knew the rumour when the cycle began. Second, a useful contact resets the counter, which therefore counts
//! unnecessary contacts in a row.

use crate::chance::Chance;
use crate::crew::Lab;
use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Marks, Series};
use crate::row::{Findings, Row};

/// How many sites there are in the paper.
const SITES: usize = 1_000;

/// How often each line of a table is measured. A residue of four in a million needs that many runs.
const RUNS: usize = 20_000;

/// One of the paper's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Table {
    /// Table 1: push. A site loses interest after k unnecessary contacts in a row.
    PushCounter,
    /// Table 2: push. After each contact, a site loses interest with a chance of 1 in k.
    PushCoin,
    /// Table 3: pull. A site loses interest after k cycles in a row in which it was asked only by sites that knew the
    /// rumour.
    PullCounter,
}

/// How a rumour went.
#[derive(Debug, Clone, Copy, Default)]
struct Rumor {
    residue: f64,
    traffic: f64,
    mean: f64,
    last: f64,
}

/// The expected values for a line of a table. Residue and traffic each have an accepted error, as a share. The mean
/// time and the last time each have one in cycles. The mean time is not judged if it has none.
struct Line {
    k: usize,
    residue: (f64, f64),
    traffic: (f64, f64),
    mean: (f64, Option<f64>),
    last: (f64, f64),
}

impl Table {
    const ALL: [Self; 3] = [Self::PushCounter, Self::PushCoin, Self::PullCounter];

    fn number(self) -> usize {
        match self {
            Self::PushCounter => 1,
            Self::PushCoin => 2,
            Self::PullCounter => 3,
        }
    }

    /// Residue and traffic of table 1 were computed with the two rules, to more figures than the paper prints. All
    /// other values are the paper's.
    fn lines(self) -> Vec<Line> {
        let line = |k, residue, traffic, mean, last| Line { k, residue, traffic, mean, last };
        match self {
            Self::PushCounter => {
                let line = |k, residue, traffic, mean, last| {
                    line(k, (residue, 0.08), (traffic, 0.03), (mean, None), (last, 0.5))
                };
                vec![
                    line(1, 0.174, 1.745, 11.0, 16.8),
                    line(2, 0.0370, 3.30, 12.1, 16.9),
                    line(3, 0.0107, 4.53, 12.5, 17.4),
                    line(4, 0.003_54, 5.64, 12.7, 17.5),
                    line(5, 0.001_29, 6.68, 12.8, 17.7),
                ]
            }
            Self::PushCoin => {
                let line = |k, residue, traffic, mean, last| {
                    line(k, (residue, 0.15), (traffic, 0.05), (mean, None), (last, 2.0))
                };
                vec![
                    line(1, 0.96, 0.04, 19.0, 38.0),
                    line(2, 0.20, 1.6, 17.0, 33.0),
                    line(3, 0.060, 2.8, 15.0, 32.0),
                    line(4, 0.021, 3.9, 14.1, 32.0),
                    line(5, 0.008, 4.9, 13.8, 32.0),
                ]
            }
            Self::PullCounter => {
                let line = |k, residue, traffic, mean, last| {
                    line(k, (residue, 0.2), (traffic, 0.03), (mean, Some(0.4)), (last, 0.5))
                };
                vec![
                    line(1, 0.031, 2.7, 9.97, 17.6),
                    line(2, 5.8e-4, 4.5, 10.07, 15.4),
                    line(3, 4.0e-6, 6.1, 10.08, 14.0),
                ]
            }
        }
    }

    fn spread(self, k: usize, chance: &mut Chance) -> Rumor {
        match self {
            Self::PushCounter | Self::PushCoin => push(self, k, chance),
            Self::PullCounter => pull(k, chance),
        }
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for table in Table::ALL {
        for line in table.lines() {
            let what = format!("rumors, table {}, k = {}", table.number(), line.k);
            let rumors = lab.measure(&what, RUNS, |chance| table.spread(line.k, chance));
            rows.extend(judge(table, &line, &mean(&rumors)));
        }
    }
    let figures = vec![figure(&rows)];
    Findings { experiment: Experiment::Rumors, rows, figures }
}

fn mean(rumors: &[Rumor]) -> Rumor {
    let mean = |of: fn(&Rumor) -> f64| rumors.iter().map(of).sum::<f64>() / rumors.len() as f64;
    Rumor {
        residue: mean(|rumor| rumor.residue),
        traffic: mean(|rumor| rumor.traffic),
        mean: mean(|rumor| rumor.mean),
        last: mean(|rumor| rumor.last),
    }
}

fn judge(table: Table, line: &Line, rumor: &Rumor) -> Vec<Row> {
    let row = |metric: &str, measured| {
        let params = vec![("table", table.number().into()), ("k", line.k.into()), ("metric", metric.into())];
        Row::new(Experiment::Rumors, params, measured)
    };
    // In table 3 with k = 3, too few sites never hear the rumour to judge their share by a fifth.
    let residue = row("residue", rumor.residue);
    let residue = if (table, line.k) == (Table::PullCounter, 3) {
        residue.expect(line.residue.0).at_most(1e-5)
    } else {
        residue.near(line.residue.0, line.residue.1)
    };
    let t_ave = row("t_ave", rumor.mean);
    let t_ave = match line.mean {
        (expected, Some(margin)) => t_ave.give_or_take(expected, margin),
        (expected, None) => t_ave.expect(expected),
    };
    let mut rows = vec![
        residue,
        row("traffic", rumor.traffic).near(line.traffic.0, line.traffic.1),
        t_ave,
        row("t_last", rumor.last).give_or_take(line.last.0, line.last.1),
    ];
    // By push, the residue is e to the minus traffic, whatever the rule (section 1.4).
    if table != Table::PullCounter && rumor.residue > 1e-3 {
        rows.push(row("ln_residue_plus_traffic", rumor.residue.ln() + rumor.traffic).give_or_take(0.0, 0.05));
    }
    rows
}

/// Whether a site knows the rumour, and spreads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Site {
    Unaware,
    Interested,
    Bored,
}

fn push(table: Table, k: usize, chance: &mut Chance) -> Rumor {
    let mut sites = [Site::Unaware; SITES];
    let mut useless = [0; SITES];
    // A site that has learned the rumour in this cycle counts as unaware until the cycle ends.
    let mut interested = vec![0];
    let mut learnt = Vec::new();
    let mut aware = [false; SITES];
    sites[0] = Site::Interested;
    aware[0] = true;
    let mut cycle = 0_u32;
    let mut sent = 0_u32;
    let mut reached = 0_u32;
    let mut sum = 0_u64;
    let mut last = 0_u32;
    while !interested.is_empty() {
        cycle += 1;
        for &site in &interested {
            let other = chance.other(site, SITES);
            sent += 1;
            if !aware[other] {
                aware[other] = true;
                learnt.push(other);
                reached += 1;
                sum += u64::from(cycle);
                last = cycle;
            }
            let needed = sites[other] == Site::Unaware;
            let loses = match table {
                Table::PushCoin => chance.below(k) == 0,
                Table::PushCounter | Table::PullCounter => {
                    useless[site] = if needed { 0 } else { useless[site] + 1 };
                    useless[site] >= k
                }
            };
            if loses {
                sites[site] = Site::Bored;
            }
        }
        interested.retain(|&site| sites[site] == Site::Interested);
        for site in learnt.drain(..) {
            sites[site] = Site::Interested;
            interested.push(site);
        }
    }
    rumor(reached, sent, sum, last)
}

fn pull(k: usize, chance: &mut Chance) -> Rumor {
    let mut sites = [Site::Unaware; SITES];
    let mut useless = [0; SITES];
    sites[0] = Site::Interested;
    let mut interested = vec![0];
    let mut learnt = Vec::new();
    // The last cycle in which a site was asked, and the last one in which a site asked it that needed the rumour.
    let mut asked = [0; SITES];
    let mut needed = [0; SITES];
    let mut cycle = 0_u32;
    let mut sent = 0_u32;
    let mut reached = 0_u32;
    let mut sum = 0_u64;
    let mut last = 0_u32;
    while !interested.is_empty() {
        cycle += 1;
        for (site, &state) in sites.iter().enumerate() {
            let other = chance.other(site, SITES);
            if sites[other] == Site::Interested {
                sent += 1;
                asked[other] = cycle;
                if state == Site::Unaware {
                    needed[other] = cycle;
                    learnt.push(site);
                    reached += 1;
                    sum += u64::from(cycle);
                    last = cycle;
                }
            }
        }
        interested.retain(|&site| {
            if asked[site] == cycle {
                useless[site] = if needed[site] == cycle { 0 } else { useless[site] + 1 };
            }
            if useless[site] >= k {
                sites[site] = Site::Bored;
            }
            useless[site] < k
        });
        for site in learnt.drain(..) {
            sites[site] = Site::Interested;
            interested.push(site);
        }
    }
    rumor(reached, sent, sum, last)
}

fn rumor(reached: u32, sent: u32, sum: u64, last: u32) -> Rumor {
    let sites = SITES as f64;
    Rumor {
        residue: (sites - 1.0 - f64::from(reached)) / sites,
        traffic: f64::from(sent) / sites,
        mean: sum as f64 / f64::from(reached.max(1)),
        last: last.into(),
    }
}

fn figure(rows: &[Row]) -> Figure {
    let of = |table: usize| -> Vec<(f64, f64)> {
        let of = |metric: &'static str| {
            let rows = rows
                .iter()
                .filter(move |row| row.number("table") == table as f64 && row.is("metric", metric));
            rows.map(|row| row.measured)
        };
        of("traffic").zip(of("residue")).filter(|point| point.1 > 0.0).collect()
    };
    let law = (0..=70).map(|tenth| (f64::from(tenth) / 10.0, (-f64::from(tenth) / 10.0).exp())).collect();
    Figure {
        title: "Residue for its price, 1000 sites".to_owned(),
        x: Axis::linear("traffic: copies sent for each site"),
        y: Axis::log("residue"),
        series: vec![
            Series::new("push: e to the minus traffic", 0, Marks::Line, law),
            Series::new("table 1: push, counter", 1, Marks::Points, of(1)),
            Series::new("table 2: push, coin", 2, Marks::Points, of(2)),
            Series::new("table 3: pull, counter", 3, Marks::Points, of(3)),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_are_those_of_the_paper() {
        let findings = run(&Lab { runs: Some(1_500), ..Lab::default() });
        // The residues of the last lines are a few sites. It takes the default run to judge them.
        let rare =
            |row: &&Row| row.is("metric", "residue") && row.expected.is_some_and(|expected| expected < 0.005);
        let wrong: Vec<_> = findings.rows.iter().filter(|row| !row.ok() && !rare(row)).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(findings.rows.len(), 13 * 4 + 10);
    }

    /// If useful contacts did not reset the counter, the residue of table 1 for k = 2 would be 0.059 instead of 0.037.
    #[test]
    fn a_reset_makes_the_difference() {
        let lab = Lab { runs: Some(1_500), ..Lab::default() };
        let rumors = lab.measure("reset", 1, |chance| push(Table::PushCounter, 2, chance));
        let residue = mean(&rumors).residue;
        assert!((residue - 0.037).abs() < 0.003, "{residue}, not the 0.059 of a counter that is never reset");
    }
}
