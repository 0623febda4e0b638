//! The files of the work tree as text, and the findings of the rules.

use std::fmt;
use std::fs;
use std::path::Path;

/// A file of the tree: its path from the root, with `/`, and its text.
#[derive(Clone, Debug)]
pub struct File {
    pub path: String,
    pub text: String,
}

impl File {
    pub fn new(path: &str, text: &str) -> Self {
        Self { path: path.to_owned(), text: text.to_owned() }
    }

    pub fn has_extension(&self, wanted: &str) -> bool {
        Path::new(&self.path).extension().is_some_and(|found| found == wanted)
    }

    pub fn is_rust(&self) -> bool {
        self.has_extension("rs")
    }

    pub fn is_markdown(&self) -> bool {
        self.has_extension("md")
    }

    /// Whether the limit of 100 columns applies to this file. Files copied from etcd are exempt.
    pub fn is_wrapped(&self) -> bool {
        let scripts = ["Dockerfile", "justfile"].contains(&self.path.as_str())
            || self.path.starts_with(".ci/");
        let sources =
            ["rs", "proto", "yml", "yaml", "sh"].iter().any(|end| self.has_extension(end));
        (scripts || sources) && !self.path.starts_with("proto/etcd/")
    }

    /// Whether this is a source file of the library. The files in `src/bin` are separate crates.
    pub fn is_library(&self) -> bool {
        self.is_rust() && self.path.starts_with("src/") && !self.path.starts_with("src/bin/")
    }

    /// For a file of the library: the path of its module from the crate's root.
    pub fn module(&self) -> Vec<String> {
        let names = self.path.trim_start_matches("src/").trim_end_matches(".rs").split('/');
        names.filter(|name| !["mod", "lib", "main"].contains(name)).map(str::to_owned).collect()
    }

    /// For a file of the library: the file or folder in `src` that it belongs to.
    pub fn top_module(&self) -> &str {
        self.path.split(['/', '.']).nth(1).unwrap_or_default()
    }

    pub fn finding(&self, line: usize, what: impl Into<String>) -> Finding {
        Finding { path: self.path.clone(), line, what: what.into() }
    }
}

/// A line that breaks a rule; line 0 is the file as a whole.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    pub path: String,
    pub line: usize,
    pub what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.what)
    }
}

/// All files below the root, except the output of builds and clusters.
pub struct Tree {
    files: Vec<File>,
}

const LEFT_OUT: [&str; 6] =
    [".git", "target", "data", "fuzz/.crate/target", "fuzz/.crate/corpus", "fuzz/.crate/artifacts"];

impl Tree {
    pub fn read() -> Self {
        let mut files = Vec::new();
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        collect(root, root, &mut files);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Self { files }
    }

    pub fn of(files: &[(&str, &str)]) -> Self {
        Self { files: files.iter().map(|(path, text)| File::new(path, text)).collect() }
    }

    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.files.iter()
    }

    pub fn get(&self, path: &str) -> Option<&File> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Whether the tree has a file at `path`, or any file in a folder at `path`.
    pub fn holds(&self, path: &str) -> bool {
        let folder = format!("{}/", path.trim_end_matches('/'));
        self.files.iter().any(|file| file.path == path || file.path.starts_with(&folder))
    }
}

fn collect(root: &Path, folder: &Path, files: &mut Vec<File>) {
    let entries = fs::read_dir(folder).expect("a folder of the tree can be listed");
    for entry in entries {
        let path = entry.expect("an entry of the tree can be read").path();
        let name = path.strip_prefix(root).expect("below the root").to_string_lossy().into_owned();
        if LEFT_OUT.contains(&name.as_str()) || path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            collect(root, &path, files);
        } else {
            // A binary file, such as an image, gets an empty text.
            let text = fs::read_to_string(&path).unwrap_or_default();
            files.push(File { path: name.replace('\\', "/"), text });
        }
    }
}
