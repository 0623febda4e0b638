//! Renders the manual pages that advice links to as HTML. The member serves them itself, so that
//! they are available offline and match its release.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd, html};

macro_rules! pages {
    ($($name:literal,)*) => { [$(($name, include_str!(concat!("../../../../docs/", $name))),)*] };
}

/// The embedded pages: those that advice cards link to, and some related pages. Keep this list in
/// step with `.dockerignore`.
const PAGES: &[(&str, &str)] = &pages![
    "archive.md",
    "backup.md",
    "configuration.md",
    "install.md",
    "limits.md",
    "membership.md",
    "operations.md",
    "recovery.md",
    "runbooks.md",
    "security.md",
    "sites.md",
    "tutorial.md",
];

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>raft-node manual</title>
<link rel="icon" href="../icon.svg">
<link rel="stylesheet" href="../console.css">
<link rel="stylesheet" href="../manual.css">
<header class="top"><a class="brand" href="../../">raft-node</a></header>
<main class="guide">
"#;

/// The result of looking up a path below `console/docs/`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The HTML for the path `PAGE.md`. Pages keep their file names, so their links stay valid.
    Page(String),
    /// The relative URL of the section that the path `PAGE.md/ANCHOR` names.
    Redirect(String),
}

pub(super) fn find(path: &str) -> Option<Found> {
    let Some((name, anchor)) = path.split_once('/') else {
        return Some(Found::Page(render(markdown(path)?)));
    };
    let is_anchor = markdown(name).is_some() && anchor.is_ascii() && anchor_of(anchor) == anchor;
    is_anchor.then(|| Found::Redirect(format!("../{name}#{anchor}")))
}

fn markdown(name: &str) -> Option<&'static str> {
    PAGES.iter().find(|(known, _)| *known == name).map(|(_, text)| *text)
}

/// Renders Markdown as HTML, with an anchor on each heading and without images. A link to a file
/// that the member does not serve becomes plain text that names the file.
fn render(markdown: &str) -> String {
    let mut source = Parser::new_ext(markdown, Options::ENABLE_TABLES);
    let mut events = Vec::new();
    while let Some(event) = source.next() {
        let mut content =
            |end| source.by_ref().take_while(|next| *next != Event::End(end)).collect();
        match event {
            Event::Start(Tag::Heading { level, classes, attrs, .. }) => {
                let title: Vec<Event<'_>> = content(TagEnd::Heading(level));
                let id = Some(anchor_of(&text_of(&title)).into());
                events.push(Event::Start(Tag::Heading { level, id, classes, attrs }));
                events.extend(title);
                events.push(Event::End(TagEnd::Heading(level)));
            }
            Event::Start(Tag::Link { dest_url, .. }) if !is_served(&dest_url) => {
                events.extend(content(TagEnd::Link));
                let file =
                    dest_url.strip_prefix("../").map_or(format!("docs/{dest_url}"), <_>::into);
                events.push(Event::Text(format!(" ({file} in the repository)").into()));
            }
            Event::Start(Tag::Image { .. }) => drop(content(TagEnd::Image)),
            other => events.push(other),
        }
    }
    let mut page = HEAD.to_owned();
    html::push_html(&mut page, events.into_iter());
    page + "</main>\n"
}

fn is_served(link: &str) -> bool {
    let name = link.split('#').next().unwrap_or_default();
    name.is_empty() || name.contains("://") || markdown(name).is_some()
}

fn text_of(events: &[Event<'_>]) -> String {
    let texts = events.iter().filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.as_ref()),
        _ => None,
    });
    texts.collect()
}

/// The anchor that GitHub gives a heading.
fn anchor_of(title: &str) -> String {
    let kept = title.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.collect::<String>().replace(' ', "-").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each substring of `text` that lies between `before` and the next double quote.
    fn quoted_after<'a>(text: &'a str, before: &'a str) -> Vec<&'a str> {
        text.split(before).skip(1).filter_map(|rest| rest.split('"').next()).collect()
    }

    fn leads_to_a_section(link: &str, own_page: &str) -> bool {
        let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
        let Some(Found::Page(page)) = find(if name.is_empty() { own_page } else { name }) else {
            return false;
        };
        anchor.is_empty() || page.contains(&format!(" id=\"{anchor}\""))
    }

    #[test]
    fn every_advice_card_links_to_a_section_of_the_manual() {
        let links = quoted_after(include_str!("../advice/cards.rs"), "manual: \"docs/");
        assert!(links.len() > 20, "{links:?}");
        for link in links {
            assert!(leads_to_a_section(link, ""), "{link}");
        }
        assert!(!leads_to_a_section("recovery.md#no-such-section", ""));
    }

    #[test]
    fn embedded_manual_has_no_dead_links() {
        let mut count = 0;
        for (name, markdown) in PAGES {
            let page = render(markdown);
            for link in quoted_after(&page[HEAD.len()..], "href=\"") {
                let is_alive = link.contains("://") || leads_to_a_section(link, name);
                assert!(is_alive, "{name} links to {link}");
                count += 1;
            }
        }
        assert!(count > 50, "only {count} links were found");
    }

    #[test]
    fn link_to_a_file_outside_the_embedded_manual_is_rendered_as_plain_text() {
        let page = render("## A `b`\n[one](adr/1.md#x), [two](../deploy/README.md) ![c](c.png)");
        let expected = "<h2 id=\"a-b\">A <code>b</code></h2>\n<p>one (docs/adr/1.md#x in the \
                        repository), two (deploy/README.md in the repository) </p>\n</main>\n";
        assert_eq!(&page[HEAD.len()..], expected);
    }

    #[test]
    fn manual_url_that_ends_in_a_section_name_redirects_to_the_sections_anchor() {
        let redirect = Found::Redirect("../recovery.md#two-histories".to_owned());
        assert_eq!(find("recovery.md/two-histories"), Some(redirect));
        for wrong in ["nothing.md", "nothing.md/a", "recovery.md/a\r\nb", "recovery.md//host"] {
            assert_eq!(find(wrong), None, "{wrong:?}");
        }
    }
}
