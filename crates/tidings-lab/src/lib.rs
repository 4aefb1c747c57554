//! The theory lab: measured values beside those that the literature on epidemics expects.
//!
//! Each [`Experiment`] gives [`Findings`]: rows of measured and expected values, and pictures of them. Most experiments
//! run small models of one idea from one paper, with up to a million nodes. Some run the full protocol, and compare it
//! with the models. The same tools first reproduce published results. Only then do their results about Tidings mean
//! something.
//!
//! All chance comes from one seed. Each run has a stream of its own, so results depend neither on the number of threads
//! nor on the machine. Nothing that decides a course of events uses the mathematics library of a platform.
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

mod scale;
mod spread;
mod theory;

mod rumor_model;
mod rumor_strategies;

mod broadcast;
mod publish_workload;
mod topic_delivery;

mod flow_control;
mod overload;
mod scuttlebutt;
mod staleness;

mod digest;
mod sketch;

mod detector_models;
mod failure_detection;
mod faulty_links;
mod lifeguard;
mod membership_incidents;
mod phi_accrual;
mod swim_cluster;
mod swim_probe_model;

mod heal;
mod join;

mod balancing;

mod async_epidemic;
mod full_protocol;
mod sync_epidemic;

mod rng;
mod runner;
mod sample;

mod figure;
mod html_report;
mod markdown;
mod page_layout;

pub use experiment::{Experiment, ExperimentDescription, UnknownExperimentError};
pub use figure::{Axis, Figure, Series, SeriesStyle};
pub use findings::{Findings, Param, Row};
pub use html_report::render_html_report;
pub use markdown::{render_markdown_page, render_page_figures};
pub use runner::{Lab, Progress};
pub use spread::SpreadSettings;

// Earlier names, which programs may still use.
#[doc(hidden)]
pub use {
    ExperimentDescription as Text, SeriesStyle as Marks, SpreadSettings as Spread,
    UnknownExperimentError as Unknown, render_html_report as report, render_markdown_page as book,
    render_page_figures as pictures,
};
