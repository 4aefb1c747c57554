//! Renders the results of experiments as HTML and Markdown reports.

pub(crate) mod figure;
pub(crate) mod html;
pub(crate) mod markdown;
mod markdown_layout;
