//! The `rumors` experiment: a model of rumor mongering that reproduces tables 1 to 3 of Demers et al. 1987.
//!
//! A site (the paper's word for a node) spreads a rumor until it loses interest. The residue is the fraction
//! of sites that never receive the rumor, and the traffic is the number of copies sent per site.
//!
//! Reproducing table 1 takes two rules that the paper does not state. First, a contact is unnecessary if the
//! other site knew the rumor at the start of the cycle. Second, a useful contact resets the counter, which
//! therefore counts consecutive unnecessary contacts.

use crate::experiment::Experiment;
use crate::findings::{Findings, Row};
use crate::models::rng::LabRng;
use crate::report::figure::{Axis, Figure, Series, SeriesStyle};
use crate::runner::Lab;

/// The number of sites (nodes) in the simulations of Demers et al.
const SITE_COUNT: usize = 1_000;

/// The number of runs for each row of a table in Demers et al. 1987. This many are needed to measure a
/// residue (the fraction of sites that a rumor misses) of four in a million.
const RUN_COUNT: usize = 20_000;

/// A table of Demers et al. 1987. Each table covers one variant of rumor mongering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DemersTable {
    /// Table 1 of Demers et al.: push, where a site (node) stops spreading the rumor after k consecutive
    /// contacts with sites that already knew it.
    PushCounter,
    /// Table 2 of Demers et al.: push, where a site (node) stops spreading the rumor with probability 1/k
    /// after each contact.
    PushCoin,
    /// Table 3 of Demers et al.: pull. A site (node) stops spreading the rumor after k consecutive cycles in
    /// which all sites that pulled from it already knew the rumor.
    PullCounter,
}

/// The result of spreading one rumor, in the four metrics of Demers et al. 1987: residue (sites never
/// reached), traffic, mean delay (`t_ave`) and delay to the last site (`t_last`).
#[derive(Debug, Clone, Copy, Default)]
struct RumorOutcome {
    /// The fraction of sites that never received the rumor.
    residue: f64,
    /// The number of copies of the rumor sent, per site (node).
    traffic: f64,
    mean_delay_cycles: f64,
    last_delay_cycles: f64,
}

/// The expected values for one row of a table in Demers et al., each as `(value, tolerance)`.
///
/// The tolerances of `residue` and `traffic` are relative, and those of the delays are in cycles. A mean
/// delay without a tolerance is shown but not checked.
struct DemersTableRow {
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

    /// Returns the expected values for this table.
    ///
    /// All values are from Demers et al. 1987, except the residue and traffic of table 1. Those two were
    /// computed independently, to more digits than the paper prints, using two rules that the paper does not
    /// state: a contact is unnecessary if the other site knew the rumor at the start of the cycle, and a
    /// useful contact resets the count of unnecessary ones.
    fn published_rows(self) -> Vec<DemersTableRow> {
        let new_row = |k, residue, traffic, mean_delay, last_delay| DemersTableRow {
            loss_of_interest_k: k,
            residue,
            traffic,
            mean_delay,
            last_delay,
        };
        match self {
            Self::PushCounter => {
                let row = |k, residue, traffic, mean_delay, last_delay| {
                    new_row(k, (residue, 0.08), (traffic, 0.03), (mean_delay, None), (last_delay, 0.5))
                };
                vec![
                    row(1, 0.174, 1.745, 11.0, 16.8),
                    row(2, 0.0370, 3.30, 12.1, 16.9),
                    row(3, 0.0107, 4.53, 12.5, 17.4),
                    row(4, 0.003_54, 5.64, 12.7, 17.5),
                    row(5, 0.001_29, 6.68, 12.8, 17.7),
                ]
            }
            Self::PushCoin => {
                let row = |k, residue, traffic, mean_delay, last_delay| {
                    new_row(k, (residue, 0.15), (traffic, 0.05), (mean_delay, None), (last_delay, 2.0))
                };
                vec![
                    row(1, 0.96, 0.04, 19.0, 38.0),
                    row(2, 0.20, 1.6, 17.0, 33.0),
                    row(3, 0.060, 2.8, 15.0, 32.0),
                    row(4, 0.021, 3.9, 14.1, 32.0),
                    row(5, 0.008, 4.9, 13.8, 32.0),
                ]
            }
            Self::PullCounter => {
                let row = |k, residue, traffic, mean_delay, last_delay| {
                    new_row(k, (residue, 0.2), (traffic, 0.03), (mean_delay, Some(0.4)), (last_delay, 0.5))
                };
                vec![
                    row(1, 0.031, 2.7, 9.97, 17.6),
                    row(2, 5.8e-4, 4.5, 10.07, 15.4),
                    row(3, 4.0e-6, 6.1, 10.08, 14.0),
                ]
            }
        }
    }

    fn simulate_rumor(self, loss_of_interest_k: usize, rng: &mut LabRng) -> RumorOutcome {
        match self {
            Self::PushCounter | Self::PushCoin => simulate_push(self, loss_of_interest_k, rng),
            Self::PullCounter => simulate_pull(loss_of_interest_k, rng),
        }
    }
}

/// Runs the `rumors` experiment.
pub(crate) fn run(lab: &Lab<'_>) -> Findings {
    let mut rows = Vec::new();
    for table in DemersTable::ALL {
        for published in table.published_rows() {
            let label =
                format!("rumors, table {}, k = {}", table.table_number(), published.loss_of_interest_k);
            let outcomes = lab.collect_parallel_runs(&label, RUN_COUNT, |rng| {
                table.simulate_rumor(published.loss_of_interest_k, rng)
            });
            rows.extend(compare_with_paper(table, &published, &mean_outcome(&outcomes)));
        }
    }
    let figures = vec![build_figure(&rows)];
    Findings { experiment: Experiment::Rumors, rows, figures }
}

fn mean_outcome(outcomes: &[RumorOutcome]) -> RumorOutcome {
    let mean =
        |metric: fn(&RumorOutcome) -> f64| outcomes.iter().map(metric).sum::<f64>() / outcomes.len() as f64;
    RumorOutcome {
        residue: mean(|outcome| outcome.residue),
        traffic: mean(|outcome| outcome.traffic),
        mean_delay_cycles: mean(|outcome| outcome.mean_delay_cycles),
        last_delay_cycles: mean(|outcome| outcome.last_delay_cycles),
    }
}

fn compare_with_paper(table: DemersTable, published: &DemersTableRow, outcome: &RumorOutcome) -> Vec<Row> {
    let row = |metric: &str, measured| {
        let params = vec![
            ("table", table.table_number().into()),
            ("k", published.loss_of_interest_k.into()),
            ("metric", metric.into()),
        ];
        Row::new(Experiment::Rumors, params, measured)
    };
    // In table 3 with k = 3, the residue is too small to measure within 20 %, so it gets only an upper bound.
    let residue = row("residue", outcome.residue);
    let residue = if (table, published.loss_of_interest_k) == (DemersTable::PullCounter, 3) {
        residue.with_expected(published.residue.0).at_most(1e-5)
    } else {
        residue.with_relative_tolerance(published.residue.0, published.residue.1)
    };
    let mean_delay_row = row("t_ave", outcome.mean_delay_cycles);
    let mean_delay_row = match published.mean_delay {
        (expected, Some(margin)) => mean_delay_row.with_absolute_tolerance(expected, margin),
        (expected, None) => mean_delay_row.with_expected(expected),
    };
    let mut rows = vec![
        residue,
        row("traffic", outcome.traffic).with_relative_tolerance(published.traffic.0, published.traffic.1),
        mean_delay_row,
        row("t_last", outcome.last_delay_cycles)
            .with_absolute_tolerance(published.last_delay.0, published.last_delay.1),
    ];
    // With push, the residue is e^-traffic whatever the rule for losing interest (section 1.4 of the paper).
    if table != DemersTable::PullCounter && outcome.residue > 1e-3 {
        rows.push(
            row("ln_residue_plus_traffic", outcome.residue.ln() + outcome.traffic)
                .with_absolute_tolerance(0.0, 0.05),
        );
    }
    rows
}

/// The state of a site (node) in the epidemic terms of Demers et al. 1987: it does not know the rumor, it
/// spreads the rumor, or it has stopped spreading the rumor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SiteState {
    Susceptible,
    Infective,
    Removed,
}

fn simulate_push(table: DemersTable, loss_of_interest_k: usize, rng: &mut LabRng) -> RumorOutcome {
    let mut sites = [SiteState::Susceptible; SITE_COUNT];
    let mut unnecessary_contacts = [0; SITE_COUNT];
    let mut infective_sites = vec![0];
    let mut newly_infected = Vec::new();
    // A site that receives the rumor is marked here at once, but stays susceptible until the end of the
    // cycle.
    let mut has_received = [false; SITE_COUNT];
    sites[0] = SiteState::Infective;
    has_received[0] = true;
    let mut cycle = 0_u32;
    let mut copies_sent = 0_u32;
    let mut reached_count = 0_u32;
    let mut delay_sum = 0_u64;
    let mut last_delay = 0_u32;
    while !infective_sites.is_empty() {
        cycle += 1;
        for &site in &infective_sites {
            let peer = rng.gen_index_excluding(site, SITE_COUNT);
            copies_sent += 1;
            if !has_received[peer] {
                has_received[peer] = true;
                newly_infected.push(peer);
                reached_count += 1;
                delay_sum += u64::from(cycle);
                last_delay = cycle;
            }
            let was_needed = sites[peer] == SiteState::Susceptible;
            let loses_interest = match table {
                DemersTable::PushCoin => rng.gen_below(loss_of_interest_k) == 0,
                DemersTable::PushCounter | DemersTable::PullCounter => {
                    unnecessary_contacts[site] = if was_needed { 0 } else { unnecessary_contacts[site] + 1 };
                    unnecessary_contacts[site] >= loss_of_interest_k
                }
            };
            if loses_interest {
                sites[site] = SiteState::Removed;
            }
        }
        infective_sites.retain(|&site| sites[site] == SiteState::Infective);
        for site in newly_infected.drain(..) {
            sites[site] = SiteState::Infective;
            infective_sites.push(site);
        }
    }
    outcome_from_counts(reached_count, copies_sent, delay_sum, last_delay)
}

fn simulate_pull(loss_of_interest_k: usize, rng: &mut LabRng) -> RumorOutcome {
    let mut sites = [SiteState::Susceptible; SITE_COUNT];
    let mut unnecessary_contacts = [0; SITE_COUNT];
    sites[0] = SiteState::Infective;
    let mut infective_sites = vec![0];
    let mut newly_infected = Vec::new();
    // For each site, the last cycle in which any site pulled the rumor from it, and the last in which a
    // susceptible site did.
    let mut last_pulled_in = [0; SITE_COUNT];
    let mut last_needed_in = [0; SITE_COUNT];
    let mut cycle = 0_u32;
    let mut copies_sent = 0_u32;
    let mut reached_count = 0_u32;
    let mut delay_sum = 0_u64;
    let mut last_delay = 0_u32;
    while !infective_sites.is_empty() {
        cycle += 1;
        for (site, &state) in sites.iter().enumerate() {
            let peer = rng.gen_index_excluding(site, SITE_COUNT);
            if sites[peer] == SiteState::Infective {
                copies_sent += 1;
                last_pulled_in[peer] = cycle;
                if state == SiteState::Susceptible {
                    last_needed_in[peer] = cycle;
                    newly_infected.push(site);
                    reached_count += 1;
                    delay_sum += u64::from(cycle);
                    last_delay = cycle;
                }
            }
        }
        infective_sites.retain(|&site| {
            if last_pulled_in[site] == cycle {
                unnecessary_contacts[site] =
                    if last_needed_in[site] == cycle { 0 } else { unnecessary_contacts[site] + 1 };
            }
            if unnecessary_contacts[site] >= loss_of_interest_k {
                sites[site] = SiteState::Removed;
            }
            unnecessary_contacts[site] < loss_of_interest_k
        });
        for site in newly_infected.drain(..) {
            sites[site] = SiteState::Infective;
            infective_sites.push(site);
        }
    }
    outcome_from_counts(reached_count, copies_sent, delay_sum, last_delay)
}

fn outcome_from_counts(
    reached_count: u32,
    copies_sent: u32,
    delay_sum: u64,
    last_delay: u32,
) -> RumorOutcome {
    let site_count = SITE_COUNT as f64;
    RumorOutcome {
        residue: (site_count - 1.0 - f64::from(reached_count)) / site_count,
        traffic: f64::from(copies_sent) / site_count,
        mean_delay_cycles: delay_sum as f64 / f64::from(reached_count.max(1)),
        last_delay_cycles: last_delay.into(),
    }
}

fn build_figure(rows: &[Row]) -> Figure {
    let points_of_table = |table: usize| -> Vec<(f64, f64)> {
        let measured_values = |metric: &'static str| {
            let rows = rows.iter().filter(move |row| {
                row.numeric_param("table") == table as f64 && row.param_equals("metric", metric)
            });
            rows.map(|row| row.measured)
        };
        measured_values("traffic").zip(measured_values("residue")).filter(|point| point.1 > 0.0).collect()
    };
    let theory_curve =
        (0..=70).map(|tenth| (f64::from(tenth) / 10.0, (-f64::from(tenth) / 10.0).exp())).collect();
    Figure {
        title: "Sites missed against traffic, 1,000 sites".to_owned(),
        x: Axis::linear("traffic: copies sent per site"),
        y: Axis::log("residue: fraction of sites missed"),
        series: vec![
            Series::new("push, theory: exp(-traffic)", 0, SeriesStyle::Line, theory_curve),
            Series::new("table 1: push, counter", 1, SeriesStyle::Points, points_of_table(1)),
            Series::new("table 2: push, coin", 2, SeriesStyle::Points, points_of_table(2)),
            Series::new("table 3: pull, counter", 3, SeriesStyle::Points, points_of_table(3)),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reproduces_the_tables_of_demers_et_al() {
        let findings = run(&Lab { runs: Some(1_500), ..Lab::default() });
        // The smallest residues amount to a few sites, so checking them needs the default number of runs.
        let is_rare_residue = |row: &&Row| {
            row.param_equals("metric", "residue") && row.expected.is_some_and(|expected| expected < 0.005)
        };
        let rejected_rows: Vec<_> =
            findings.rows.iter().filter(|row| !row.is_accepted() && !is_rare_residue(row)).collect();
        assert!(rejected_rows.is_empty(), "{rejected_rows:#?}");
        assert_eq!(findings.rows.len(), 13 * 4 + 10);
    }

    /// A site's counter of unnecessary contacts is reset whenever it tells the rumor to a site that did not
    /// know it. Without that reset, the residue in table 1 of Demers et al. for k = 2 would be 0.059 instead
    /// of 0.037.
    #[test]
    fn push_with_counter_reset_matches_the_papers_residue() {
        let lab = Lab { runs: Some(1_500), ..Lab::default() };
        let outcomes =
            lab.collect_parallel_runs("reset", 1, |rng| simulate_push(DemersTable::PushCounter, 2, rng));
        let residue = mean_outcome(&outcomes).residue;
        assert!((residue - 0.037).abs() < 0.003, "{residue}, not the 0.059 of a counter that is never reset");
    }
}
