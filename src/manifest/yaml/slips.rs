//! Finds the slip of the pen behind a syntax error.
//!
//! Input → output: a text, and what a parser said where it gave up → a [`Slip`]: the place to change, what is wrong
//! there, and what to write. None: only the parser's words are known.
//!
//! A parser often notices a slip in the next line, so the lines above are looked at too. Whatever is decided here, the
//! text is no YAML: nothing in this file changes what a valid text means.

use hafen_model::text::suggest;

/// A slip of the pen. Lines and columns count from 1, columns in characters; the end is exclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slip {
    pub line: usize,
    pub column: usize,
    pub end: usize,
    pub is_tab: bool,
    pub message: String,
    pub help: String,
}

/// Characters that cannot begin a text without quotes.
const SIGNS: &str = "@%`,]}|>?*&!";
/// `---` in a line of its own ends a document.
const MARK: &str = "---";

/// Finds the slip behind the words `info` of the parser, which stopped at `line` (from 1) and `column` (from 0).
pub fn find(text: &str, info: &str, line: usize, column: usize) -> Option<Slip> {
    let lines: Vec<&str> = text.lines().collect();
    let last = (0..lines.len()).rev().find(|at| is_real(lines[*at]))?;
    // At the end of the text the parser names a place behind it.
    let (at, column) = if line > last + 1 { (last, width(lines[last])) } else { (line.max(1) - 1, column) };
    let text = Text { lines };
    let is_flow = ["flow", "',' or", "illegal placement"].iter().any(|word| info.contains(word));
    match info {
        _ if info.contains("tab") => text.tab(at),
        _ if info.contains("valid YAML whitespace") => text.tab_behind_sign(at),
        _ if info.contains("unknown anchor") => text.alias(at, column),
        _ if info.contains("escape") || info.contains("hexadecimal") => text.escape(at, column),
        _ if info.contains("trailing content") => text.behind_quote(at, column),
        _ if info.contains("quoted scalar") => text.open_quote(at, column),
        _ if is_flow => text.bracket(at, column),
        _ if info.contains("simple key") => text.above(at, 3),
        _ if info.contains("mapping values") => {
            text.second_colon(at, column).or_else(|| text.above(at, 2)).or_else(|| Some(text.indented(at)))
        }
        _ if info.contains("expected key") || info.contains("block collection") => {
            text.behind_bracket(at, column).or_else(|| text.above(at, 1)).or_else(|| Some(text.indented(at)))
        }
        _ if info.contains("block sequence entries") => text.list_behind_key(at, column),
        _ => text.sign(at, column),
    }
}

/// Says why the alias at this place has no target. None: the alias is inside its own target.
pub fn alias(text: &str, line: usize, column: usize) -> Option<Slip> {
    Text { lines: text.lines().collect() }.alias(line.max(1) - 1, column)
}

struct Text<'a> {
    lines: Vec<&'a str>,
}

impl<'a> Text<'a> {
    fn line(&self, at: usize) -> &'a str {
        self.lines.get(at).copied().unwrap_or_default()
    }

    /// The line from a column on, without a comment and space at its end.
    fn rest(&self, at: usize, column: usize) -> &'a str {
        let rest = from(self.line(at), column);
        rest.find(" #").map_or(rest, |end| &rest[..end]).trim_end()
    }

    fn slip(&self, at: usize, column: usize, length: usize, message: String, help: String) -> Slip {
        let (line, column) = (at + 1, column + 1);
        Slip { line, column, end: column + length.max(1), is_tab: false, message, help }
    }

    /// The line up to a column.
    fn before(&self, at: usize, column: usize) -> &'a str {
        let line = self.line(at);
        &line[..line.len() - from(line, column).len()]
    }

    /// A slip that is about everything in a line.
    fn whole(&self, at: usize, message: String, help: String) -> Slip {
        let indent = indent(self.line(at));
        self.slip(at, indent, width(self.rest(at, indent)), message, help)
    }

    /// The line above that is not empty and no comment.
    fn previous(&self, at: usize) -> Option<usize> {
        (0..at).rev().find(|above| is_real(self.line(*above)))
    }

    fn tab(&self, at: usize) -> Option<Slip> {
        // For a tab in front of a text's second line, the parser names the first line.
        (at.saturating_sub(1)..=at + 1).find_map(|at| {
            let line = self.line(at);
            let space = &line[..indent(line)];
            let column = space.find('\t').filter(|_| space.len() < line.len())?;
            let slip = self.slip(at, column, 1, "a tab in the indentation".to_owned(), "indent with spaces".to_owned());
            Some(Slip { is_tab: true, ..slip })
        })
    }

    fn tab_behind_sign(&self, at: usize) -> Option<Slip> {
        let line = self.line(at);
        let sign = [":\t", "-\t"].iter().find_map(|pair| line.find(pair))?;
        let (column, message) = (width(&line[..=sign]), format!("a tab behind `{}`", &line[sign..=sign]));
        Some(Slip { is_tab: true, ..self.slip(at, column, 1, message, "write a space instead".to_owned()) })
    }

    fn alias(&self, at: usize, column: usize) -> Option<Slip> {
        let word = from(self.line(at), column);
        let name = word.strip_prefix('*')?.split([' ', '\t', ',', ']', '}']).next().unwrap_or_default();
        let anchors = |at: usize| {
            let words = self.line(at).split([' ', '\t', ',', '[', ']', '{', '}']);
            words.filter_map(|word| word.strip_prefix('&')).filter(|name| !name.is_empty())
        };
        let has = |at: &usize| anchors(*at).any(|anchor| anchor == name);
        let slip = |message: String, help: String| Some(self.slip(at, column, width(name) + 1, message, help));
        let start = (0..=at).rev().find(|line| self.line(*line).starts_with(MARK)).unwrap_or(0);
        let end = (at + 1..self.lines.len()).find(|line| self.line(*line).starts_with(MARK));
        let end = end.unwrap_or(self.lines.len());
        if (start..=at).any(|line| has(&line)) {
            return None;
        }
        if let Some(below) = (at + 1..end).find(has) {
            let message = format!("the anchor `{name}` is only set in line {}", below + 1);
            return slip(message, "set it where the value is written first, and use `*` below it".to_owned());
        }
        if let Some(other) = (0..self.lines.len()).find(has) {
            let message = format!("the anchor `{name}` is in another document, in line {}", other + 1);
            return slip(message, format!("an anchor ends with its document, at `{MARK}`: write the value out"));
        }
        let known: Vec<&str> = (start..=at).flat_map(anchors).collect();
        match suggest::nearest(name, known) {
            Some(near) => slip(format!("there is no anchor `{name}`"), format!("did you mean `*{near}`?")),
            None => self.sign(at, column),
        }
    }

    /// A sign at the beginning of a text that needs quotes.
    fn sign(&self, at: usize, column: usize) -> Option<Slip> {
        let indent = indent(self.line(at));
        if ["{%", "{{"].iter().any(|start| from(self.line(at), indent).starts_with(start)) {
            let message = "this is a line of a template".to_owned();
            return Some(self.whole(at, message, "commit what the template makes, not the template".to_owned()));
        }
        let (text, is_inside) = (self.rest(at, column), self.open_bracket(at, column).is_some());
        let sign = text.chars().next().filter(|sign| SIGNS.contains(*sign))?;
        let is_value = self.before(at, column).trim_end().ends_with([':', '-']);
        if matches!(sign, ',' | ']' | '}') && (is_inside || !is_value) {
            return Some(self.slip(at, column, 1, format!("a `{sign}` too many"), "remove it".to_owned()));
        }
        let text = if is_inside { text.split([',', ']', '}']).next()?.trim_end() } else { text };
        let (name, help) = match sign {
            '`' => ("a backtick".to_owned(), "write it in single quotes".to_owned()),
            _ => (format!("`{sign}`"), format!("write `{}`", quoted(text))),
        };
        Some(self.slip(at, column, width(text), format!("a text that begins with {name} needs quotes"), help))
    }

    /// An escape that does not exist, in the text in double quotes that begins here.
    fn escape(&self, first: usize, column: usize) -> Option<Slip> {
        for at in first..self.lines.len() {
            let start = if at == first { column + 1 } else { 0 };
            let line: Vec<char> = self.line(at).chars().collect();
            let mut place = start;
            while let Some(c) = line.get(place) {
                match (c, line.get(place + 1)) {
                    ('"', _) => return None,
                    ('\\', Some(next)) => match escape(&line[place..]) {
                        Ok(length) => place += length,
                        Err(length) => {
                            let word: String = line[place..].iter().take(length).collect();
                            let (message, help) = match next {
                                'u' | 'U' if length > 2 => (
                                    format!("`{word}` is half of a character"),
                                    "write both halves, such as `\\ud83d\\ude00`, or the character itself",
                                ),
                                _ => (
                                    format!("there is no escape `{word}`"),
                                    "in double quotes write `\\\\` for a backslash, or use single quotes",
                                ),
                            };
                            return Some(self.slip(at, place, length, message, help.to_owned()));
                        }
                    },
                    (_, _) => place += 1,
                }
            }
        }
        None
    }

    /// Text behind a quote that closes a value.
    fn behind_quote(&self, at: usize, column: usize) -> Option<Slip> {
        let before = self.before(at, column);
        let quote = before.chars().rev().find(|c| matches!(c, '"' | '\''))?;
        let is_odd = |text: &str| text.matches(quote).count() % 2 == 1;
        if is_odd(before) {
            // This quote should open a text, but it closes one from above.
            let above = (0..at).rev().find(|above| is_odd(self.line(*above)))?;
            return self.open_quote(above, width(self.line(above).split(quote).next()?));
        }
        let rest = width(self.rest(at, column));
        let message = format!("the text ends at the `{quote}` before this");
        let help = match quote {
            '\'' => "in single quotes write `''` for an apostrophe, or use double quotes",
            _ => "put the whole value in single quotes",
        };
        Some(self.slip(at, column, rest, message, help.to_owned()))
    }

    fn open_quote(&self, at: usize, column: usize) -> Option<Slip> {
        let text = self.rest(at, column);
        let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let (message, help) = if text.len() > 2 && text.ends_with("\\\"") {
            ("`\\\"` does not close this text", "write `\\\\` for a backslash, or use single quotes".to_owned())
        } else {
            ("this quote is not closed", format!("write `{quote}` at the end of the text"))
        };
        Some(self.slip(at, column, width(text), message.to_owned(), help))
    }

    /// The innermost bracket that is open at this place: its line, column and sign.
    fn open_bracket(&self, at: usize, column: usize) -> Option<(usize, usize, char)> {
        let start = (0..at).rev().find(|line| self.line(*line).starts_with(MARK)).unwrap_or(0);
        let mut open = Vec::new();
        for line in start..=at {
            let (mut quote, mut before) = (None, ':');
            let end = if line == at { column } else { usize::MAX };
            let mut spaced = true;
            for (place, c) in self.line(line).chars().enumerate().take(end) {
                let begins = matches!(before, ',' | '[' | '{') || (spaced && matches!(before, ':' | '-'));
                match (quote, c) {
                    (Some(open), _) if open == c => quote = None,
                    (Some(_), _) => {}
                    (None, '"' | '\'') if begins => quote = Some(c),
                    (None, '#') if spaced => break,
                    (None, '[' | '{') if begins => open.push((line, place, c)),
                    (None, ']' | '}') => drop(open.pop()),
                    (None, _) => {}
                }
                spaced = c.is_whitespace();
                before = if spaced { before } else { c };
            }
        }
        open.pop()
    }

    /// A bracket that is not closed, or a comma that is missing in it.
    fn bracket(&self, at: usize, column: usize) -> Option<Slip> {
        let (line, place, sign) = self.open_bracket(at, column)?;
        let comma = |at: usize, column: usize, length: usize| {
            let help = "write `,` between two values".to_owned();
            Some(self.slip(at, column, length, "a comma is missing".to_owned(), help))
        };
        if line == at && column < width(self.line(at)) {
            if let Some(other) = self.rest(at, column).chars().next().filter(|c| matches!(c, ']' | '}')) {
                let help = "close every bracket with one of its own kind".to_owned();
                return Some(self.slip(at, column, 1, format!("`{other}` does not close `{sign}`"), help));
            }
            let word = self.before(at, column).rsplit([' ', ',', '[', '{']).next().unwrap_or_default();
            return comma(at, column.saturating_sub(width(word)), width(word));
        }
        let is_inside = line < at && indent(self.line(at)) > indent(self.line(line));
        let above = self.previous(at).map(|above| (above, self.rest(above, 0))).filter(|_| is_inside);
        if let Some((above, text)) = above.filter(|(_, text)| !text.ends_with([',', '[', '{', ':'])) {
            return comma(above, width(text), 1);
        }
        let close = if sign == '[' { ']' } else { '}' };
        let message = format!("this `{sign}` is not closed");
        Some(self.slip(line, place, 1, message, format!("write `{close}` behind its last value")))
    }

    /// Text behind a closed bracket.
    fn behind_bracket(&self, at: usize, column: usize) -> Option<Slip> {
        let before = self.before(at, column);
        let value = before.find(": ").or(before.find("- ")).filter(|_| before.ends_with([']', '}']))? + 2;
        let column = width(&before[..value]);
        let text = self.rest(at, column);
        let message = "a text that begins with a bracket needs quotes".to_owned();
        Some(self.slip(at, column, width(text), message, format!("write `{}`", quoted(text))))
    }

    /// A value with a `:` in it that would make it a key.
    fn second_colon(&self, at: usize, column: usize) -> Option<Slip> {
        let before = self.before(at, column);
        let column = width(&before[..before.find(": ")? + 2]);
        let text = self.rest(at, column);
        let message = "a text with `: ` in it, or with `:` at its end, needs quotes".to_owned();
        Some(self.slip(at, column, width(text), message, format!("write `{}`", quoted(text))))
    }

    fn list_behind_key(&self, at: usize, column: usize) -> Option<Slip> {
        let text = self.rest(at, column);
        let item = text.strip_prefix("- ").filter(|_| self.line(at).contains(": "))?;
        let help = format!("write `{text}` in the next line, or `[{item}]` here");
        Some(self.slip(at, column, width(text), "a list cannot begin behind a key".to_owned(), help))
    }

    /// The slip in this line, or in one of the lines above; `most`: how many lines to look at.
    fn above(&self, at: usize, most: usize) -> Option<Slip> {
        let here = is_real(self.line(at)).then_some(at).or_else(|| self.previous(at));
        std::iter::successors(here, |at| self.previous(*at)).take(most).find_map(|at| self.line_slip(at))
    }

    fn line_slip(&self, at: usize) -> Option<Slip> {
        let line = self.line(at);
        let text = self.rest(at, indent(line));
        let say = |message: String, help: String| Some(self.whole(at, message, help));
        if text == "=======" {
            let help = "keep one of the two sides, and remove the lines that git wrote".to_owned();
            return say("a merge conflict that is not resolved".to_owned(), help);
        }
        if text.starts_with("//") {
            return say("`//` does not begin a comment".to_owned(), "write `#`".to_owned());
        }
        if text.len() > 1 && text.chars().all(|c| c == '-') && line.trim_end() != MARK {
            let help = format!("write `{MARK}` at the beginning of the line");
            return say("this does not separate documents".to_owned(), help);
        }
        if let Some(rest) = line.strip_prefix("--- ").map(str::trim).filter(|rest| !rest.starts_with(['#', '{', '['])) {
            return say(format!("`{MARK}` needs a line of its own"), format!("write `# {rest}` in the next line"));
        }
        if text.starts_with("{%") || text.starts_with("{{") {
            return self.sign(at, indent(line));
        }
        let is_item = text.starts_with("- ");
        let word = text.strip_prefix("- ").unwrap_or(text).trim_start();
        let has_key = word.contains(": ") || word.ends_with(':');
        if let Some(item) = word.strip_prefix('-').filter(|item| !has_key && !item.starts_with([' ', '-'])) {
            return say("a space is missing behind `-`".to_owned(), format!("write `- {item}`"));
        }
        if has_key || word.starts_with(['"', '\'', '[', ']', '{', '}', '-']) {
            return None;
        }
        let is_key = |key: &str| !key.is_empty() && key.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c));
        let field = word.split_once(':').filter(|(key, value)| is_key(key) && !value.starts_with("//"));
        if let Some((key, value)) = field {
            return say(format!("a space is missing behind `{key}:`"), format!("write `{key}: {value}`"));
        }
        if is_item {
            return None;
        }
        let pair = word.split_once('=').or_else(|| word.split_once(' ')).map(|(key, value)| (key.trim(), value.trim()));
        let help = match pair.filter(|(key, value)| is_key(key) && !value.is_empty()) {
            Some((key, value)) => format!("write `{key}: {value}`"),
            None => "write `KEY: VALUE`, or indent a text that goes on deeper than its key".to_owned(),
        };
        say("there is no `:` in this line".to_owned(), help)
    }

    fn indented(&self, at: usize) -> Slip {
        let help = match self.previous(at) {
            Some(above) => format!("begin it in the same column as line {}, or as another line above it", above + 1),
            None => "begin it in the first column".to_owned(),
        };
        self.whole(at, "this line is indented differently from its neighbours".to_owned(), help)
    }
}

/// The length of the escape at the beginning of these characters. Err: there is no such escape; the length of what is
/// wrong.
fn escape(text: &[char]) -> Result<usize, usize> {
    let digits = match text.get(1) {
        Some('x') => 2,
        Some('u') => 4,
        Some('U') => 8,
        Some(c) if "0abtnvfre \"/\\N_LP\t".contains(*c) => return Ok(2),
        Some(_) | None => return Err(2),
    };
    let value = |from: usize| {
        let word: String = text.get(from..from + digits)?.iter().collect();
        u32::from_str_radix(&word, 16).ok()
    };
    let length = 2 + digits;
    let is_followed = || text.get(length..length + 2) == Some(&['\\', 'u']);
    match value(2) {
        None => Err(2),
        Some(0xD800..0xDC00) if is_followed() && matches!(value(length + 2), Some(0xDC00..0xE000)) => Ok(2 * length),
        Some(code) => char::from_u32(code).map_or(Err(length), |_| Ok(length)),
    }
}

/// Whether a line has more than space and a comment.
fn is_real(line: &str) -> bool {
    !matches!(line.trim_start().chars().next(), None | Some('#'))
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// The number of spaces and tabs at the beginning of a line.
fn indent(line: &str) -> usize {
    line.len() - line.trim_start_matches([' ', '\t']).len()
}

/// A line from a column on.
fn from(line: &str, column: usize) -> &str {
    line.char_indices().nth(column).map_or("", |(place, _)| &line[place..])
}

/// A text in quotes that change nothing in it.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
