//! Checks that every relative link in the project's Markdown pages leads to an existing file and heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// The folders whose Markdown pages are checked, relative to the repository root.
const CHECKED_FOLDERS: [&str; 5] = [".", "docs", "docs/reference", "bench", "crates/tidings-faults"];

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

#[test]
fn all_relative_links_resolve() {
    let mut link_count = 0;
    let mut broken_links = Vec::new();
    for folder in CHECKED_FOLDERS {
        for entry in fs::read_dir(repository_root().join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "md") {
                continue;
            }
            for link in MarkdownPage::read(&path).links {
                link_count += 1;
                if is_link_broken(&path, &link) {
                    broken_links.push(format!("{folder}/{}: {link}", path.file_name().unwrap().display()));
                }
            }
        }
    }
    assert!(link_count > 200, "only {link_count} links were found");
    assert!(broken_links.is_empty(), "these links are broken:\n{}", broken_links.join("\n"));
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
