//! Prints a problem for people: its cause first, then one labelled line for each further part.

use hafen_api::report::text::join_first_names;
use hafen_api::types::ProblemView;
use hafen_model::compat::split_quoted_output;

/// The cause of a problem, without the output that it quotes.
pub fn first_line(problem: &ProblemView) -> &str {
    split_quoted_output(&problem.what).0
}

/// The lines below [`first_line`], each with `indent` before it.
pub fn format_details(problem: &ProblemView, indent: &str) -> String {
    let mut text = format_evidence(problem, indent);
    if let Some(next_step) = &problem.next {
        text += &format!("{indent}Next: {next_step}\n");
    }
    text
}

/// A problem without its next step, for the message of an error.
pub fn format_description(problem: &ProblemView) -> String {
    format!("{}\n{}", first_line(problem), format_evidence(problem, "  "))
}

/// A list of problems, to stand below a heading.
pub fn format_list(problems: &[ProblemView]) -> String {
    let mut text = String::new();
    for problem in problems {
        text += &format!("  {}\n{}", first_line(problem), format_details(problem, "    "));
    }
    text
}

fn format_evidence(problem: &ProblemView, indent: &str) -> String {
    let mut text = String::new();
    if let (_, Some(output)) = split_quoted_output(&problem.what) {
        text += &format!("{indent}Output: {output}\n");
    }
    if let Some(names) = join_first_names(&problem.affects) {
        text += &format!("{indent}Affected: {names}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn each_part_of_a_problem_has_its_own_line() {
        let problem = ProblemView {
            what: "start of db on n1 failed: db.service exited with status 3. Output: no such table".into(),
            affects: vec!["web".into(), "ip".into()],
            next: Some("`hafen cleanup db`".into()),
            ..ProblemView::default()
        };
        expect![[r#"
              start of db on n1 failed: db.service exited with status 3
                Output: no such table
                Affected: ip and web
                Next: `hafen cleanup db`
            end"#]]
        .assert_eq(&(format_list(&[problem]) + "end"));
    }
}
