//! Implements `tidings counter`, which increments, reads and clears the cluster's expiring counters.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use tidings_api::bodies::counters::{ClearedCounterBody, CounterBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::likely_mistakes::{parse_duration_arg, print_warning};
use tidings_api::text_format::{escape_for_terminal, format_duration};

use crate::client::{ClientArgs, RequestError, percent_encode};
use crate::commands::new_client;
use crate::output::{self, Column, OutputFormat};

/// The subcommands of `tidings counter`.
#[derive(Debug, Subcommand)]
pub enum CounterCommand {
    /// Add to a counter, and print its new value
    Increment {
        /// How long a new counter lasts, for example 60s. Further increments do not extend that time
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        ttl: Duration,
        /// The number to add. A negative number refunds, down to zero
        #[arg(long, value_name = "NUMBER", default_value = "1", allow_negative_numbers = true)]
        amount: i64,
        /// Exit with code 1 if the new value exceeds this number. The increment still counts
        #[arg(long, value_name = "NUMBER")]
        limit: Option<u64>,
        #[command(flatten)]
        args: CounterArgs,
    },
    /// Print the value of a counter. With -o wide or -o json, also show when it expires
    Get(CounterArgs),
    /// Set a counter to zero on all nodes, for example to unblock a client
    Clear(CounterArgs),
}

#[derive(Debug, Args)]
pub struct CounterArgs {
    /// The name of the counter
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    key: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// Runs `tidings counter`.
pub fn run(command: &CounterCommand) -> Result<(), CliError> {
    let (CounterCommand::Increment { args, .. } | CounterCommand::Get(args) | CounterCommand::Clear(args)) =
        command;
    let client = new_client(&args.client_args)?;
    let path = format!("/v1/counters/{}", percent_encode(&args.key));
    let format = args.client_args.output_args.output;
    match command {
        CounterCommand::Increment { ttl, amount, limit, .. } => {
            let limit = limit.map(|limit| format!("&limit={limit}")).unwrap_or_default();
            let path = format!("{path}?ttl={}ms&amount={amount}{limit}", ttl.as_millis());
            print_counter(format, &client.post(&path).map_err(explain_error)?)
        }
        CounterCommand::Get(_) => print_counter(format, &client.get(&path).map_err(explain_error)?),
        CounterCommand::Clear(_) => {
            let body = client.delete(&path, None).map_err(explain_error)?;
            output::print_object(format, &body, |ClearedCounterBody { key, previous_value, .. }| {
                let key = escape_for_terminal(&key);
                Ok(match previous_value {
                    0 => format!("{key} was already at 0"),
                    _ => format!("cleared {key}, which was at {previous_value}"),
                })
            })?;
            if !output::parse_response::<ClearedCounterBody>(&body)?.cut_off {
                return Ok(());
            }
            let error =
                "this node is cut off from its cluster, so it has cleared only the counts that it knows";
            Err(CliError::new(ExitKind::TimedOut, error, "repeat the command at another agent"))
        }
    }
}

fn print_counter(format: OutputFormat, body: &str) -> Result<(), CliError> {
    if output::parse_response::<CounterBody>(body)?.cut_off {
        print_warning("possibly stale: this node is cut off from its cluster");
    }
    output::print_object(format, body, |CounterBody { key, value, expires_in_ms, .. }| {
        if format != OutputFormat::Wide {
            return Ok(value.to_string());
        }
        let columns =
            [Column::LeftAligned("KEY"), Column::RightAligned("VALUE"), Column::RightAligned("EXPIRES IN")];
        let expires_in = format_duration(Duration::from_secs(expires_in_ms.div_ceil(1_000)));
        Ok(output::format_table(&columns, [vec![escape_for_terminal(&key), value.to_string(), expires_in]]))
    })
}

fn explain_error(error: RequestError) -> CliError {
    if matches!(&error, RequestError::ErrorResponse(problem) if problem.kind.ends_with(":no-such-route")) {
        let fix = "upgrade the agent, or use another";
        return CliError::new(ExitKind::Unavailable, "the agent's release has no counters", fix);
    }
    error.into()
}
