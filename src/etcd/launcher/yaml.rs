//! YAML as etcd's decoder reads it: with merge keys, with repeated keys, and also in UTF-16.

use std::collections::BTreeMap;
use std::rc::Rc;

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

/// The maximum nesting depth, which bounds the recursion. etcd's settings need only three levels.
const DEPTH_MAX: usize = 32;

/// A YAML value. An alias shares its anchor's node, so a small file cannot expand to fill the
/// memory.
#[derive(Debug)]
pub(super) enum Node {
    Null,
    /// A scalar without quotes, which may be a number.
    Plain(String),
    Quoted(String),
    List(Vec<Rc<Node>>),
    Map(Entries),
}

pub(super) type Entries = BTreeMap<String, Rc<Node>>;

/// The first document in `bytes`.
pub(super) fn load(bytes: &[u8]) -> Result<Rc<Node>, String> {
    let text = decode(bytes).ok_or("the file is neither UTF-8 nor UTF-16")?;
    // Replace a tab after a colon: YAML allows it, but the parser rejects it.
    let text = text.trim_start_matches('\u{feff}').replace(":\t", ": ");
    let mut loader = Loader { parser: Parser::new(text.chars()), anchors: BTreeMap::new() };
    let Some(document) = loader.node(0)? else { return Ok(Rc::new(Node::Null)) };
    // Parse to the end of the document, to detect malformed text after the root node.
    loader.node(0)?;
    Ok(document)
}

fn decode(bytes: &[u8]) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    let (units, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

struct Loader<'t> {
    parser: Parser<std::str::Chars<'t>>,
    anchors: BTreeMap<usize, Rc<Node>>,
}

impl Loader<'_> {
    /// The next node. None at the end of a list, a mapping or a document.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, String> {
        if depth > DEPTH_MAX {
            return Err(format!("the file is nested more than {DEPTH_MAX} levels deep"));
        }
        let (event, _) = self.parser.next_token().map_err(|why| why.to_string())?;
        let (node, anchor) = match event {
            Event::Nothing | Event::StreamStart | Event::DocumentStart => return self.node(depth),
            Event::SequenceEnd | Event::MappingEnd | Event::DocumentEnd | Event::StreamEnd => {
                return Ok(None);
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).ok_or("a YAML anchor contains itself")?;
                return Ok(Some(Rc::clone(node)));
            }
            Event::Scalar(text, style, anchor, tag) => {
                (scalar(text, style, tag.as_ref().map(|tag| tag.suffix.as_str()))?, anchor)
            }
            Event::SequenceStart(anchor, _) => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                (Node::List(items.collect::<Result<_, _>>()?), anchor)
            }
            Event::MappingStart(anchor, _) => (Node::Map(self.entries(depth + 1)?), anchor),
        };
        let node = Rc::new(node);
        self.anchors.insert(anchor, Rc::clone(&node));
        Ok(Some(node))
    }

    /// Reads the entries of a mapping. The last value of a repeated key wins. As in etcd, this also
    /// holds for keys merged with `<<`, although standard YAML prefers the mapping's own keys.
    fn entries(&mut self, depth: usize) -> Result<Entries, String> {
        let mut entries = Entries::new();
        while let Some(key) = self.node(depth)? {
            let value = self.node(depth)?.ok_or("a YAML key has no value")?;
            match &*key {
                Node::Plain(key) if key == "<<" => merge(&mut entries, &value)?,
                Node::Plain(key) | Node::Quoted(key) => drop(entries.insert(key.clone(), value)),
                Node::Null | Node::List(_) | Node::Map(_) => {
                    return Err("a YAML key is not a string".into());
                }
            }
        }
        Ok(entries)
    }
}

fn scalar(text: String, style: TScalarStyle, tag: Option<&str>) -> Result<Node, String> {
    let is_plain = match tag {
        None => style == TScalarStyle::Plain,
        Some("binary") => return Err("`!!binary` is not supported: write the text itself".into()),
        Some(tag) => ["bool", "float", "int", "merge", "null"].contains(&tag),
    };
    Ok(match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" if is_plain => Node::Null,
        _ if is_plain => Node::Plain(text),
        _ => Node::Quoted(text),
    })
}

/// Merges the value of a `<<` key into `entries`. In a list of mappings, earlier ones take
/// precedence.
fn merge(entries: &mut Entries, value: &Rc<Node>) -> Result<(), String> {
    let sources = match &**value {
        Node::List(items) => items.as_slice(),
        _ => std::slice::from_ref(value),
    };
    for source in sources.iter().rev() {
        let Node::Map(source) = &**source else {
            return Err("`<<` needs a mapping, or a list of mappings".to_owned());
        };
        entries.extend(source.clone());
    }
    Ok(())
}
