//! Tells the user of a failed wait how to end a drain that no restart has ended.

use tidings_api::bodies::InstanceBody;
use tidings_api::text_format::{escape_for_terminal, shell_quote};

use super::{ConditionResult, WaitArgs};
use crate::client::{AgentClient, percent_encode};
use crate::output::service_health::DRAINED_REASON;

/// Returns the start of the suggested fix, if an unmet condition concerns a drained instance. Errors are ignored,
/// because this is only for a hint.
pub(super) fn find(args: &WaitArgs, conditions: &[ConditionResult], client: &AgentClient) -> Option<String> {
    let is_unmet =
        |end: &str| conditions.iter().any(|condition| !condition.holds && condition.asked.ends_with(end));
    let own = is_unmet(super::own_instances::EXPECTED_STATE).then(|| "/v1/services?node=@self".to_owned());
    let services = args
        .services
        .iter()
        .filter(|service| is_unmet(&format!(" of {}", escape_for_terminal(&service.name))));
    let paths = own
        .into_iter()
        .chain(services.map(|service| format!("/v1/services/{}", percent_encode(&service.name))));
    let mut instances = paths
        .filter_map(|path| serde_json::from_str::<Vec<InstanceBody>>(&client.get(&path).ok()?).ok())
        .flatten();
    let drained = instances.find(|instance| instance.reason.as_deref() == Some(DRAINED_REASON))?;
    Some(format!(
        "a drain ends when its instance restarts, so if it has only reloaded, run `tidings service maintenance {} --id {} \
         off` on {}; otherwise ",
        escape_for_terminal(&shell_quote(drained.service_name())),
        drained.id,
        drained.node
    ))
}
