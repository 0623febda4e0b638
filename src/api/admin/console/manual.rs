//! The pages of the manual to which advice refers. The member serves them itself, because it may
//! run where no other copy is reachable, and because this copy belongs to its release.

macro_rules! pages {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../../../../", $name)))),*] };
}

const PAGES: &[(&str, &str)] =
    &pages!["docs/archive.md", "docs/operations.md", "docs/recovery.md", "docs/runbooks.md"];

/// The Markdown at `docs/PAGE.md`, or at `docs/PAGE.md/ANCHOR`. A browser shows it as plain text,
/// in which it finds no anchor, so only that section is returned.
pub(super) fn text(path: &str) -> Option<&'static str> {
    PAGES.iter().find_map(|(name, page)| match path.strip_prefix(name)? {
        "" => Some(*page),
        rest => section(page, rest.strip_prefix('/')?),
    })
}

fn section(page: &'static str, anchor: &str) -> Option<&'static str> {
    // One `#` is the title, or a comment in a block of code.
    let mut headings = page.match_indices("\n##").filter_map(|(at, _)| {
        let (marks, title) = page[at + 1..].lines().next()?.split_once(' ')?;
        Some((at + 1, marks.len(), title))
    });
    let (start, level, _) = headings.find(|(.., title)| anchor_of(title) == anchor)?;
    let end = headings.find(|(_, next, _)| *next <= level).map_or(page.len(), |(at, ..)| at);
    Some(&page[start..end])
}

fn anchor_of(title: &str) -> String {
    let kept = title.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.collect::<String>().replace(' ', "-").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_card_links_to_a_section() {
        let rests = include_str!("../advice/cards.rs").split("manual: \"").skip(1);
        let links: Vec<_> = rests.filter_map(|rest| rest.split('"').next()).collect();
        assert!(links.len() > 20, "{links:?}");
        for link in links {
            assert!(text(&link.replace('#', "/")).is_some(), "{link}");
        }
        assert_eq!(text("docs/recovery.md/no-such-section"), None);
    }

    #[test]
    fn section_ends_at_the_next_heading_of_its_level() {
        let page = "# Title\n## A `b`\ntext\n### Inner\n# comment\n## C\nend\n";
        assert_eq!(section(page, "a-b"), Some("## A `b`\ntext\n### Inner\n# comment\n"));
        assert_eq!(section(page, "c"), Some("## C\nend\n"));
    }
}
