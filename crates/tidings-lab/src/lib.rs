//! Experiments that compare measured gossip behaviour with the values that the literature predicts.
//!
//! Each [`Experiment`] produces [`Findings`]: rows of measured and expected values, and charts. Most
//! experiments run a small model of one idea from one paper, with up to a million nodes. Some also run the
//! full protocol (the real Tidings core on a simulated network) and compare it with the model. The lab first
//! reproduces published results, because that validates the tools that it then applies to Tidings.
//!
//! All randomness derives from one seed. Each run has its own random stream, so results depend neither on the
//! number of threads nor on the machine. For the same reason, no decision in a simulation uses the platform's
//! maths library.
//!
//! ```
//! use tidings_lab::{Experiment, Lab};
//!
//! let findings = Lab { runs: Some(3), ..Lab::default() }.run(Experiment::Rumors);
//! assert!(findings.rows.iter().all(|row| row.measured.is_finite()));
//! ```

mod compat;
mod experiment;
mod findings;

mod epidemic_theory;
mod spread_at_scale;
mod write_spread;

mod rumor_model;
mod rumor_strategies;

mod broadcast_challenge;
mod publish_workload;
mod topic_delivery;

mod flow_control;
mod replica_staleness;
mod scuttlebutt;
mod write_overload;

mod digest_differences;
mod rateless_iblt;

mod failure_detection;
mod failure_detection_incidents;
mod failure_detector_models;
mod faulty_links;
mod phi_accrual;
mod swim_cluster;
mod swim_comparison;
mod swim_probe_model;

mod join_time;
mod partition_recovery;

mod load_balancing;

mod async_epidemic;
mod sim_cluster_setup;
mod sync_epidemic;

mod rng;
mod runner;
mod statistics;

mod figure;
mod html_report;
mod markdown_layout;
mod markdown_report;

pub use experiment::{Experiment, ExperimentDescription, UnknownExperimentError};
pub use figure::{Axis, Figure, Series, SeriesStyle};
pub use findings::{Findings, Param, Row};
pub use html_report::render_html_report;
pub use markdown_report::{render_markdown_page, render_page_figures};
pub use runner::{Lab, Progress};
pub use write_spread::SpreadSettings;

#[doc(hidden)]
pub use compat::*;
