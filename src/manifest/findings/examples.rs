//! A wrong and a right example for every code, for `hafen explain CODE`.
//!
//! The examples are in `examples.txt`, whose first lines describe its format. An example contains only the documents
//! that matter for the code. A test in `whatif` completes each example with a Cluster and its nodes, and validates the
//! result.

use super::codes::Code;

const EXAMPLES: &str = include_str!("../examples.txt");

/// Whether an example in `hafen explain` shows the mistake or the corrected manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExampleKind {
    Wrong,
    Right,
}

/// One example: its text, and options for the test that checks it.
#[derive(Debug, Clone, Copy)]
pub struct Example<'a> {
    pub text: &'a str,
    options: &'a str,
}

/// Looks up the wrong or the corrected example for a finding code in `examples.txt`.
pub fn find(code: Code, kind: ExampleKind) -> Option<Example<'static>> {
    let label = match kind {
        ExampleKind::Wrong => "wrong",
        ExampleKind::Right => "right",
    };
    let heading_prefix = format!("{code} {label}");
    EXAMPLES.split("\n== ").find_map(|section| {
        let (heading, text) = section.split_once('\n')?;
        let options = heading.strip_prefix(&heading_prefix)?;
        Some(Example { text: text.trim_end_matches('\n'), options })
    })
}

impl Example<'_> {
    /// The example as `explain` prints it: indented. If the finding needs many copies of the document, a comment says
    /// how many.
    pub fn format_indented(&self) -> String {
        let mut text = String::new();
        for line in self.text.lines() {
            text += format!("    {line}").trim_end();
            text.push('\n');
        }
        if let Some(repeat_count) = self.option("times") {
            text += &format!("    # … {repeat_count} times, with other names\n");
        }
        text
    }

    /// The value of a test option, such as `times`, in the example's heading in `examples.txt`. Returns `None` if the
    /// option is absent, and an empty string if it has no value.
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
    fn each_code_has_exactly_two_examples() {
        assert_eq!(EXAMPLES.matches("\n== ").count(), Code::ALL.len() * 2);
    }
}
