//! Evaluates `tidings wait --spread`, which waits until every live node has a push.

use tidings_api::bodies::shared_keys::SharedSpreadBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{escape_for_terminal, format_count, format_truncated_list};

use super::{ConditionResult, PollError};
use crate::client::{AgentClient, percent_encode};
use crate::commands::REQUEST_TIMEOUT;
use crate::output;

const MAX_NAMED_NODES: usize = 100;

pub(super) fn evaluate(prefix: &str, client: &AgentClient) -> Result<ConditionResult, PollError> {
    // The agent waits for silent nodes, and has to name them even in the last poll.
    let body =
        client.with_timeout(REQUEST_TIMEOUT).get(&format!("/v1/spread?prefix={}", percent_encode(prefix)))?;
    let SharedSpreadBody { keys, same, different, silent, unknown } = output::parse_response(&body)?;
    let prefix = escape_for_terminal(prefix);
    let asked = format!("the same keys under {prefix} on all live nodes");
    let Some(keys) = keys else {
        return Ok(ConditionResult {
            asked,
            holds: false,
            found: format!("no key was ever written under {prefix}"),
        });
    };
    let mut parts =
        vec![format!("{} under {prefix} on {}", format_count(keys, "key"), format_count(same.len(), "node"))];
    for (label, nodes) in
        [("different on", &different), ("no answer from", &silent), ("unknown on", &unknown)]
    {
        parts.extend(
            (!nodes.is_empty()).then(|| format!("{label} {}", format_truncated_list(nodes, MAX_NAMED_NODES))),
        );
    }
    let found = parts.join("; ");
    let holds = different.is_empty() && silent.is_empty();
    if holds && !unknown.is_empty() {
        let fix = "upgrade those nodes, because release 0.2.0 cannot tell which keys it has";
        return Err(CliError::new(ExitKind::Unavailable, found, fix).into());
    }
    Ok(ConditionResult { asked, holds, found })
}
