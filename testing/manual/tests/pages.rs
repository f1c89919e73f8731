//! Checks the Markdown pages of the repository, and the places where other files name them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

fn root() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root.pop();
    root
}

fn read(file: &Path) -> String {
    fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// The repository's files with one of these extensions, relative to its root. This does not ask git, so that
/// the tests also pass in an exported tree.
fn files(extensions: &[&str]) -> Vec<PathBuf> {
    let (mut found, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).expect("a readable folder") {
            let entry = entry.expect("a readable entry");
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = folder.join(&name);
            if entry.file_type().expect("a file type").is_dir() {
                let is_built =
                    name == "target" || name == "node_modules" || entry.path().join("CACHEDIR.TAG").exists();
                if !is_built && (!name.starts_with('.') || name == ".ci") {
                    folders.push(path);
                }
            } else if extensions
                .iter()
                .any(|wanted| path.extension() == Some(wanted.as_ref()))
            {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// What the tests need of a page.
#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    links: Vec<String>,
    /// The text after the fence of each Rust block, such as `rust,no_run`.
    rust_blocks: Vec<String>,
}

impl Page {
    fn parse(markdown: &str) -> Self {
        let mut page = Self::default();
        let mut text = String::new();
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&text),
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) if info.starts_with("rust") => {
                    page.rust_blocks.push(info.into_string());
                }
                _ => {}
            }
        }
        page
    }

    /// Adds the anchor that GitHub gives to a heading. It numbers those that occur again.
    fn add_anchor(&mut self, heading: &str) {
        let mut plain = heading.to_lowercase().replace(' ', "-");
        plain.retain(|character| character.is_alphanumeric() || matches!(character, '-' | '_'));
        let (mut anchor, mut number) = (plain.clone(), 0);
        while !self.anchors.insert(anchor) {
            number += 1;
            anchor = format!("{plain}-{number}");
        }
    }
}

#[test]
fn every_rust_block_of_the_guides_and_the_reference_is_compiled() {
    let library = include_str!("../src/lib.rs");
    let mut manual = files(&["md"]);
    let for_users = ["README.md", "docs/guides", "docs/reference"];
    manual.retain(|file| for_users.iter().any(|place| file.starts_with(place)));
    // Its blocks are single statements around a service's own tracer, and no programs.
    manual.retain(|file| !file.ends_with("reference/configuration.md"));
    assert!(manual.contains(&"docs/guides/postgres.md".into()), "{manual:?}");
    for file in manual {
        let name = file.display();
        for info in Page::parse(&read(&file)).rust_blocks {
            assert!(
                !info.contains("ignore"),
                "{name} has a block that is not compiled"
            );
            let include = format!("include_str!(\"../../../{name}\")");
            assert!(
                library.contains(&include),
                "add {name} to testing/manual/src/lib.rs"
            );
        }
    }
}

#[test]
fn every_relative_link_leads_to_its_file_and_heading() {
    let parse = |file: PathBuf| {
        let page = Page::parse(&read(&file));
        (root().join(file).canonicalize().expect("an existing page"), page)
    };
    let pages: BTreeMap<PathBuf, Page> = files(&["md"]).into_iter().map(parse).collect();
    let mut broken = Vec::new();
    for (file, page) in &pages {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => Ok(file.clone()),
                _ => file.with_file_name(path).canonicalize(),
            };
            let has_anchor = |target| {
                pages
                    .get(&target)
                    .is_some_and(|page| page.anchors.contains(anchor))
            };
            if !target.is_ok_and(|target| anchor.is_empty() || has_anchor(target)) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// Errors, comments and alerts send their reader to a page by its path from the repository's root.
#[test]
fn every_page_that_a_source_file_names_exists() {
    let mut missing = Vec::new();
    for file in files(&[
        "rs", "proto", "toml", "yml", "yaml", "py", "sh", "service", "html", "sql",
    ]) {
        let text = read(&file);
        let words =
            text.split(|character: char| !character.is_ascii_alphanumeric() && !"/._-".contains(character));
        for word in words.map(|word| word.trim_matches(['.', '/'])) {
            if word.starts_with("docs/") && word.ends_with(".md") && !root().join(word).exists() {
                missing.push(format!("{}: {word}", file.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
}
