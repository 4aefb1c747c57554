//! Tests of the command line: its output, its errors and its advice.

mod advice;
mod client_commands;
mod cluster_wide_reads;
mod demo;
mod diagnostics;
mod doctor;
mod errors;
mod exec_handlers;
mod exit_codes;
mod habits;
mod hints;
mod ignored_input;
mod input_limits;
mod ordinary_input;
mod script_compatibility;
mod shell_help;
#[cfg(feature = "sim")]
mod sim_lab_command;
#[cfg(feature = "sim")]
mod sim_scenarios;
mod write_tracing;
