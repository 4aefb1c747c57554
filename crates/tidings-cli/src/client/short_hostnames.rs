//! Lets users refer to a node by its short host name.
//!
//! For example, `db` stands for `db.eu.example.org` if no other node's name starts with `db.`.

use tidings_api::bodies::MemberBody;
use tidings_api::text_format::is_short_hostname_of;

use crate::client::{AgentClient, RequestError};

impl AgentClient {
    /// Calls `send_request` with `node_name`. If the agent knows no such node, and `node_name` is the short
    /// host name of exactly one node, retries with that node's full name.
    ///
    /// Returns the name that was used, and the response. Use this only for reads: commands that change
    /// something require the full name.
    pub fn request_resolving_short_name<T>(
        &self,
        node_name: &str,
        send_request: impl Fn(&str) -> Result<T, RequestError>,
    ) -> Result<(String, T), RequestError> {
        let not_found = match send_request(node_name) {
            Err(RequestError::ErrorResponse(problem)) if problem.kind.ends_with(":no-such-node") => problem,
            result => return Ok((node_name.to_owned(), result?)),
        };
        let members: Vec<MemberBody> = serde_json::from_str(&self.get("/v1/members")?).unwrap_or_default();
        match expand_short_name(node_name, members.iter().map(|member| member.name.as_str())) {
            Some(name) => Ok((name.to_owned(), send_request(name)?)),
            None => Err(RequestError::ErrorResponse(not_found)),
        }
    }
}

/// Returns the name that starts with `short_name` and a dot, or `None` unless exactly one of `names` does.
pub(crate) fn expand_short_name<'a>(
    short_name: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let mut matches = names.into_iter().filter(|name| is_short_hostname_of(name, short_name));
    let first_match = matches.next()?;
    if matches.next().is_some() { None } else { Some(first_match) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_only_unambiguous_short_hostnames() {
        let names = ["api-1.eu.example.org", "api-1.us.example.org", "api-2.eu.example.org", "api-20"];
        assert_eq!(expand_short_name("api-2", names), Some("api-2.eu.example.org"));
        assert_eq!(expand_short_name("api-1.eu", names), Some("api-1.eu.example.org"));
        for short_name in ["api-1", "api", "", "api-2.eu.example.org"] {
            assert_eq!(expand_short_name(short_name, names), None, "{short_name}");
        }
    }
}
