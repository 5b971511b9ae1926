//! Rewrites the expressions that the engine would evaluate differently from a dialect, and offers no hook for.
//!
//! | dialect | written | evaluated | why |
//! |---|---|---|---|
//! | Ansible | `a < b` | `((a)\|_compare('<',b))` | the engine orders a text and a number without an error |
//! | Ansible | `a.b[c]` | `(a\|_get('b',c))` | a field of an undefined value is undefined, and not yet an error |
//! | MiniJinja | `{…}` | `({…}\|_sorted)` | released versions sorted the keys of maps |
//!
//! The engine's own lexer finds the tokens. The result remembers where each came from, for the positions of errors.

use super::TemplateSyntax;
use hafen_model::TemplateDialect;
use minijinja::machinery::{Token, parse, tokenize};
use minijinja::syntax::SyntaxConfig;
use std::ops::Range;

/// The most no-break spaces and the like that are accepted in the tags of one template. Each costs a pass of the lexer.
const MAX_UNUSUAL_SPACES: usize = 100;
/// The words at which an operand of a comparison ends.
const KEYWORDS: [&str; 8] = ["and", "or", "not", "if", "else", "in", "recursive", "as"];

/// The text that the engine compiles.
pub struct RewrittenTemplate {
    pub text: String,
    header_len: usize,
    /// For each token, its offset in `text` and its range in the written template. Empty if nothing was rewritten.
    origins: Vec<(usize, Range<usize>)>,
}

impl RewrittenTemplate {
    pub fn new(written: &str, syntax: &TemplateSyntax, config: &SyntaxConfig) -> Self {
        let header_len = syntax.header(written).len();
        let mut text = written[header_len..].to_owned();
        if syntax.dialect == TemplateDialect::Ansible && !text.is_ascii() {
            replace_unusual_spaces_in_tags(&mut text, config);
        }
        // A syntax error is best explained for the text as it is written.
        if parse(&text, "", config.clone()).is_err() {
            return Self { text, header_len, origins: Vec::new() };
        }
        let mut rewriter = Rewriter::new(&text, config);
        match syntax.dialect {
            TemplateDialect::MiniJinja => rewriter.sort_map_literals(),
            TemplateDialect::Ansible => {
                rewriter.rewrite_field_accesses();
                rewriter.rewrite_comparisons();
            }
        }
        rewriter.finish(header_len)
    }

    /// The range in the written template from which a range of `text` comes.
    pub fn written_range(&self, range: Range<usize>) -> Range<usize> {
        let origin_at = |offset: usize| {
            let index = self.origins.partition_point(|(start, _)| *start <= offset).checked_sub(1)?;
            Some(&self.origins[index].1)
        };
        let start = origin_at(range.start).map_or(range.start, |origin| origin.start);
        let end = origin_at(range.end.saturating_sub(1)).map_or(range.end, |origin| origin.end);
        self.header_len + start..self.header_len + end.max(start)
    }
}

/// Jinja2 accepts any white space in a tag, and the engine only that of ASCII. Byte offsets stay the same.
fn replace_unusual_spaces_in_tags(text: &mut String, config: &SyntaxConfig) {
    for _ in 0..MAX_UNUSUAL_SPACES {
        let last_token = tokenize(text, false, config.clone()).map_while(Result::ok).last();
        let Some(end) = last_token.map(|(_, span)| span.end_offset as usize) else { return };
        let rest = text[end..].trim_ascii_start();
        let Some(space) = rest.chars().next().filter(|c| c.is_whitespace()) else { return };
        let start = text.len() - rest.len();
        text.replace_range(start..start + space.len_utf8(), &" ".repeat(space.len_utf8()));
    }
}

/// A token, and what is written in its place.
struct EditedToken<'a> {
    token: Token<'a>,
    range: Range<usize>,
    before: String,
    replacement: Option<String>,
    after: String,
}

/// The comparison that is being read at one level of brackets.
#[derive(Default)]
struct Comparison {
    /// The index of its first token.
    start: usize,
    /// The index and the text of each operator.
    operators: Vec<(usize, &'static str)>,
}

struct Rewriter<'a> {
    text: &'a str,
    tokens: Vec<EditedToken<'a>>,
}

impl<'a> Rewriter<'a> {
    fn new(text: &'a str, config: &SyntaxConfig) -> Self {
        let mut tokens = Vec::new();
        for (token, span) in tokenize(text, false, config.clone()).map_while(Result::ok) {
            let range = span.start_offset as usize..span.end_offset as usize;
            tokens.push(EditedToken { token, range, before: String::new(), replacement: None, after: String::new() });
        }
        Self { text, tokens }
    }

    fn token(&self, index: usize) -> Option<&Token<'a>> {
        self.tokens.get(index).map(|edited| &edited.token)
    }

    fn previous(&self, index: usize) -> Option<&Token<'a>> {
        self.token(index.checked_sub(1)?)
    }

    /// Whether the token is the name of a field, a filter or a test, which may be spelled like a keyword.
    fn is_member_name(&self, index: usize) -> bool {
        match self.previous(index) {
            Some(Token::Dot | Token::Pipe | Token::Ident("is")) => true,
            Some(Token::Ident("not")) => matches!(self.previous(index - 1), Some(Token::Ident("is"))),
            _ => false,
        }
    }

    fn is_keyword(&self, index: usize) -> bool {
        let Some(Token::Ident(word)) = self.token(index) else { return false };
        matches!(self.previous(index), Some(Token::BlockStart))
            || (KEYWORDS.contains(word) && !self.is_member_name(index))
    }

    fn is_variable(&self, index: usize) -> bool {
        matches!(self.token(index), Some(Token::Ident(word)) if *word != "is")
            && !self.is_keyword(index)
            && !self.is_member_name(index)
    }

    fn sort_map_literals(&mut self) {
        for edited in &mut self.tokens {
            match edited.token {
                Token::BraceOpen => edited.before.push('('),
                Token::BraceClose => edited.after.push_str("|_sorted)"),
                _ => {}
            }
        }
    }

    fn rewrite_field_accesses(&mut self) {
        for root in 0..self.tokens.len() {
            if !self.is_variable(root) {
                continue;
            }
            let mut accesses = Vec::new();
            let mut next = root + 1;
            while let Some(last) = self.end_of_field_access(next) {
                accesses.push((next, last));
                next = last + 1;
            }
            // A method call and the target of an assignment need the access as it is written.
            if accesses.is_empty() || matches!(self.token(next), Some(Token::ParenOpen | Token::Assign)) {
                continue;
            }
            self.tokens[root].before.push('(');
            for (first, last) in accesses {
                let key = match self.tokens[last].token {
                    Token::Ident(name) => format!("'{name}'"),
                    Token::Int(number) => number.to_string(),
                    _ => String::new(),
                };
                self.tokens[first].replacement = Some(if first == root + 1 { "|_get(" } else { "," }.to_owned());
                self.tokens[last].replacement = Some(key);
            }
            self.tokens[next - 1].after.push_str("))");
        }
    }

    /// If `.name`, `.0` or `[key]` begins at this token, the index of its last token. A slice does not count.
    fn end_of_field_access(&self, first: usize) -> Option<usize> {
        match self.token(first)? {
            Token::Dot => return Some(first + 1),
            Token::BracketOpen => {}
            _ => return None,
        }
        let mut depth = 0;
        for (index, edited) in self.tokens.iter().enumerate().skip(first + 1) {
            match edited.token {
                Token::BracketClose if depth == 0 => return Some(index),
                Token::Colon | Token::Comma if depth == 0 => return None,
                Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => depth += 1,
                Token::BracketClose | Token::ParenClose | Token::BraceClose => depth -= 1,
                _ => {}
            }
        }
        None
    }

    fn rewrite_comparisons(&mut self) {
        let mut enclosing_comparisons = Vec::new();
        let mut comparison = Comparison::default();
        for index in 0..self.tokens.len() {
            let next_comparison = Comparison { start: index + 1, operators: Vec::new() };
            let token = &self.tokens[index].token;
            if let Some(operator) = comparison_operator(token) {
                // After `is`, an operator is the name of a test.
                if !self.is_member_name(index) {
                    comparison.operators.push((index, operator));
                }
            } else if matches!(token, Token::BracketOpen | Token::ParenOpen | Token::BraceOpen) {
                enclosing_comparisons.push(std::mem::replace(&mut comparison, next_comparison));
            } else if matches!(token, Token::BracketClose | Token::ParenClose | Token::BraceClose) {
                let enclosing = enclosing_comparisons.pop().unwrap_or_default();
                self.rewrite_comparison(std::mem::replace(&mut comparison, enclosing), index);
            } else if is_separator(token) || self.is_keyword(index) {
                self.rewrite_comparison(std::mem::replace(&mut comparison, next_comparison), index);
            }
        }
    }

    /// Rewrites a comparison that ends before the token `end`.
    fn rewrite_comparison(&mut self, comparison: Comparison, end: usize) {
        let Some(&(first_operator, _)) = comparison.operators.first() else { return };
        // `a == b in c` is one chain, which only the engine evaluates correctly.
        if matches!(self.previous(comparison.start), Some(Token::Ident("in")))
            || matches!(self.token(end), Some(Token::Ident("in" | "not")))
        {
            return;
        }
        self.tokens[comparison.start].before.insert_str(0, "((");
        for (index, operator) in comparison.operators {
            let opening = if index == first_operator { ")|_compare(" } else { "," };
            self.tokens[index].replacement = Some(format!("{opening}'{operator}',"));
        }
        self.tokens[end - 1].after.push_str("))");
    }

    fn finish(self, header_len: usize) -> RewrittenTemplate {
        let mut text = String::with_capacity(self.text.len());
        let mut origins = Vec::new();
        let mut copied_len = 0;
        for EditedToken { range, before, replacement, after, .. } in self.tokens {
            let start = range.start.max(copied_len);
            let end = range.end.max(start);
            text.push_str(&self.text[copied_len..start]);
            origins.push((text.len(), range));
            text.extend([&before, replacement.as_deref().unwrap_or(&self.text[start..end]), &after]);
            copied_len = end;
        }
        text.push_str(&self.text[copied_len..]);
        RewrittenTemplate { text, header_len, origins }
    }
}

fn comparison_operator(token: &Token<'_>) -> Option<&'static str> {
    Some(match token {
        Token::Eq => "==",
        Token::Ne => "!=",
        Token::Lt => "<",
        Token::Lte => "<=",
        Token::Gt => ">",
        Token::Gte => ">=",
        _ => return None,
    })
}

fn is_separator(token: &Token<'_>) -> bool {
    matches!(
        token,
        Token::Comma
            | Token::Colon
            | Token::Assign
            | Token::VariableStart
            | Token::VariableEnd
            | Token::BlockStart
            | Token::BlockEnd
    )
}
