//! The first YAML document of a text, as a tree.
//!
//! The library's own loader rejects a repeated key, which etcd accepts. It also has no limits for
//! its stack and its memory.

use std::collections::BTreeMap;

use yaml_rust2::parser::Parser;
use yaml_rust2::scanner::TScalarStyle;
use yaml_rust2::{Event, Yaml};

use crate::Problem;

/// The deepest nesting of lists and mappings. The settings need four levels.
const DEPTH_MAX: usize = 16;

/// The memory for the values of a file, including the copies that its aliases create.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// A value of a document.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Scalar(Yaml),
    List(Vec<Self>),
    /// The keys and their values in the order of the text, including repeated keys.
    Mapping(Vec<(Self, Self)>),
}

impl Node {
    /// Parses the first document. As in etcd, the rest of the text is not read.
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let parser = Parser::new_from_str(text);
        let mut loader = Loader { parser, anchors: BTreeMap::new(), bytes: 0 };

        let root = loader.next_node(0)?;
        Ok(root.unwrap_or(Self::Scalar(Yaml::Null)))
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Scalar(Yaml::Null))
    }

    /// Returns the number of nested lists and mappings.
    fn depth(&self) -> usize {
        let inner = match self {
            Self::Scalar(_) => return 0,
            Self::List(items) => items.iter().map(Self::depth).max(),
            Self::Mapping(pairs) => {
                pairs.iter().map(|(key, value)| key.depth().max(value.depth())).max()
            }
        };
        1 + inner.unwrap_or(0)
    }
}

/// A node to which an alias can refer.
struct Anchored {
    node: Node,
    bytes: usize,
}

struct Loader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, Anchored>,
    /// The memory of the nodes so far.
    bytes: usize,
}

impl Loader<'_> {
    /// Reads a node inside `depth` others. Returns `None` at the end of the enclosing one.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>, Problem> {
        check_depth(depth)?;
        let bytes_before = self.bytes;

        let (event, _position) = self.parser.next_token().map_err(Problem::from_error)?;
        let (node, anchor) = match event {
            Event::Nothing | Event::StreamStart | Event::DocumentStart => {
                return self.next_node(depth);
            }
            Event::SequenceEnd | Event::MappingEnd | Event::DocumentEnd | Event::StreamEnd => {
                return Ok(None);
            }
            Event::Alias(anchor) => return self.copy(anchor, depth).map(Some),
            Event::SequenceStart(anchor, _) => (self.list(depth + 1)?, anchor),
            Event::MappingStart(anchor, _) => (self.mapping(depth + 1)?, anchor),
            Event::Scalar(text, style, anchor, tag) => {
                self.reserve(text.len())?;
                let is_text =
                    style != TScalarStyle::Plain || tag.is_some_and(|tag| tag.suffix == "str");
                (Node::Scalar(if is_text { Yaml::String(text) } else { typed(&text) }), anchor)
            }
        };

        // A node needs memory even if it has no text.
        self.reserve(size_of::<Node>())?;

        // The parser numbers the anchors from 1.
        if anchor != 0 {
            let bytes = self.bytes - bytes_before;
            self.anchors.insert(anchor, Anchored { node: node.clone(), bytes });
        }
        Ok(Some(node))
    }

    fn list(&mut self, depth: usize) -> Result<Node, Problem> {
        let mut items = Vec::new();
        while let Some(item) = self.next_node(depth)? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn mapping(&mut self, depth: usize) -> Result<Node, Problem> {
        let mut pairs = Vec::new();
        while let Some(key) = self.next_node(depth)? {
            let Some(value) = self.next_node(depth)? else { break };
            pairs.push((key, value));
        }
        Ok(Node::Mapping(pairs))
    }

    /// Returns the node of an alias that is inside `depth` other nodes.
    fn copy(&mut self, anchor: usize, depth: usize) -> Result<Node, Problem> {
        let Some(anchored) = self.anchors.get(&anchor) else {
            return Err(Problem::general("an alias is inside its own anchor", "remove the alias"));
        };
        check_depth(depth + anchored.node.depth())?;

        let node = anchored.node.clone();
        self.reserve(anchored.bytes)?;
        Ok(node)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        self.bytes += bytes;
        if self.bytes > EXPANDED_BYTES_MAX {
            return Err(Problem::general("it is too large", "remove nested aliases"));
        }
        Ok(())
    }
}

fn check_depth(depth: usize) -> Result<(), Problem> {
    if depth > DEPTH_MAX {
        return Err(Problem::general("it is nested too deeply", "check the indentation"));
    }
    Ok(())
}

/// Converts a scalar without quotes. The parser of etcd knows more spellings of null.
fn typed(text: &str) -> Yaml {
    if matches!(text, "Null" | "NULL") { Yaml::Null } else { Yaml::from_str(text) }
}
