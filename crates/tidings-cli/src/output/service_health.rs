//! Describes the health of service instances for people: one label per instance, and the summary of the whole
//! cluster that `tidings status` prints.

use std::collections::BTreeMap;
use std::time::Duration;

use tidings_api::bodies::InstanceBody;
use tidings_api::bodies::health_check::reword_check_message;
use tidings_api::text_format::{escape_for_terminal, format_count, format_truncated_list};

use crate::client::{AgentClient, RequestError};

/// The text in the `reason` field of a drained service instance. Nodes gossip and compare this text, so it is
/// reworded only for display.
pub(crate) const DRAINED_REASON: &str = "it was drained";

/// The `reason` of every instance on a departed node.
const DEPARTED_REASON: &str = "its node has departed";

/// How long `tidings status` waits for the list of instances. The timeout is short, so that a slow service
/// lookup does not hold up the rest of the status.
const INSTANCE_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of services that the health summary of `tidings status` lists by name before it truncates the
/// list.
const MAX_LISTED_SERVICES: usize = 3;

/// Returns the label that the CLI shows for an instance's `health`. Two labels are more specific than the
/// API's value: "no check" for a `passing` instance without a health check, and "draining" for an instance
/// that is in `maintenance` because it was drained.
pub(crate) fn health_label(health: &str, checked: Option<bool>, reason: Option<&str>) -> String {
    escape_for_terminal(match health {
        "passing" if checked == Some(false) => "no check",
        "maintenance" if reason == Some(DRAINED_REASON) => "draining",
        "maintenance" => "in maintenance",
        other => other,
    })
}

/// Formats `reason` with a leading colon, or returns an empty string if it adds nothing to the
/// [`health_label`].
pub(crate) fn reason_suffix(reason: Option<&str>) -> String {
    let Some(reason) = reason.filter(|reason| *reason != DRAINED_REASON) else { return String::new() };
    format!(": {}", escape_for_terminal(&reword_check_message(reason)))
}

/// Returns whether the node of `instance` has departed. Such an instance is listed until its node is forgotten,
/// but no longer counts as one of its service's instances, because it was retired on purpose.
pub(crate) fn has_departed(instance: &InstanceBody) -> bool {
    instance.reason.as_deref() == Some(DEPARTED_REASON)
}

/// Summarises the health of all services in the cluster. If the agent cannot list the instances, for example
/// because it has not joined its cluster yet, the summary says that the health is unknown.
pub(crate) fn fetch_service_health_summary(client: &AgentClient) -> String {
    let cause = match client.with_timeout(INSTANCE_LIST_TIMEOUT).get("/v1/services") {
        Ok(body) => match serde_json::from_str::<Vec<InstanceBody>>(&body) {
            Ok(instances) => return summarise(&instances),
            Err(error) => format!("cannot parse the agent's response: {error}"),
        },
        Err(RequestError::ErrorResponse(problem)) => problem.detail,
        Err(_) => "the agent did not return the list of services".to_owned(),
    };
    format!("health unknown: {}", escape_for_terminal(&cause))
}

#[derive(Default)]
struct InstanceCounts {
    live: usize,
    total: usize,
}

fn summarise(instances: &[InstanceBody]) -> String {
    if instances.is_empty() {
        return "none registered in the cluster".to_owned();
    }
    let mut counts_by_service = BTreeMap::<&str, InstanceCounts>::new();
    for instance in instances {
        let counts = counts_by_service.entry(instance.service_name()).or_default();
        counts.live += usize::from(instance.live);
        counts.total += usize::from(!has_departed(instance));
    }
    let service_count = format_count(counts_by_service.len(), "service");
    let vacated: Vec<_> =
        counts_by_service.iter().filter(|(_, counts)| counts.total == 0).map(|(name, _)| *name).collect();
    let mut degraded: Vec<_> =
        counts_by_service.iter().filter(|(_, counts)| counts.live < counts.total).collect();
    // Services without any live instance come first, so that truncation hides the less urgent ones.
    degraded.sort_by_key(|(_, counts)| counts.live > 0);
    let degraded: Vec<_> = degraded
        .iter()
        .map(|(name, InstanceCounts { live, total })| {
            format!("{name} ({live} of {} live)", format_count(*total, "instance"))
        })
        .collect();
    let mut findings = Vec::new();
    if !vacated.is_empty() {
        let names = format_truncated_list(&vacated, MAX_LISTED_SERVICES);
        findings.push(format!("{} with no instance left: {names}", vacated.len()));
    }
    if !degraded.is_empty() {
        let names = format_truncated_list(&degraded, MAX_LISTED_SERVICES);
        findings.push(format!("{} degraded: {names}", degraded.len()));
    }
    if findings.is_empty() {
        return format!("{service_count} in the cluster, all instances live");
    }
    format!("{service_count} in the cluster, {}; see `tidings services`", findings.join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn instance(service: &str, live: bool) -> InstanceBody {
        let instance = json!({
            "service": service, "id": "80", "node": "api-1", "address": "10.0.0.7", "port": 80, "tags": {},
            "weight": 1, "zone": null, "health": if live { "passing" } else { "failing" }, "live": live,
        });
        serde_json::from_value(instance).expect("an instance")
    }

    #[test]
    fn summary_lists_services_without_a_live_instance_first() {
        let instances =
            [instance("pay", true), instance("pay", false), instance("search", false), instance("web", true)];
        assert_eq!(
            summarise(&instances),
            "3 services in the cluster, 2 degraded: search (0 of 1 instance live), pay (1 of 2 instances live); \
             see `tidings services`"
        );
        assert_eq!(summarise(&instances[3..]), "1 service in the cluster, all instances live");
    }

    #[test]
    fn summary_does_not_count_instances_of_departed_nodes() {
        let departed =
            |service| InstanceBody { reason: Some(DEPARTED_REASON.to_owned()), ..instance(service, false) };
        let instances = [instance("web", true), departed("web"), instance("web", false), departed("pay")];
        assert_eq!(summarise(&instances[..2]), "1 service in the cluster, all instances live");
        assert_eq!(
            summarise(&instances),
            "2 services in the cluster, 1 with no instance left: pay; 1 degraded: web (1 of 2 instances \
                 live); see `tidings services`"
        );
    }

    #[test]
    fn rewording_a_reason_keeps_its_details() {
        assert_eq!(
            reason_suffix(Some("it answers with status 503")),
            ": the health check returned status 503"
        );
        assert_eq!(reason_suffix(Some("disk full")), ": disk full");
        assert_eq!(reason_suffix(Some(DRAINED_REASON)), "");
    }

    #[test]
    fn labels_distinguish_states_that_the_api_merges() {
        assert_eq!(health_label("passing", Some(false), None), "no check");
        assert_eq!(health_label("passing", None, None), "passing");
        assert_eq!(health_label("failing", Some(false), None), "failing");
        assert_eq!(health_label("maintenance", Some(true), None), "in maintenance");
        assert_eq!(health_label("maintenance", Some(true), Some(DRAINED_REASON)), "draining");
    }
}
