//! Checks that every relative link in the project's Markdown pages leads to an existing file and heading, and
//! that the pages and headings that the code cites exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// The folders that hold generated files or third-party code.
const SKIPPED_FOLDERS: [&str; 4] = [".git", ".venv", "node_modules", "target"];

/// The links and anchors of a Markdown page.
#[derive(Default)]
struct MarkdownPage {
    links: Vec<String>,
    anchors: BTreeSet<String>,
}

impl MarkdownPage {
    fn parse(markdown: &str) -> Self {
        let mut page = Self::default();
        let mut heading = None::<String>;
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match (event, &mut heading) {
                (Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }), _) => {
                    page.links.push(dest_url.into_string());
                }
                (Event::Start(Tag::Heading { .. }), _) => heading = Some(String::new()),
                (Event::Text(text) | Event::Code(text), Some(title)) => title.push_str(&text),
                (Event::End(TagEnd::Heading(_)), _) => {
                    page.anchors.extend(heading.take().as_deref().map(heading_anchor));
                }
                (Event::InlineHtml(html), _) => {
                    let id = html.strip_prefix("<a id=\"").and_then(|rest| rest.strip_suffix("\">"));
                    page.anchors.extend(id.map(str::to_owned));
                }
                _ => {}
            }
        }
        page
    }

    fn read(path: &Path) -> Self {
        Self::parse(&fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())))
    }
}

/// Returns the anchor that GitHub generates for a heading.
fn heading_anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}

/// Returns whether `link`, found on the page at `source`, leads nowhere. External links are not checked.
fn is_link_broken(source: &Path, link: &str) -> bool {
    if link.contains("://") {
        return false;
    }
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { source.to_owned() } else { source.with_file_name(file) };
    if fragment.is_empty() {
        return !target.exists();
    }
    !target.is_file() || !MarkdownPage::read(&target).anchors.contains(fragment)
}

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the paths of the project's files.
fn project_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![repository_root()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if !path.is_dir() {
                files.push(path);
            } else if !SKIPPED_FOLDERS.iter().any(|name| path.ends_with(name)) {
                folders.push(path);
            }
        }
    }
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the pages of the manual that a source file cites, as links from the repository's root. A heading can
/// follow the page in quotes, as in `docs/protocol/transfers.md, "Chunks"`.
fn citations(source: &str) -> Vec<String> {
    // A citation can continue on a comment's next line.
    let words: Vec<_> = source.split_whitespace().filter(|word| !["//!", "///"].contains(word)).collect();
    // Messages escape their quotes.
    let text = words.join(" ").replace('\\', "");
    let mut links = Vec::new();
    for (position, extension) in text.match_indices(".md") {
        let (before, after) = text.split_at(position + extension.len());
        let path = before.rsplit(|c: char| !c.is_ascii_alphanumeric() && !"./-".contains(c)).next().unwrap();
        let path = path.trim_start_matches("../");
        let is_root_page =
            ["ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "PROTOCOL.md"].contains(&path);
        if !is_root_page && !path.starts_with("docs/") {
            continue;
        }
        let heading = after.strip_prefix(", \"").and_then(|rest| rest.split('"').next());
        links.push(match heading {
            Some(heading) => format!("{path}#{}", heading_anchor(heading)),
            None => path.to_owned(),
        });
    }
    links
}

#[test]
fn all_relative_links_resolve() {
    let mut link_count = 0;
    let mut broken_links = Vec::new();
    for path in project_files().iter().filter(|path| is_markdown(path)) {
        for link in MarkdownPage::read(path).links {
            link_count += 1;
            if is_link_broken(path, &link) {
                broken_links.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(link_count > 200, "only {link_count} links were found");
    assert!(broken_links.is_empty(), "these links are broken:\n{}", broken_links.join("\n"));
}

#[test]
fn pages_cited_in_code_and_messages_exist() {
    let readme = repository_root().join("README.md");
    let mut citation_count = 0;
    let mut broken_citations = Vec::new();
    for path in project_files().iter().filter(|path| !is_markdown(path) && !path.ends_with(file!())) {
        // Pictures and other binary files cite nothing.
        let Ok(source) = fs::read_to_string(path) else { continue };
        for link in citations(&source) {
            citation_count += 1;
            if is_link_broken(&readme, &link) {
                broken_citations.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(citation_count > 100, "only {citation_count} citations were found");
    assert!(
        broken_citations.is_empty(),
        "these pages or headings are missing:\n{}",
        broken_citations.join("\n")
    );
}

#[test]
fn citations_include_headings_that_continue_on_the_next_line() {
    let source = "//! See (docs/a.md, \"Two\n//! words\"), `../PROTOCOL.md` and target/report.md.";
    assert_eq!(citations(source), ["docs/a.md#two-words", "PROTOCOL.md"]);
}

#[test]
fn missing_files_and_headings_are_detected() {
    let readme = repository_root().join("README.md");
    assert!(!is_link_broken(&readme, "docs/operations.md#production-checklist"));
    assert!(!is_link_broken(&readme, "#limits"));
    assert!(is_link_broken(&readme, "docs/operations.md#no-such-heading"));
    assert!(is_link_broken(&readme, "#no-such-heading"));
    assert!(is_link_broken(&readme, "docs/no-such-page.md"));
}
