//! Identifies files that people mistake for a CIB: the output of Pacemaker's tools, and other configuration.
//!
//! If the input does not begin like XML, the error message uses this module to say what the input seems to be.

/// The description of each known format, and line prefixes that identify it. The first matching format wins. The order
/// matters, because `corosync.conf` also has lines that begin with `node`.
const NON_CIB_FORMATS: [(&str, &[&str]); 4] = [
    ("the output of `crm_mon`", &["Cluster Summary:", "Cluster name:", "Stack:"]),
    ("the output of `pcs config`", &["Cluster Name:", "Corosync Nodes:", "Pacemaker Nodes:", "pcs "]),
    ("`corosync.conf`, which has no resources", &["totem", "nodelist"]),
    ("a configuration in crmsh syntax", &["node ", "primitive ", "group ", "ms ", "clone ", "location ", "property "]),
];
/// How many lines at the start of a file are inspected to detect its format.
const MAX_FORMAT_DETECTION_LINES: usize = 200;

pub(super) fn describe_non_cib_format(text: &str) -> &'static str {
    match text.trim_start().chars().next() {
        None => return "an empty file",
        Some('{' | '[') => return "JSON",
        Some(_) => {}
    }
    let lines: Vec<&str> = text.lines().take(MAX_FORMAT_DETECTION_LINES).map(str::trim_start).collect();
    for (description, prefixes) in NON_CIB_FORMATS {
        if lines.iter().any(|line| prefixes.iter().any(|prefix| line.starts_with(prefix))) {
            return description;
        }
    }
    "plain text"
}

#[cfg(test)]
mod tests {
    use crate::{ImportError, import};
    use expect_test::expect;

    #[test]
    fn files_mistaken_for_a_cib_are_identified() {
        let texts = [
            ("\n", expect!["an empty file"]),
            ("{\"primitives\": []}", expect!["JSON"]),
            ("Cluster Summary:\n  * Stack: corosync\n", expect!["the output of `crm_mon`"]),
            ("Cluster Name: web\nCorosync Nodes:\n n1 n2\n", expect!["the output of `pcs config`"]),
            (
                "# a comment\ntotem {\n}\nnodelist {\n  node {\n  }\n}\n",
                expect!["`corosync.conf`, which has no resources"],
            ),
            (
                "node 1: n1\nprimitive vip IPaddr2 \\\n\tparams ip=192.0.2.10\n",
                expect!["a configuration in crmsh syntax"],
            ),
            ("Dear operator,", expect!["plain text"]),
        ];
        for (text, expected_description) in texts {
            let Err(ImportError::Other { what }) = import(text, None) else { panic!("taken for XML: {text}") };
            expected_description.assert_eq(what);
        }
    }
}
