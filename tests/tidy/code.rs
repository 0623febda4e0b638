//! The names that the library's production code uses, as `syn` parses them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, ImplItem, Item, UseTree, Visibility};

use crate::tree::{File, Tree};

/// One source file, without its items that are marked `#[cfg(test)]`.
#[derive(Clone, Default)]
pub struct Code {
    /// Every path, with `use` trees expanded. A method call is the path `["", name]`.
    pub paths: Vec<Path>,
    /// The names of the file's non-private items.
    pub exported: Vec<String>,
    /// The modules that the file declares as `#[cfg(test)] mod name;`.
    test_modules: Vec<String>,
    /// The inline modules around the item that is being visited.
    inside: Vec<String>,
}

/// One path as written.
#[derive(Clone)]
pub struct Path {
    pub segments: Vec<String>,
    /// The name under which a `use` statement imports this path.
    pub imported_as: Option<String>,
    pub line: usize,
    inside: Vec<String>,
}

/// The library's files, except test modules, each with its parsed code.
pub fn library(tree: &Tree) -> Vec<(&File, Code)> {
    let files = tree.files().filter(|file| file.is_library());
    let mut parsed: Vec<(&File, Code)> = files.map(|file| (file, Code::of(file))).collect();
    let test_modules: Vec<Vec<String>> = parsed
        .iter()
        .flat_map(|(file, code)| {
            code.test_modules.iter().map(|name| [file.module(), vec![name.clone()]].concat())
        })
        .collect();
    parsed.retain(|(file, _)| {
        let module = file.module();
        !test_modules.iter().any(|tests| module.starts_with(tests))
    });
    parsed
}

impl Code {
    /// Parses a file without its tests. The result is cached, because several rules read the whole
    /// library, and parsing takes most of their time.
    fn of(file: &File) -> Self {
        static BY_TEXT: Mutex<BTreeMap<String, Code>> = Mutex::new(BTreeMap::new());
        let mut by_text = BY_TEXT.lock().unwrap_or_else(PoisonError::into_inner);
        by_text.entry(file.text.clone()).or_insert_with(|| Self::parse(file)).clone()
    }

    /// Returns each library path that this file uses, with its line number. `absolute` converts a
    /// path to one from the crate's root. If that fails, the path is resolved through the file's
    /// `use` statements.
    pub fn targets(
        &self,
        absolute: impl Fn(&Path) -> Option<Vec<String>>,
    ) -> Vec<(usize, Vec<String>)> {
        let through_import = |segments: &[String]| {
            let (first, rest) = segments.split_first().filter(|(_, rest)| !rest.is_empty())?;
            Some([&absolute(self.import(first)?)?, rest].concat())
        };
        let target = |path: &Path| absolute(path).or_else(|| through_import(&path.segments));
        self.paths.iter().filter_map(|path| Some((path.line, target(path)?))).collect()
    }

    /// The `use` that brings `name` into the file.
    pub fn import(&self, name: &str) -> Option<&Path> {
        self.paths.iter().find(|path| path.imported_as.as_deref() == Some(name))
    }

    fn parse(file: &File) -> Self {
        let syntax = syn::parse_file(&file.text);
        let mut code = Self::default();
        code.visit_file(&syntax.unwrap_or_else(|error| panic!("{}: {error}", file.path)));
        code
    }

    fn add(&mut self, segments: Vec<String>, imported_as: Option<String>, at: &Ident) {
        let (line, inside) = (at.span().start().line, self.inside.clone());
        self.paths.push(Path { segments, imported_as, line, inside });
    }

    fn add_use(&mut self, tree: &UseTree, prefix: &[&Ident]) {
        let (last, alias) = match tree {
            UseTree::Path(path) => {
                return self.add_use(&path.tree, &[prefix, &[&path.ident]].concat());
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|item| self.add_use(item, prefix));
            }
            UseTree::Glob(_) => (None, None),
            UseTree::Name(name) => (Some(&name.ident), None),
            UseTree::Rename(rename) => (Some(&rename.ident), Some(rename.rename.to_string())),
        };
        let mut segments: Vec<String> = prefix.iter().map(ToString::to_string).collect();
        segments.push(last.map_or("*".to_owned(), ToString::to_string));
        segments.pop_if(|segment| segment == "self");
        let imported_as = alias.or_else(|| segments.last().cloned());
        self.add(segments, imported_as, last.or(prefix.last().copied()).expect("not `use *`"));
    }

    /// Collects the paths in a macro's arguments. `syn` cannot parse those, so this joins the
    /// identifiers that `::` separates.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let mut before = String::new();
        for token in tokens {
            match &token {
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                TokenTree::Ident(name) => match (before.as_str(), self.paths.last_mut()) {
                    ("name::", Some(path)) => path.segments.push(name.to_string()),
                    ("." | "name.", _) => {
                        self.add(vec![String::new(), name.to_string()], None, name);
                    }
                    _ => self.add(vec![name.to_string()], None, name),
                },
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
            match token {
                TokenTree::Ident(_) => "name".clone_into(&mut before),
                TokenTree::Punct(punct) => before.push(punct.as_char()),
                TokenTree::Group(_) | TokenTree::Literal(_) => before.clear(),
            }
        }
    }
}

impl<'ast> Visit<'ast> for Code {
    fn visit_item(&mut self, item: &'ast Item) {
        let (attributes, named) = match item {
            Item::Const(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Enum(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Fn(it) => (&it.attrs, Some((&it.vis, &it.sig.ident))),
            Item::Mod(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Static(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Struct(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Trait(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Type(it) => (&it.attrs, Some((&it.vis, &it.ident))),
            Item::Impl(it) => (&it.attrs, None),
            Item::Use(it) => (&it.attrs, None),
            _ => return visit::visit_item(self, item),
        };
        if is_test(attributes) {
            if let Item::Mod(module) = item {
                self.test_modules.push(module.ident.to_string());
            }
            return;
        }
        if let Some((Visibility::Public(_) | Visibility::Restricted(_), name)) = named {
            self.exported.push(name.to_string());
        }
        visit::visit_item(self, item);
    }

    fn visit_impl_item(&mut self, item: &'ast ImplItem) {
        if !matches!(item, ImplItem::Fn(method) if is_test(&method.attrs)) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, module: &'ast syn::ItemMod) {
        self.inside.push(module.ident.to_string());
        visit::visit_item_mod(self, module);
        self.inside.pop();
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.add_use(&item.tree, &[]);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        if let Some(first) = path.segments.first() {
            let segments = path.segments.iter().map(|segment| segment.ident.to_string());
            self.add(segments.collect(), None, &first.ident);
        }
        visit::visit_path(self, path);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        self.add(vec![String::new(), call.method.to_string()], None, &call.method);
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        self.visit_path(&call.path);
        self.add_tokens(call.tokens.clone());
    }

    // Skip visibilities, because `pub(in crate::a)` is not a use of `a`.
    fn visit_visibility(&mut self, _: &'ast Visibility) {}
}

fn is_test(attributes: &[Attribute]) -> bool {
    has_attribute(attributes, "cfg", "test")
}

fn has_attribute(attributes: &[Attribute], name: &str, argument: &str) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident(name)
            && attribute.parse_args::<Ident>().is_ok_and(|found| found == argument)
    })
}

impl Path {
    /// The path from the crate's root, if it begins with `crate`, `self` or `super`.
    pub fn absolute(&self, file: &File) -> Option<Vec<String>> {
        let mut absolute = match self.segments[0].as_str() {
            "crate" => Vec::new(),
            "self" | "super" => [file.module(), self.inside.clone()].concat(),
            _ => return None,
        };
        for segment in &self.segments {
            match segment.as_str() {
                "crate" | "self" => {}
                "super" => drop(absolute.pop()),
                _ => absolute.push(segment.clone()),
            }
        }
        Some(absolute)
    }

    /// Whether this path equals `prefix`, or names something inside it.
    pub fn starts_with(&self, prefix: &str) -> bool {
        format!("{}::", self.text()).starts_with(&format!("{prefix}::"))
    }

    pub fn text(&self) -> String {
        self.segments.join("::")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(source: &str) -> Vec<String> {
        Code::of(&File::new("src/a.rs", source)).paths.iter().map(Path::text).collect()
    }

    #[test]
    fn source_parser_expands_a_nested_use_statement_into_full_paths() {
        let source = "use crate::{a, b::{self, c as d, e::*}}; use ::tokio; pub use x;";
        let expected = ["crate::a", "crate::b", "crate::b::c", "crate::b::e::*", "tokio", "x"];
        assert_eq!(paths(source), expected);
    }

    #[test]
    fn source_parser_collects_paths_from_types_expressions_and_macros() {
        let source = "fn f(_: a::B<c::D>) { e.g(); m!(\"h::i\", j::k(l::M), n.o()); }";
        assert_eq!(paths(source), ["a::B", "c::D", "::g", "e", "m", "j::k", "l::M", "n", "::o"]);
    }

    #[test]
    fn source_parser_resolves_super_relative_to_the_enclosing_inline_module() {
        let source = "use super::x; mod inner { use super::y; use super::super::super::kv::z; }";
        let file = File::new("src/raft/log.rs", source);
        let absolute = |path: &Path| Some(path.absolute(&file)?.join("::"));
        let found: Vec<String> = Code::of(&file).paths.iter().filter_map(absolute).collect();
        assert_eq!(found, ["raft::x", "raft::log::y", "kv::z"]);
    }
}
