//! Reads YAML as a tree that records the place of every value.
//!
//! Input → output: one file → its documents. Each is a [`Node`] whose keys and values have their [`Span`]s. Findings
//! about syntax go to the [`Report`].
//!
//! Invariants: a document with a finding is marked as broken, but its readable part is kept, so that other documents
//! can still refer to its name. After an error, reading continues at the next `---`, so one error does not hide the
//! following documents. Depth, size, aliases and the number of errors are limited. No recursion is deeper than
//! [`MAX_DEPTH`].
//!
//! Deliberately absent: the meaning of the values (`scalar`, `structure`), and the causes of syntax errors (`slips`).

use super::pairs;
use super::scalar::{self, Resolved};
use super::slips::{self, Slip};
use crate::findings::Code;
use crate::findings::Report;
use hafen_model::text;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Manifests need a depth of five. A much deeper document is a mistake, or an attempt to overflow the stack of a
/// recursive function.
pub const MAX_DEPTH: usize = 32;
/// The largest file.
pub const MAX_FILE_BYTES: usize = hafen_model::git::files::MAX_FILE_BYTES as usize;
/// How lines begin that git writes into a file with a conflict. `=======` is left out, since a text may have it.
const CONFLICT: [&str; 3] = ["<<<<<<< ", "||||||| ", ">>>>>>> "];
/// The most memory that anchors and aliases may take in one file. Without a limit, a few lines could become gigabytes.
const MAX_ALIAS_BYTES: usize = 16 << 20;
/// What a single value takes besides its text.
const VALUE_BYTES: usize = 64;
/// The most keys in one map. They are searched one after the other. Agents have at most about a hundred parameters.
const MAX_KEYS: usize = 2_000;
/// After this many syntax errors in one file, further errors do not help the user. The limit also bounds how often the
/// parser restarts.
const MAX_SYNTAX_ERRORS: usize = 20;

/// A part of a file. Lines and columns count from 1, columns in characters; the end is exclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Span {
    pub line: u32,
    pub column: u32,
    pub end_line: u32,
    pub end_column: u32,
    /// The number of the file, from 1. 0: the file that is stored next to this span. With overlays, a document can
    /// contain values from other files.
    pub file: u32,
    /// How an overlay moved the value here: a position in the list of `overlay`, from 1. 0: the value is written here.
    pub via: u32,
}

impl Span {
    /// The file of this span. `named` is the file that is stored next to the span.
    pub fn file_or(self, named: usize) -> usize {
        (self.file as usize).checked_sub(1).unwrap_or(named)
    }
}

/// A value and its place.
#[derive(Debug, Clone)]
pub struct Node {
    pub span: Span,
    pub value: Value,
}

#[derive(Debug, Clone)]
pub enum Value {
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// A single value. If it is quoted, it is always a string.
#[derive(Debug, Clone)]
pub struct Scalar {
    pub text: String,
    pub plain: bool,
}

#[derive(Debug, Clone)]
pub struct Entry {
    pub key: Scalar,
    pub key_span: Span,
    pub value: Node,
}

/// One YAML document. It may or may not be a manifest.
#[derive(Debug)]
pub struct YamlDocument {
    pub root: Node,
    /// The document has a finding, so its contents may be wrong.
    pub broken: bool,
    /// A syntax error ended the document early. Missing fields may be behind the error.
    pub cut: bool,
}

impl Scalar {
    pub fn resolve(&self) -> Resolved {
        if self.plain { scalar::resolve(&self.text) } else { Resolved::Str }
    }
}

impl Node {
    pub fn at_mut(&mut self, path: &[&str]) -> Option<&mut Self> {
        path.iter().try_fold(self, |node, key| match &mut node.value {
            Value::Map(entries) => {
                entries.iter_mut().find(|entry| entry.key.text == *key).map(|entry| &mut entry.value)
            }
            Value::List(_) | Value::Scalar(_) => None,
        })
    }

    pub fn entry(&self, key: &str) -> Option<&Entry> {
        match &self.value {
            Value::Map(entries) => entries.iter().find(|entry| entry.key.text == key),
            Value::List(_) | Value::Scalar(_) => None,
        }
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entry(key).map(|entry| &entry.value)
    }

    /// The node at this path of keys and list positions.
    pub fn at(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, step| match &node.value {
            Value::List(items) => step.parse::<usize>().ok().and_then(|place| items.get(place)),
            Value::Map(_) | Value::Scalar(_) => node.get(step),
        })
    }

    /// The text, if this is a string.
    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(scalar) if scalar.resolve() == Resolved::Str => Some(&scalar.text),
            Value::Scalar(_) | Value::List(_) | Value::Map(_) => None,
        }
    }

    /// A short part of the node to point at in messages. For lists and maps it is only their beginning.
    pub fn head(&self) -> Span {
        match &self.value {
            Value::Scalar(_) => self.span,
            Value::List(items) if self.span.line != self.span.end_line => items.first().map_or(self.span, Node::head),
            Value::Map(entries) if self.span.line != self.span.end_line => {
                entries.first().map_or(self.span, |entry| entry.key_span)
            }
            Value::List(_) | Value::Map(_) => self.span,
        }
    }

    /// About how many bytes of memory a copy takes.
    fn size(&self) -> usize {
        VALUE_BYTES
            + match &self.value {
                Value::Scalar(scalar) => scalar.text.len(),
                Value::List(items) => items.iter().map(Node::size).sum(),
                Value::Map(entries) => entries.iter().map(|entry| entry.key.text.len() + entry.value.size()).sum(),
            }
    }
}

/// Reads all documents of one file. Empty documents are left out.
pub fn parse(file: usize, bytes: &[u8], report: &mut Report) -> Vec<YamlDocument> {
    let Some(text) = readable(file, bytes, report) else {
        return Vec::new();
    };
    // The parser would take the marks for keys or texts and report what follows from that.
    if let Some(span) = conflict(&text) {
        let help = "keep one of the two sides, and remove the lines that begin with `<<<<<<<`, `=======` and `>>>>>>>`";
        report.add(Code::Syntax, file, span, "a merge conflict that is not resolved", Some(help.to_owned()));
        return Vec::new();
    }
    let mut documents = Vec::new();
    let without_pairs = pairs::hide(&text);
    let (mut rest, mut first_line) = (without_pairs.as_deref().unwrap_or(&text), 0);
    let (mut alias_bytes, mut foreign_aliases) = (0, 0);
    for errors in 1.. {
        let mut builder = Builder::new(file, &text, first_line);
        builder.hides_pairs = without_pairs.is_some();
        (builder.alias_bytes, builder.foreign_aliases) = (alias_bytes, foreign_aliases);
        let Err(error) = builder.run(rest, report, &mut documents) else {
            break;
        };
        (alias_bytes, foreign_aliases) = (builder.alias_bytes, builder.foreign_aliases);
        builder.syntax_error(&error, report);
        if errors == MAX_SYNTAX_ERRORS {
            let span = builder.last;
            report.add(Code::TooMuch, file, span, "too many syntax errors; the rest of the file was not read", None);
            break;
        }
        // A line that begins with `---` always starts a new document, even after an error (YAML 1.2.2, section 9.1.2).
        let noticed_at = error.marker().line().max(1) as u32 - 1 + first_line;
        let read_to = builder.last.line.max(1) - 1;
        let mut line = first_line;
        let mut next = None;
        let mut offset = 0;
        for full in rest.split_inclusive('\n') {
            // An error that is noticed only at such a line is in the document above it.
            if line >= noticed_at && line > read_to && is_document_start(full) {
                next = Some(offset);
                break;
            }
            line += 1;
            offset += full.len();
        }
        match next {
            Some(offset) => (rest, first_line) = (&rest[offset..], line),
            None => break,
        }
    }
    documents
}

/// The first line that git wrote about a conflict.
fn conflict(text: &str) -> Option<Span> {
    let mut lines = (1..).zip(text.lines());
    let (number, line) = lines.find(|(_, line)| CONFLICT.iter().any(|mark| line.starts_with(mark)))?;
    let end_column = line.chars().count() as u32 + 1;
    Some(Span { line: number, column: 1, end_line: number, end_column, ..Span::default() })
}

fn is_document_start(line: &str) -> bool {
    line.strip_prefix("---").is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']))
}

/// Returns the file as text if it is text, has no control characters and is not too large.
fn readable(file: usize, bytes: &[u8], report: &mut Report) -> Option<String> {
    if bytes.len() > MAX_FILE_BYTES {
        let message = format!("the file has {} bytes; the limit is {MAX_FILE_BYTES}", bytes.len());
        report.add(Code::TooMuch, file, Span::default(), message, Some("split it into several files".into()));
        return None;
    }
    let Some(text) = text::decode(bytes.to_vec()) else {
        // Damaged UTF-16 is told at its mark, which is not UTF-8.
        let valid = std::str::from_utf8(bytes).map_or_else(|error| error.valid_up_to(), str::len);
        let span = place_after(&String::from_utf8_lossy(&bytes[..valid]));
        report.add(Code::NotText, file, span, "this byte is not UTF-8 text", None);
        return None;
    };
    // The parser stops at a NUL character.
    let refused = |c: char| c.is_control() && !matches!(c, '\t' | '\n');
    if let Some((before, c)) = text.find(refused).and_then(|at| Some((&text[..at], text[at..].chars().next()?))) {
        let message = format!("the control character U+{:04X} is not allowed", c as u32);
        let help = (c != '\0').then(|| format!("write it in double quotes as \"\\u{:04x}\"", c as u32));
        report.add(Code::NotText, file, place_after(before), message, help);
        return None;
    }
    Some(text)
}

/// The place of the character that follows this text.
fn place_after(before: &str) -> Span {
    let line = before.matches('\n').count() as u32 + 1;
    let column = before.rsplit('\n').next().map_or(0, |last| last.chars().count()) as u32 + 1;
    Span { line, column, end_line: line, end_column: column + 1, ..Span::default() }
}

/// A list or map that is not finished yet.
struct Frame {
    start: Span,
    anchor: usize,
    /// This list or map is used as a key, which is not allowed.
    is_key: bool,
    content: Content,
}
enum Content {
    List(Vec<Node>),
    Map { entries: Vec<Entry>, seen: BTreeMap<String, u32>, key: Option<Key> },
}

/// A key whose value has not been read yet.
enum Key {
    Good(Scalar, Span),
    /// The key was refused. Its value is dropped too.
    Refused,
}

struct Builder<'a> {
    file: usize,
    /// The whole file.
    text: &'a str,
    /// The parser reads a text in which pairs of escapes are hidden.
    hides_pairs: bool,
    /// The number of lines before the text that the parser reads now.
    first_line: u32,
    stack: Vec<Frame>,
    /// Those of earlier documents are kept, although no alias may name them.
    anchors: BTreeMap<usize, Node>,
    /// The number from which on anchors belong to the current document.
    own_anchors: usize,
    /// What the anchors and aliases of the file have taken so far.
    alias_bytes: usize,
    /// How many aliases of the file name an anchor of another document.
    foreign_aliases: usize,
    broken: bool,
    root: Option<Node>,
    last: Span,
    /// How many levels the current node is deeper than [`MAX_DEPTH`].
    too_deep: usize,
    /// A key at the top level of the document was repeated.
    glued: bool,
}

impl<'a> Builder<'a> {
    fn new(file: usize, text: &'a str, first_line: u32) -> Self {
        Self {
            file,
            text,
            hides_pairs: false,
            first_line,
            stack: Vec::new(),
            anchors: BTreeMap::new(),
            own_anchors: 0,
            alias_bytes: 0,
            foreign_aliases: 0,
            broken: false,
            root: None,
            last: Span::default(),
            too_deep: 0,
            glued: false,
        }
    }

    fn run(&mut self, text: &str, report: &mut Report, out: &mut Vec<YamlDocument>) -> Result<(), ScanError> {
        let mut parser = Parser::new_from_str(text);
        let result = loop {
            if self.is_full() {
                break Ok(());
            }
            match parser.next_event() {
                None => break Ok(()),
                Some(Err(error)) => break Err(error),
                Some(Ok((event, span))) => {
                    self.last = self.span(span);
                    self.event(event, report);
                }
            }
            if self.stack.is_empty() && self.root.is_some() {
                // The document is complete. Keep it now: if the rest of the file has a syntax error, its name is still
                // known.
                self.finish(false, out);
            }
        };
        if result.is_err() || self.is_full() {
            self.broken = true;
            while let Some(frame) = self.stack.pop() {
                let end = self.last;
                self.close(frame, end, report);
            }
            self.finish(true, out);
        }
        result
    }

    /// Whether anchors and aliases have taken all they may. Then the rest of the file is not read.
    fn is_full(&self) -> bool {
        self.alias_bytes > MAX_ALIAS_BYTES
    }

    /// Whether a value may be copied for an anchor or an alias.
    fn has_room(&mut self, size: usize, report: &mut Report) -> bool {
        let was_full = self.is_full();
        self.alias_bytes = self.alias_bytes.saturating_add(size);
        if self.is_full() && !was_full {
            let message = format!("anchors and aliases copy more than {} MiB in this file", MAX_ALIAS_BYTES >> 20);
            let help = "the rest of the file was not read; repeat less, or split the file".to_owned();
            report.add(Code::TooMuch, self.file, self.last, message, Some(help));
        }
        !self.is_full()
    }

    fn finish(&mut self, cut: bool, out: &mut Vec<YamlDocument>) {
        if let Some(root) = self.root.take() {
            let empty = matches!(&root.value, Value::Scalar(scalar) if scalar.resolve() == Resolved::Null);
            if !empty {
                out.push(YamlDocument { root, broken: self.broken, cut });
            }
        }
        self.broken = false;
        self.glued = false;
    }

    fn span(&self, span: saphyr_parser::Span) -> Span {
        let line = |marker: saphyr_parser::Marker| marker.line() as u32 + self.first_line;
        let column = |marker: saphyr_parser::Marker| marker.col() as u32 + 1;
        Span {
            line: line(span.start),
            column: column(span.start),
            end_line: line(span.end),
            end_column: column(span.end),
            file: self.file as u32 + 1,
            via: 0,
        }
    }

    fn event(&mut self, event: Event, report: &mut Report) {
        let here = self.last;
        match event {
            Event::DocumentStart(_) => {
                self.own_anchors = self.anchors.last_key_value().map_or(0, |(number, _)| number + 1);
                self.broken = false;
            }
            Event::Scalar(text, style, anchor, tag) => {
                let text = match self.hides_pairs {
                    true => pairs::show(&text, style == ScalarStyle::DoubleQuoted),
                    false => text.into_owned(),
                };
                if text.contains('\0') {
                    self.broken = true;
                    let help = "no program can be given a text with it".to_owned();
                    report.add(Code::NotText, self.file, here, "the character U+0000 is not allowed", Some(help));
                }
                let plain = style == ScalarStyle::Plain && !self.is_string_tag(tag, report);
                let scalar = Scalar { text, plain };
                self.add(Node { span: here, value: Value::Scalar(scalar) }, anchor, report);
            }
            Event::Alias(anchor) => self.alias(anchor, report),
            Event::SequenceStart(anchor, tag) => {
                self.is_string_tag(tag, report);
                self.open(anchor, Content::List(Vec::new()), report);
            }
            Event::MappingStart(anchor, tag) => {
                self.is_string_tag(tag, report);
                let map = Content::Map { entries: Vec::new(), seen: BTreeMap::new(), key: None };
                self.open(anchor, map, report);
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if self.too_deep > 0 {
                    self.too_deep -= 1;
                } else if let Some(frame) = self.stack.pop() {
                    self.close(frame, here, report);
                }
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
        }
    }

    fn open(&mut self, anchor: usize, content: Content, report: &mut Report) {
        if self.too_deep > 0 || self.stack.len() >= MAX_DEPTH {
            if self.too_deep == 0 {
                self.broken = true;
                let message = format!("more than {MAX_DEPTH} levels of nesting");
                report.add(Code::TooMuch, self.file, self.last, message, None);
            }
            self.too_deep += 1;
            return;
        }
        let is_key = matches!(self.stack.last(), Some(Frame { content: Content::Map { key: None, .. }, .. }));
        self.stack.push(Frame { start: self.last, anchor, is_key, content });
    }

    fn close(&mut self, frame: Frame, end: Span, report: &mut Report) {
        let span = Span { end_line: end.end_line, end_column: end.end_column, ..frame.start };
        let value = match frame.content {
            Content::List(items) => Value::List(items),
            Content::Map { entries, .. } => Value::Map(entries),
        };
        let node = Node { span, value };
        if frame.is_key {
            self.broken = true;
            let message = "a list or a map cannot be a key";
            let help = "put a text that begins with a bracket in quotes".to_owned();
            report.add(Code::Unsupported, self.file, node.head(), message, Some(help));
            if let Some(Frame { content: Content::Map { key, .. }, .. }) = self.stack.last_mut() {
                *key = Some(Key::Refused);
            }
            return;
        }
        self.add(node, frame.anchor, report);
    }

    fn alias(&mut self, anchor: usize, report: &mut Report) {
        let Some(target) = self.anchors.get(&anchor) else {
            self.broken = true;
            let help = "write the value out".to_owned();
            report.add(Code::Unsupported, self.file, self.last, "an alias inside its own target", Some(help));
            self.add(
                Node { span: self.last, value: Value::Scalar(Scalar { text: "~".into(), plain: true }) },
                0,
                report,
            );
            return;
        };
        if anchor < self.own_anchors {
            // The value is used all the same, so that it does not seem to be missing.
            (self.broken, self.foreign_aliases) = (true, self.foreign_aliases + 1);
            let (line, column) = (self.last.line as usize, self.last.column as usize - 1);
            // To name the anchor's line, the whole file is searched.
            if self.foreign_aliases <= MAX_SYNTAX_ERRORS {
                match slips::alias(self.text, line, column) {
                    Some(slip) => self.slip(slip, report),
                    None => report.add(Code::Syntax, self.file, self.last, "an anchor of another document", None),
                }
            }
        }
        let (size, depth) = (target.size(), depth(target));
        // The depth of the alias's target counts too.
        let mut node = Node { span: self.last, value: Value::Scalar(Scalar { text: "~".into(), plain: true }) };
        if depth + self.stack.len() > MAX_DEPTH {
            self.broken = true;
            report.add(Code::TooMuch, self.file, self.last, "an alias makes this document too deep", None);
        } else if self.has_room(size, report)
            && let Some(target) = self.anchors.get(&anchor)
        {
            node.value = target.value.clone();
        }
        self.add(node, 0, report);
    }

    /// Adds a finished node to its list, map or document.
    fn add(&mut self, node: Node, anchor: usize, report: &mut Report) {
        if self.too_deep > 0 {
            return;
        }
        if anchor > 0 && self.has_room(node.size(), report) {
            self.anchors.insert(anchor, node.clone());
        }
        let file = self.file;
        let top = self.stack.len() == 1;
        match self.stack.last_mut().map(|frame| &mut frame.content) {
            None => self.root = Some(node),
            Some(Content::List(items)) => items.push(node),
            Some(Content::Map { entries, seen, key }) => match key.take() {
                None => {
                    let span = node.span;
                    let Value::Scalar(scalar) = node.value else {
                        self.broken = true;
                        report.add(Code::Unsupported, file, span, "a list or a map cannot be a key", None);
                        *key = Some(Key::Refused);
                        return;
                    };
                    let refused = scalar.plain && scalar.text == "<<";
                    if let Some(line) = seen.insert(scalar.text.clone(), span.line) {
                        self.broken = true;
                        let message = format!("the key `{}` is already set on line {line}", scalar.text);
                        let help = match (top, scalar.text.as_str()) {
                            (true, "apiVersion" | "kind") => {
                                "if another document begins here, write a line `---` above it"
                            }
                            _ => "keep one of the two; most readers would silently take the last",
                        };
                        // If a `---` is missing between two documents, every key is repeated. Report only the first.
                        if !(top && self.glued) {
                            report.add(Code::DuplicateKey, file, span, message, Some(help.into()));
                        }
                        self.glued |= top;
                    } else if refused {
                        self.broken = true;
                        let help = "write the fields out; aliases of single values work";
                        let message = "merge keys (`<<`) are YAML 1.1";
                        report.add(Code::Unsupported, file, span, message, Some(help.into()));
                    }
                    *key = Some(if refused { Key::Refused } else { Key::Good(scalar, span) });
                }
                Some(Key::Good(_, key_span)) if entries.len() == MAX_KEYS => {
                    if !self.broken {
                        let message = format!("more than {MAX_KEYS} keys in one map");
                        report.add(Code::TooMuch, file, key_span, message, None);
                    }
                    self.broken = true;
                }
                Some(Key::Good(key, key_span)) => entries.push(Entry { key, key_span, value: node }),
                Some(Key::Refused) => {}
            },
        }
    }

    /// Whether the tag marks a string. Every other tag is reported, except those for maps and lists.
    fn is_string_tag(&mut self, tag: Option<Cow<Tag>>, report: &mut Report) -> bool {
        let Some(tag) = tag else { return false };
        let non_specific = tag.handle.is_empty() && tag.suffix == "!";
        if non_specific || (tag.is_yaml_core_schema() && tag.suffix == "str") {
            return true;
        }
        if !(tag.is_yaml_core_schema() && matches!(tag.suffix.as_str(), "map" | "seq")) {
            self.broken = true;
            let message = format!("tags such as `{tag}` are not supported");
            let help = "remove the tag; quotes make a string".to_owned();
            report.add(Code::Unsupported, self.file, self.last, message, Some(help));
        }
        false
    }

    fn syntax_error(&self, error: &ScanError, report: &mut Report) {
        let (line, column) = (error.marker().line().max(1) + self.first_line as usize, error.marker().col());
        if let Some(slip) = slips::find(self.text, error.info(), line, column) {
            return self.slip(slip, report);
        }
        let (line, column) = (line as u32, column as u32 + 1);
        let span = Span { line, column, end_line: line, end_column: column + 1, ..Span::default() };
        report.add(Code::Syntax, self.file, span, format!("this is not YAML: {}", error.info()), None);
    }

    fn slip(&self, slip: Slip, report: &mut Report) {
        let (line, column, end_column) = (slip.line as u32, slip.column as u32, slip.end as u32);
        let span = Span { line, column, end_line: line, end_column, ..Span::default() };
        let code = if slip.is_tab { Code::Tab } else { Code::Syntax };
        report.add(code, self.file, span, slip.message, Some(slip.help));
    }
}

fn depth(node: &Node) -> usize {
    1 + match &node.value {
        Value::Scalar(_) => 0,
        Value::List(items) => items.iter().map(depth).max().unwrap_or(0),
        Value::Map(entries) => entries.iter().map(|entry| depth(&entry.value)).max().unwrap_or(0),
    }
}
