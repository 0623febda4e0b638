//! The keys that `--prefix` and `--match` select. No I/O.

use super::criteria::Criteria;
use super::text::{argument, unescaped, word};

/// A key must have one of the prefixes, and match one of the patterns. An empty list admits all.
#[derive(Clone, Debug, Default)]
pub(super) struct Filter {
    prefixes: Vec<Term>,
    patterns: Vec<Term>,
    /// Selects among the changes of the admitted keys.
    pub(super) criteria: Criteria,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Term {
    Prefix(Vec<u8>),
    /// The literal parts between the stars.
    Pattern(Vec<Vec<u8>>),
}

impl Filter {
    pub(super) fn parse(prefixes: &[String], patterns: &[String]) -> Result<Self, String> {
        // `docker exec` and `kubectl exec` pass this character for bytes that are not UTF-8.
        if prefixes.iter().chain(patterns).any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            let why = r"write a byte that is not UTF-8 like \xff, and U+FFFD as \xef\xbf\xbd";
            return Err(format!("--prefix and --match: {why}"));
        }
        let pattern = |text: &String| Term::Pattern(text.split('*').map(unescaped).collect());
        Ok(Self {
            prefixes: prefixes.iter().map(|text| Term::Prefix(unescaped(text))).collect(),
            patterns: patterns.iter().map(pattern).collect(),
            criteria: Criteria::default(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.terms().next().is_none()
    }

    pub(super) fn admits(&self, key: &[u8]) -> bool {
        let admits = |terms: &[Term]| terms.is_empty() || terms.iter().any(|one| one.admits(key));
        admits(&self.prefixes) && admits(&self.patterns)
    }

    /// Prefixes that cover all admitted keys: in order, and none within another.
    pub(super) fn cover(&self) -> Vec<Vec<u8>> {
        let terms = if self.prefixes.is_empty() { &self.patterns } else { &self.prefixes };
        let mut heads: Vec<_> = terms.iter().map(|term| term.head().to_vec()).collect();
        heads.sort();
        heads.dedup_by(|later, earlier| later.starts_with(earlier));
        if heads.is_empty() { vec![Vec::new()] } else { heads }
    }

    /// The length of the prefix that all admitted keys share.
    pub(super) fn shared_bytes(&self) -> usize {
        if let [only] = &self.cover()[..] { only.len() } else { 0 }
    }

    /// The flags for a shell, each after a space.
    pub(super) fn flags(&self) -> String {
        self.key_flags() + &self.criteria.flags()
    }

    fn key_flags(&self) -> String {
        self.terms().flat_map(|term| [" ".to_owned(), term.flag()]).collect()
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

    fn terms(&self) -> impl Iterator<Item = &Term> {
        self.prefixes.iter().chain(&self.patterns)
    }
}

impl Term {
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
        // The earliest place of each part leaves the most room for the later ones.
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

    /// The terms of which this one may be a slip: blanks, a wildcard, or the leading slash.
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
        found.retain(|term| term != self && *term != Self::Prefix(Vec::new()));
        found
    }
}

/// Finds the terms of a filter that admit no key, and similar terms that do.
pub(super) struct Slips<'a> {
    suspects: Vec<Suspect<'a>>,
    /// Among several terms, a wrong one would go unnoticed.
    has_several: bool,
}

struct Suspect<'a> {
    term: &'a Term,
    corrections: Vec<Term>,
    meant: Option<usize>,
}

impl<'a> Slips<'a> {
    pub(super) fn of(filter: &'a Filter) -> Self {
        let suspect =
            |term: &'a Term| Suspect { term, corrections: term.corrections(), meant: None };
        Self {
            suspects: filter.terms().map(suspect).collect(),
            has_several: filter.terms().count() > 1,
        }
    }

    pub(super) fn observe(&mut self, key: &[u8]) {
        self.suspects.retain(|suspect| !suspect.term.admits(key));
        for Suspect { corrections, meant, .. } in &mut self.suspects {
            *meant = meant.or_else(|| corrections.iter().position(|term| term.admits(key)));
        }
    }

    pub(super) fn hints(&self) -> Vec<String> {
        let hint = |Suspect { term, corrections, meant }: &Suspect<'_>| {
            let guess = meant.map(|at| format!(". Did you mean {}?", corrections[at].flag()));
            let guess = guess.or(self.has_several.then(String::new))?;
            Some(format!("{} selects no key{guess}", term.flag()))
        };
        self.suspects.iter().filter_map(hint).collect()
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
    fn key_needs_one_prefix_and_one_pattern() {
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
    fn flags_are_safe_in_a_shell() {
        let flags = filter(&["/a/", "", "$(x) 'y'\n"], &[r"*\x2a"]).flags();
        let prefixes = r" --prefix /a/ --prefix '' --prefix '$(x)\x20\x27y\x27\x0a'";
        assert_eq!(flags, format!(r"{prefixes} --match '*\x2a'"));
    }

    #[test]
    fn slip_is_corrected_only_by_a_key_that_exists() {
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
            let mut slips = Slips::of(&filter);
            slips.observe(b"/app/a");
            slips.observe(b"/other");
            let hints = slips.hints();
            let meant = hints.first().and_then(|hint| hint.rsplit("mean ").next());
            assert_eq!(meant, expected, "{filter:?}");
        }
    }
}
