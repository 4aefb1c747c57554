//! Experiments that compare measured gossip behaviour with the values that the literature predicts. This crate is
//! internal and may change in any release, so use it as `tidings_sim::lab`.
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

mod experiment;
mod findings;
mod models;
mod report;
mod runner;
mod statistics;
mod workloads;

pub use experiment::spread::SpreadSettings;
pub use experiment::{Experiment, ExperimentDescription, UnknownExperimentError};
pub use findings::{Findings, Param, Row};
pub use report::figure::{Axis, Figure, Series, SeriesStyle};
pub use report::html::render_html_report;
pub use report::markdown::{render_markdown_page, render_page_figures};
pub use runner::{Lab, Progress};
