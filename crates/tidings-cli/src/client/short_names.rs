//! Nodes by their names without the domain, as one types them.

use tidings_api::body::MemberBody;
use tidings_api::text::is_short_hostname_of;

use crate::client::{Client, RequestError};

impl Client {
    /// Asks about the node `typed`. If no node has that name, and it is the beginning of only one, up to a dot, this asks
    /// about that one. Returns the name with the answer. Commands that change something take whole names alone.
    pub fn request_resolving_short_name<T>(
        &self,
        typed: &str,
        ask: impl Fn(&str) -> Result<T, RequestError>,
    ) -> Result<(String, T), RequestError> {
        let refused = match ask(typed) {
            Err(RequestError::Refused(problem)) if problem.kind.ends_with(":no-such-node") => problem,
            answer => return Ok((typed.to_owned(), answer?)),
        };
        let members: Vec<MemberBody> = serde_json::from_str(&self.get("/v1/members")?).unwrap_or_default();
        match expand_short_name(typed, members.iter().map(|member| member.name.as_str())) {
            Some(name) => Ok((name.to_owned(), ask(name)?)),
            None => Err(RequestError::Refused(refused)),
        }
    }
}

/// The only one of `names` that is `typed` and more after a dot.
pub(crate) fn expand_short_name<'a>(
    typed: &str,
    names: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let mut fitting = names.into_iter().filter(|name| is_short_hostname_of(name, typed));
    fitting.next().filter(|_| fitting.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_name_stands_for_one_node() {
        let names = ["api-1.eu.example.org", "api-1.us.example.org", "api-2.eu.example.org", "api-20"];
        assert_eq!(expand_short_name("api-2", names), Some("api-2.eu.example.org"));
        assert_eq!(expand_short_name("api-1.eu", names), Some("api-1.eu.example.org"));
        for typed in ["api-1", "api", "", "api-2.eu.example.org"] {
            assert_eq!(expand_short_name(typed, names), None, "{typed}");
        }
    }
}
