//! Tests how the agent serves its web page at `/`.

use std::fs;

use tempfile::TempDir;

use crate::harness::{Agent, http_request};

/// Returns the paths of the scripts, styles and other assets that the HTML `page` references.
fn asset_paths(page: &str) -> Vec<&str> {
    let attribute_values = page.split('"').skip(1).step_by(2);
    attribute_values.filter(|value| value.starts_with("ui/")).collect()
}

#[test]
fn web_ui_responses_have_security_and_cache_headers() {
    let agent = Agent::start("api-1", &[]);
    let page = agent.request("GET", "/", b"");
    assert_eq!(page.status, 200, "{}", page.body);
    for expected_header in [
        "content-type: text/html; charset=utf-8\r\n",
        "cache-control: no-store\r\n",
        "x-content-type-options: nosniff\r\n",
        "content-security-policy: default-src 'none'; script-src 'self'; ",
        "frame-ancestors 'none'",
    ] {
        assert!(page.headers.contains(expected_header), "{expected_header} is not in {}", page.headers);
    }
    let assets = asset_paths(&page.body);
    assert!(assets.len() >= 3, "{}", page.body);
    for asset in assets {
        let response = agent.request("GET", &format!("/{asset}"), b"");
        assert_eq!(response.status, 200, "{asset}");
        assert!(
            response.headers.contains("cache-control: public, max-age=31536000, immutable\r\n"),
            "{}",
            response.headers
        );
        assert!(response.headers.contains("x-content-type-options: nosniff\r\n"), "{}", response.headers);
        let (_, name) = asset["ui/".len()..].split_once('/').expect("a hash, and a name");
        agent
            .request("GET", &format!("/ui/0123456789abcdef/{name}"), b"")
            .assert_problem_json(404, "no-such-route");
    }
}

#[test]
fn web_ui_can_be_disabled() {
    let agent = Agent::start("api-1", &["--ui", "off"]);
    for path in ["/", "/ui/0123456789abcdef/main.js"] {
        agent.request("GET", path, b"").assert_problem_json(404, "no-such-route");
    }
}

#[test]
fn page_loads_without_a_token_but_reveals_no_data() {
    let dir = TempDir::new().expect("a directory");
    let token_file = dir.path().join("token");
    fs::write(&token_file, "0123456789abcdef0123456789abcdef").expect("the file is written");
    let token_file = token_file.to_str().expect("a path in UTF-8");
    let agent = Agent::start("secret-name", &["--api-token-file", token_file, "--api-token-for", "all"]);
    let host = format!("Host: {}", agent.api_address);
    let get = |path: &str| http_request(agent.api_address, &format!("GET {path} HTTP/1.1"), &[&host], b"");
    let page = get("/");
    assert_eq!(page.status, 200, "{}", page.body);
    assert!(!page.body.contains("secret-name"), "{}", page.body);
    for asset in asset_paths(&page.body) {
        assert_eq!(get(&format!("/{asset}")).status, 200, "{asset}");
    }
    get("/v1/status").assert_problem_json(401, "no-token");
}
