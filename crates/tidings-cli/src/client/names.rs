//! Nodes by their names without the domain, as one types them.

use tidings_api::body::MemberBody;
use tidings_api::text::begins;

use crate::client::{CallError, Client};

impl Client {
    /// Asks about the node `typed`. If no node has that name, and it is the beginning of only one, up to a dot, this asks
    /// about that one. Returns the name with the answer. Commands that change something take whole names alone.
    pub fn of_node<T>(
        &self,
        typed: &str,
        ask: impl Fn(&str) -> Result<T, CallError>,
    ) -> Result<(String, T), CallError> {
        let refused = match ask(typed) {
            Err(CallError::Refused(problem)) if problem.kind.ends_with(":no-such-node") => problem,
            answer => return Ok((typed.to_owned(), answer?)),
        };
        let members: Vec<MemberBody> = serde_json::from_str(&self.get("/v1/members")?).unwrap_or_default();
        match only(typed, members.iter().map(|member| member.name.as_str())) {
            Some(name) => Ok((name.to_owned(), ask(name)?)),
            None => Err(CallError::Refused(refused)),
        }
    }
}

/// The only one of `names` that is `typed` and more after a dot.
pub(crate) fn only<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let mut fitting = names.into_iter().filter(|name| begins(name, typed));
    fitting.next().filter(|_| fitting.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_name_stands_for_one_node() {
        let names = ["api-1.eu.example.org", "api-1.us.example.org", "api-2.eu.example.org", "api-20"];
        assert_eq!(only("api-2", names), Some("api-2.eu.example.org"));
        assert_eq!(only("api-1.eu", names), Some("api-1.eu.example.org"));
        for typed in ["api-1", "api", "", "api-2.eu.example.org"] {
            assert_eq!(only(typed, names), None, "{typed}");
        }
    }
}
