//! A wrong and a right example for every code, for `hafen explain CODE`.
//!
//! Input → output: `examples.txt`, whose first lines describe its format → examples by code. An example contains only
//! the documents that matter for the code. A test in `whatif` adds a Cluster and its nodes, and checks them.

use super::codes::Code;

const TEXT: &str = include_str!("../examples.txt");

/// The wrong or the right example of a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Which {
    Wrong,
    Right,
}

/// One example: its text, and options for the test that checks it.
#[derive(Debug, Clone, Copy)]
pub struct Example<'a> {
    pub text: &'a str,
    options: &'a str,
}

/// The example of a code.
pub fn find(code: Code, which: Which) -> Option<Example<'static>> {
    let word = match which {
        Which::Wrong => "wrong",
        Which::Right => "right",
    };
    let start = format!("{code} {word}");
    TEXT.split("\n== ").find_map(|section| {
        let (head, text) = section.split_once('\n')?;
        let options = head.strip_prefix(&start)?;
        Some(Example { text: text.trim_end_matches('\n'), options })
    })
}

impl Example<'_> {
    /// The example as `explain` prints it: indented. If the finding needs many copies of the document, a comment says
    /// how many.
    pub fn shown(&self) -> String {
        let mut text = String::new();
        for line in self.text.lines() {
            text += format!("    {line}").trim_end();
            text.push('\n');
        }
        if let Some(times) = self.option("times") {
            text += &format!("    # … {times} times, with other names\n");
        }
        text
    }

    /// The value of an option for the test; empty if the option has none.
    pub fn option(&self, name: &str) -> Option<&str> {
        let mut words = self.options.split_whitespace();
        words.by_ref().find(|word| *word == name)?;
        Some(words.next().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_example_is_left_over() {
        assert_eq!(TEXT.matches("\n== ").count(), Code::ALL.len() * 2);
    }
}
