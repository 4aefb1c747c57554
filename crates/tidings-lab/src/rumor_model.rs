//! Rumours that stop by themselves: tables 1 to 3 of Demers et al. 1987.
//!
//! A site that has heard the rumour spreads it until it loses interest. The share of sites that never hear it is the
//! residue. The paper's table 1 needs two rules that the paper does not state. First, a contact was unnecessary if the
//! other site knew the rumour when the cycle began. Second, a useful contact resets the counter, which therefore counts
//! unnecessary contacts in a row.

use crate::experiment::Experiment;
use crate::figure::{Axis, Figure, Series, SeriesStyle};
use crate::findings::{Findings, Row};
use crate::rng::LabRng;
use crate::runner::Lab;

/// How many sites there are in the paper.
const SITE_COUNT: usize = 1_000;

/// How often each line of a table is measured. A residue of four in a million needs that many runs.
const RUN_COUNT: usize = 20_000;

/// One of the paper's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DemersTable {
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
struct RumorOutcome {
    residue: f64,
    traffic: f64,
    mean_delay_cycles: f64,
    last_delay_cycles: f64,
}

/// The expected values for a line of a table. Residue and traffic each have an accepted error, as a share. The mean
/// time and the last time each have one in cycles. The mean time is not judged if it has none.
struct PublishedRow {
    loss_of_interest_k: usize,
    residue: (f64, f64),
    traffic: (f64, f64),
    mean_delay: (f64, Option<f64>),
    last_delay: (f64, f64),
}

impl DemersTable {
    const ALL: [Self; 3] = [Self::PushCounter, Self::PushCoin, Self::PullCounter];

    fn table_number(self) -> usize {
        match self {
            Self::PushCounter => 1,
            Self::PushCoin => 2,
            Self::PullCounter => 3,
        }
    }

    /// Residue and traffic of table 1 were computed with the two rules, to more figures than the paper prints. All
    /// other values are the paper's.
    fn published_rows(self) -> Vec<PublishedRow> {
        let line = |k, residue, traffic, mean, last| PublishedRow {
            loss_of_interest_k: k,
            residue,
            traffic,
            mean_delay: mean,
            last_delay: last,
        };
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

    fn simulate_rumor(self, k: usize, chance: &mut LabRng) -> RumorOutcome {
        match self {
            Self::PushCounter | Self::PushCoin => simulate_push(self, k, chance),
            Self::PullCounter => simulate_pull(k, chance),
        }
    }
}

pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for table in DemersTable::ALL {
        for line in table.published_rows() {
            let what = format!("rumors, table {}, k = {}", table.table_number(), line.loss_of_interest_k);
            let rumors = lab.measure_runs(&what, RUN_COUNT, |chance| {
                table.simulate_rumor(line.loss_of_interest_k, chance)
            });
            rows.extend(compare_with_paper(table, &line, &mean_outcome(&rumors)));
        }
    }
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Rumors, rows, figures }
}

fn mean_outcome(rumors: &[RumorOutcome]) -> RumorOutcome {
    let mean = |of: fn(&RumorOutcome) -> f64| rumors.iter().map(of).sum::<f64>() / rumors.len() as f64;
    RumorOutcome {
        residue: mean(|rumor| rumor.residue),
        traffic: mean(|rumor| rumor.traffic),
        mean_delay_cycles: mean(|rumor| rumor.mean_delay_cycles),
        last_delay_cycles: mean(|rumor| rumor.last_delay_cycles),
    }
}

fn compare_with_paper(table: DemersTable, line: &PublishedRow, rumor: &RumorOutcome) -> Vec<Row> {
    let row = |metric: &str, measured| {
        let params = vec![
            ("table", table.table_number().into()),
            ("k", line.loss_of_interest_k.into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Rumors, params, measured)
    };
    // In table 3 with k = 3, too few sites never hear the rumour to judge their share by a fifth.
    let residue = row("residue", rumor.residue);
    let residue = if (table, line.loss_of_interest_k) == (DemersTable::PullCounter, 3) {
        residue.with_expected(line.residue.0).at_most(1e-5)
    } else {
        residue.with_relative_tolerance(line.residue.0, line.residue.1)
    };
    let t_ave = row("t_ave", rumor.mean_delay_cycles);
    let t_ave = match line.mean_delay {
        (expected, Some(margin)) => t_ave.with_absolute_tolerance(expected, margin),
        (expected, None) => t_ave.with_expected(expected),
    };
    let mut rows = vec![
        residue,
        row("traffic", rumor.traffic).with_relative_tolerance(line.traffic.0, line.traffic.1),
        t_ave,
        row("t_last", rumor.last_delay_cycles).with_absolute_tolerance(line.last_delay.0, line.last_delay.1),
    ];
    // By push, the residue is e to the minus traffic, whatever the rule (section 1.4).
    if table != DemersTable::PullCounter && rumor.residue > 1e-3 {
        rows.push(
            row("ln_residue_plus_traffic", rumor.residue.ln() + rumor.traffic)
                .with_absolute_tolerance(0.0, 0.05),
        );
    }
    rows
}

/// Whether a site knows the rumour, and spreads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SiteState {
    Susceptible,
    Infective,
    Removed,
}

fn simulate_push(table: DemersTable, k: usize, chance: &mut LabRng) -> RumorOutcome {
    let mut sites = [SiteState::Susceptible; SITE_COUNT];
    let mut useless = [0; SITE_COUNT];
    // A site that has learned the rumour in this cycle counts as unaware until the cycle ends.
    let mut interested = vec![0];
    let mut learnt = Vec::new();
    let mut aware = [false; SITE_COUNT];
    sites[0] = SiteState::Infective;
    aware[0] = true;
    let mut cycle = 0_u32;
    let mut sent = 0_u32;
    let mut reached = 0_u32;
    let mut sum = 0_u64;
    let mut last = 0_u32;
    while !interested.is_empty() {
        cycle += 1;
        for &site in &interested {
            let other = chance.gen_index_excluding(site, SITE_COUNT);
            sent += 1;
            if !aware[other] {
                aware[other] = true;
                learnt.push(other);
                reached += 1;
                sum += u64::from(cycle);
                last = cycle;
            }
            let needed = sites[other] == SiteState::Susceptible;
            let loses = match table {
                DemersTable::PushCoin => chance.gen_below(k) == 0,
                DemersTable::PushCounter | DemersTable::PullCounter => {
                    useless[site] = if needed { 0 } else { useless[site] + 1 };
                    useless[site] >= k
                }
            };
            if loses {
                sites[site] = SiteState::Removed;
            }
        }
        interested.retain(|&site| sites[site] == SiteState::Infective);
        for site in learnt.drain(..) {
            sites[site] = SiteState::Infective;
            interested.push(site);
        }
    }
    outcome_from_counts(reached, sent, sum, last)
}

fn simulate_pull(k: usize, chance: &mut LabRng) -> RumorOutcome {
    let mut sites = [SiteState::Susceptible; SITE_COUNT];
    let mut useless = [0; SITE_COUNT];
    sites[0] = SiteState::Infective;
    let mut interested = vec![0];
    let mut learnt = Vec::new();
    // The last cycle in which a site was asked, and the last one in which a site asked it that needed the rumour.
    let mut asked = [0; SITE_COUNT];
    let mut needed = [0; SITE_COUNT];
    let mut cycle = 0_u32;
    let mut sent = 0_u32;
    let mut reached = 0_u32;
    let mut sum = 0_u64;
    let mut last = 0_u32;
    while !interested.is_empty() {
        cycle += 1;
        for (site, &state) in sites.iter().enumerate() {
            let other = chance.gen_index_excluding(site, SITE_COUNT);
            if sites[other] == SiteState::Infective {
                sent += 1;
                asked[other] = cycle;
                if state == SiteState::Susceptible {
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
                sites[site] = SiteState::Removed;
            }
            useless[site] < k
        });
        for site in learnt.drain(..) {
            sites[site] = SiteState::Infective;
            interested.push(site);
        }
    }
    outcome_from_counts(reached, sent, sum, last)
}

fn outcome_from_counts(reached: u32, sent: u32, sum: u64, last: u32) -> RumorOutcome {
    let sites = SITE_COUNT as f64;
    RumorOutcome {
        residue: (sites - 1.0 - f64::from(reached)) / sites,
        traffic: f64::from(sent) / sites,
        mean_delay_cycles: sum as f64 / f64::from(reached.max(1)),
        last_delay_cycles: last.into(),
    }
}

fn build_figure(rows: &[Row]) -> Figure {
    let of = |table: usize| -> Vec<(f64, f64)> {
        let of = |metric: &'static str| {
            let rows = rows.iter().filter(move |row| {
                row.numeric_param("table") == table as f64 && row.param_equals("metric", metric)
            });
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
            Series::new("push: e to the minus traffic", 0, SeriesStyle::Line, law),
            Series::new("table 1: push, counter", 1, SeriesStyle::Points, of(1)),
            Series::new("table 2: push, coin", 2, SeriesStyle::Points, of(2)),
            Series::new("table 3: pull, counter", 3, SeriesStyle::Points, of(3)),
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
        let rare = |row: &&Row| {
            row.param_equals("metric", "residue") && row.expected.is_some_and(|expected| expected < 0.005)
        };
        let wrong: Vec<_> = findings.rows.iter().filter(|row| !row.is_accepted() && !rare(row)).collect();
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(findings.rows.len(), 13 * 4 + 10);
    }

    /// If useful contacts did not reset the counter, the residue of table 1 for k = 2 would be 0.059 instead of 0.037.
    #[test]
    fn a_reset_makes_the_difference() {
        let lab = Lab { runs: Some(1_500), ..Lab::default() };
        let rumors =
            lab.measure_runs("reset", 1, |chance| simulate_push(DemersTable::PushCounter, 2, chance));
        let residue = mean_outcome(&rumors).residue;
        assert!((residue - 0.037).abs() < 0.003, "{residue}, not the 0.059 of a counter that is never reset");
    }
}
