//! Tests that keep the manual true, by running its examples and generating its reference pages.

pub(crate) mod doc_example_parser;
mod docs_examples;
pub(crate) mod recipes;
mod reference_pages;
pub(crate) mod simulated_machines;
