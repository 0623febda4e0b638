//! The keys that `--prefix` and `--match` select. No I/O.

use super::criteria::Criteria;
use super::text::{argument, unescaped, word};

/// Selects the keys that have one of the prefixes and match one of the patterns. An empty list
/// imposes no condition.
#[derive(Clone, Debug, Default)]
pub(super) struct Filter {
    prefixes: Vec<Selector>,
    patterns: Vec<Selector>,
    /// Further conditions on the changes of those keys: `--deletions` and `--by`.
    pub(super) criteria: Criteria,
}

/// One `--prefix` or `--match` argument.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Selector {
    Prefix(Vec<u8>),
    /// A pattern, stored as the literal parts between its `*` wildcards.
    Pattern(Vec<Vec<u8>>),
}

impl Filter {
    pub(super) fn parse(prefixes: &[String], patterns: &[String]) -> Result<Self, String> {
        // Refuse U+FFFD, because `docker exec` and `kubectl exec` substitute it for bytes that are
        // not UTF-8.
        if prefixes.iter().chain(patterns).any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            let why = r"write a byte that is not UTF-8 like \xff, and U+FFFD as \xef\xbf\xbd";
            return Err(format!("--prefix and --match: {why}"));
        }
        let pattern = |text: &String| Selector::Pattern(text.split('*').map(unescaped).collect());
        Ok(Self {
            prefixes: prefixes.iter().map(|text| Selector::Prefix(unescaped(text))).collect(),
            patterns: patterns.iter().map(pattern).collect(),
            criteria: Criteria::default(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.selectors().next().is_none()
    }

    pub(super) fn admits(&self, key: &[u8]) -> bool {
        let admits = |selectors: &[Selector]| {
            selectors.is_empty() || selectors.iter().any(|selector| selector.admits(key))
        };
        admits(&self.prefixes) && admits(&self.patterns)
    }

    /// Returns sorted, non-overlapping prefixes that together cover all admitted keys.
    pub(super) fn cover(&self) -> Vec<Vec<u8>> {
        let selectors = if self.prefixes.is_empty() { &self.patterns } else { &self.prefixes };
        let mut heads: Vec<_> = selectors.iter().map(|selector| selector.head().to_vec()).collect();
        heads.sort();
        heads.dedup_by(|later, earlier| later.starts_with(earlier));
        if heads.is_empty() { vec![Vec::new()] } else { heads }
    }

    /// The length of the prefix that [`Self::cover`] returns, or 0 if it returns several prefixes.
    pub(super) fn shared_bytes(&self) -> usize {
        if let [only] = &self.cover()[..] { only.len() } else { 0 }
    }

    /// Renders the filter as shell-quoted flags, each with a leading space.
    pub(super) fn flags(&self) -> String {
        self.key_flags() + &self.criteria.flags()
    }

    fn key_flags(&self) -> String {
        self.selectors().flat_map(|selector| [" ".to_owned(), selector.flag()]).collect()
    }

    pub(super) fn describe(&self) -> String {
        let keys = match (&self.prefixes[..], &self.patterns[..]) {
            ([] | [_], []) if self.shared_bytes() == 0 => "all keys".to_owned(),
            ([only], []) => format!("the keys under {}", word(only.head())),
            _ => format!("the keys of{}", self.key_flags()),
        };
        match self.criteria.flags().trim_start() {
            "" => keys,
            flags => format!("{keys} (only {flags})"),
        }
    }

    fn selectors(&self) -> impl Iterator<Item = &Selector> {
        self.prefixes.iter().chain(&self.patterns)
    }
}

impl Selector {
    fn head(&self) -> &[u8] {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Pattern(parts) => &parts[0],
        }
    }

    fn admits(&self, key: &[u8]) -> bool {
        let Some(rest) = key.strip_prefix(self.head()) else { return false };
        let Self::Pattern(parts) = self else { return true };
        let [_, inner @ .., last] = &parts[..] else { return rest.is_empty() };
        // Match each inner part at its first occurrence, which leaves the most room for later
        // parts.
        let rest = inner.iter().try_fold(rest, |rest, part| {
            (0..=rest.len()).find_map(|at| rest[at..].strip_prefix(&part[..]))
        });
        rest.is_some_and(|rest| rest.ends_with(last))
    }

    fn flag(&self) -> String {
        let (flag, text) = match self {
            Self::Prefix(prefix) => ("--prefix", word(prefix)),
            Self::Pattern(parts) => {
                let parts = parts.iter().map(|part| word(part).replace('*', r"\x2a"));
                ("--match", parts.collect::<Vec<_>>().join("*"))
            }
        };
        format!("{flag} {}", argument(&text))
    }

    /// Guesses what the user meant if this selector has a typo in its whitespace, wildcards or
    /// leading slash.
    fn corrections(&self) -> Vec<Self> {
        let mut found = match self {
            Self::Prefix(prefix) => {
                let mut core = prefix.trim_ascii().to_vec();
                while core.pop_if(|last| *last == b'*').is_some() {}
                if core.contains(&b'*') {
                    let parts = core.split(|byte| *byte == b'*').chain([&[][..]]);
                    return vec![Self::Pattern(parts.map(<[u8]>::to_vec).collect())];
                }
                let other = core.strip_prefix(b"/").map_or([b"/", &core[..]].concat(), Vec::from);
                vec![Self::Prefix(core), Self::Prefix(other)]
            }
            Self::Pattern(parts) => {
                let rooted = [&[[b"/", self.head()].concat()][..], &parts[1..]].concat();
                vec![Self::Pattern(rooted), Self::Pattern([&parts[..], &[Vec::new()]].concat())]
            }
        };
        found.retain(|selector| selector != self && *selector != Self::Prefix(Vec::new()));
        found
    }
}

/// Finds the prefixes and patterns that match no key, and suggests corrections that do match.
pub(super) struct TypoDetector<'a> {
    unmatched: Vec<Unmatched<'a>>,
    /// Whether the filter has several prefixes or patterns. In that case, every prefix or pattern
    /// that matches no key is reported, even if no correction is known. The other matches would
    /// otherwise hide the mistake.
    has_several: bool,
}

struct Unmatched<'a> {
    selector: &'a Selector,
    corrections: Vec<Selector>,
    meant: Option<usize>,
}

impl<'a> TypoDetector<'a> {
    pub(super) fn of(filter: &'a Filter) -> Self {
        let entry = |selector: &'a Selector| Unmatched {
            selector,
            corrections: selector.corrections(),
            meant: None,
        };
        Self {
            unmatched: filter.selectors().map(entry).collect(),
            has_several: filter.selectors().count() > 1,
        }
    }

    pub(super) fn observe(&mut self, key: &[u8]) {
        self.unmatched.retain(|entry| !entry.selector.admits(key));
        for Unmatched { corrections, meant, .. } in &mut self.unmatched {
            *meant = meant.or_else(|| corrections.iter().position(|selector| selector.admits(key)));
        }
    }

    pub(super) fn hints(&self) -> Vec<String> {
        let hint = |Unmatched { selector, corrections, meant }: &Unmatched<'_>| {
            let guess = meant.map(|at| format!(". Did you mean {}?", corrections[at].flag()));
            let guess = guess.or(self.has_several.then(String::new))?;
            Some(format!("{} selects no key{guess}", selector.flag()))
        };
        self.unmatched.iter().filter_map(hint).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(prefixes: &[&str], patterns: &[&str]) -> Filter {
        let owned = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        Filter::parse(&owned(prefixes), &owned(patterns)).expect("a filter")
    }

    #[test]
    fn archive_filter_selects_a_key_only_if_it_matches_both_a_prefix_and_a_pattern() {
        let namespace = ["/registry/*/shop/*", "/registry/namespaces/shop"];
        for (prefixes, patterns, admitted, others) in [
            (&[][..], &[][..], "a /", ""),
            (&["/a/", "/b"], &[], "/a/ /a/x /bb", "/a /c"),
            (&[], &["a*b*b"], "abb a/b/b abbb", "ab abba"),
            (&[], &[r"a\x2a", "**z"], "a* z /z", "ab a*b"),
            (&["/a/"], &["*x"], "/a/x", "/b/x /a/y"),
            (
                &[],
                &namespace,
                "/registry/pods/shop/a /registry/services/specs/shop/a /registry/namespaces/shop",
                "/registry/namespaces/shop2 /registry/pods/shop2/a /registry/secrets/other/shop",
            ),
        ] {
            let filter = filter(prefixes, patterns);
            for key in admitted.split(' ').map(str::as_bytes) {
                let is_covered = filter.cover().iter().any(|head| key.starts_with(head));
                assert!(filter.admits(key) && is_covered, "{filter:?}");
            }
            for key in others.split_whitespace() {
                assert!(!filter.admits(key.as_bytes()), "{key}");
            }
        }
        assert_eq!(filter(&["/b", "/a/x", "/a"], &[]).cover(), [b"/a", b"/b"]);
    }

    #[test]
    fn archive_key_filter_is_shell_quoted_in_a_suggested_command() {
        let flags = filter(&["/a/", "", "$(x) 'y'\n"], &[r"*\x2a"]).flags();
        let prefixes = r" --prefix /a/ --prefix '' --prefix '$(x)\x20\x27y\x27\x0a'";
        assert_eq!(flags, format!(r"{prefixes} --match '*\x2a'"));
    }

    #[test]
    fn fix_for_a_mistyped_key_filter_is_suggested_only_if_the_fix_matches_a_key() {
        for (prefixes, patterns, expected) in [
            (&["/app/*"][..], &[][..], Some("--prefix /app/?")),
            (&["app/"], &[], Some("--prefix /app/?")),
            (&["/app/ "], &[], Some("--prefix /app/?")),
            (&["/other", "/*/a"], &[], Some("--match '/*/a*'?")),
            (&[], &["/app/"], Some("--match '/app/*'?")),
            (&[], &["app/*"], Some("--match '/app/*'?")),
            (&["/app/", "/nothing"], &[], Some("--prefix /nothing selects no key")),
            (&["/app/"], &[], None),
            (&["/nothing/*"], &[], None),
        ] {
            let filter = filter(prefixes, patterns);
            let mut typos = TypoDetector::of(&filter);
            typos.observe(b"/app/a");
            typos.observe(b"/other");
            let hints = typos.hints();
            let meant = hints.first().and_then(|hint| hint.rsplit("mean ").next());
            assert_eq!(meant, expected, "{filter:?}");
        }
    }
}
