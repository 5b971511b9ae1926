//! Shortens the output of a program that failed, and keeps the cause of the failure.
//!
//! Programs have no common format for errors, but they have habits. The last line often says only that the program has
//! failed, and the first error is the cause. Within a long line, the subject comes first and the cause last. So lines
//! are chosen by their content, and a line loses its middle, never its end.
//!
//! Remove secrets before calling [`summarize`] or [`shorten`]: a secret that was cut in two is not found any more.

use std::collections::BTreeSet;

/// An OCF agent states the cause of its failure in a line with this prefix (`ocf_exit_reason` in ocf-shellfuncs).
const EXIT_REASON_PREFIX: &str = "ocf-exit-reason:";
/// Words that mark a line as an error, in lower case.
const ERROR_WORDS: [&str; 22] = [
    "error",
    "fail",
    "fatal",
    "emerg",
    "alert",
    "panic",
    "exception",
    "cannot",
    "can't",
    "could not",
    "couldn't",
    "unable",
    "invalid",
    "unknown",
    "missing",
    "denied",
    "refused",
    "no such",
    "not found",
    "not exist",
    "in use",
    "no space",
];
/// How programs mark lines that report no failure, whatever words they contain.
const HARMLESS_LEVELS: [&str; 7] = ["INFO:", "DEBUG:", "WARNING:", "[NOTICE]", "[WARNING]", "[notice]", "[warn]"];
/// How programs point to their help after an error.
const HELP_HINTS: [&str; 2] = ["use '-h'", "--help' for more"];
/// Words of a last error that says only that the program gives up, in lower case.
const CLOSING_WORDS: [&str; 6] = ["exiting", "aborting", "giving up", "test failed", "errors found", "terminating"];
/// The number of lines that a summary has at most, apart from a heading.
const MAX_SUMMARY_LINES: usize = 3;
/// A summary keeps this many lines even if they must be shortened, because it is seldom certain which one is the cause.
const MIN_SUMMARY_LINES: usize = 2;
/// A part of a text that is shorter than this says nothing any more.
const MIN_PART_CHARS: usize = 50;
/// What stands for the middle of a line.
const ELLIPSIS: &str = " … ";
/// A cut moves by at most this many characters to reach the end of a word.
const MAX_PARTIAL_WORD_CHARS: usize = 15;
/// What stands between two lines of output that are written as one.
const LINE_SEPARATOR: &str = "; ";

/// One line of at most `max_chars` characters that says why a program failed. If the first line of the output ends with
/// a colon, it is a heading, and is always kept.
pub fn summarize(output: &str, max_chars: usize) -> String {
    let lines: Vec<&str> = meaningful_lines(output).into_iter().map(without_time_stamp).collect();
    if let [heading, rest @ ..] = lines.as_slice()
        && heading.ends_with(':')
        && !rest.is_empty()
    {
        let heading = shorten(heading, max_chars * 2 / 3);
        let rest = summarize_lines(rest, max_chars.saturating_sub(char_count(&heading) + 1));
        return format!("{heading} {rest}");
    }
    summarize_lines(&lines, max_chars)
}

/// The last `count` lines of an output, after the earlier lines that are likely to name the cause. No line is
/// shortened.
pub fn cause_and_last_lines(output: &str, count: usize) -> Vec<&str> {
    let lines = meaningful_lines(output);
    let mut positions: BTreeSet<usize> = likely_causes(&lines).into_iter().collect();
    positions.extend(lines.len().saturating_sub(count)..lines.len());
    if lines.first().is_some_and(|line| line.ends_with(':')) {
        positions.insert(0);
    }
    positions.into_iter().map(|position| lines[position]).collect()
}

/// Writes several lines of output as one. A line that ends with a colon or a full stop needs no separator.
pub fn join(lines: &[&str]) -> String {
    let mut text = String::new();
    for line in lines {
        if !text.is_empty() {
            text.push_str(if text.ends_with([':', '.']) { " " } else { LINE_SEPARATOR });
        }
        text.push_str(without_exit_reason_prefix(line));
    }
    text
}

/// Shortens a text to `max_chars` characters. If it consists of several lines that were joined, the longest of them
/// lose their middles.
pub fn shorten(text: &str, max_chars: usize) -> String {
    if char_count(text) <= max_chars {
        return text.to_owned();
    }
    let parts: Vec<&str> = text.split(LINE_SEPARATOR).collect();
    shorten_parts(&parts, max_chars).unwrap_or_else(|| remove_middle(text, max_chars))
}

/// Joins the parts, of which the longest lose their middles. None if too little of each would remain.
fn shorten_parts(parts: &[&str], max_chars: usize) -> Option<String> {
    let available_chars = max_chars.saturating_sub(parts.len().saturating_sub(1) * LINE_SEPARATOR.len());
    for part_chars in (MIN_PART_CHARS..=available_chars).rev() {
        if parts.iter().map(|part| char_count(part).min(part_chars)).sum::<usize>() <= available_chars {
            let parts: Vec<String> = parts.iter().map(|part| remove_middle(part, part_chars)).collect();
            return Some(parts.join(LINE_SEPARATOR));
        }
    }
    None
}

fn summarize_lines(lines: &[&str], max_chars: usize) -> String {
    let mut positions = likely_causes(lines);
    // The words of an error may be unknown, so the last lines fill the remaining room.
    for position in (0..lines.len()).rev().filter(|position| !is_harmless(lines[*position])) {
        if positions.len() < MAX_SUMMARY_LINES && !positions.iter().any(|chosen| is_repeat(lines, *chosen, position)) {
            positions.push(position);
        }
    }
    if positions.is_empty()
        && let Some(last_line) = lines.last()
    {
        return shorten(&format!("no error message{LINE_SEPARATOR}last output: {last_line}"), max_chars);
    }
    while let [_, .., last] = positions[..]
        && (positions.len() > MIN_SUMMARY_LINES || is_closing_remark(lines[last]))
        && char_count(&join_lines(lines, &positions)) > max_chars
    {
        positions.pop();
    }
    let text = join_lines(lines, &positions);
    if char_count(&text) <= max_chars {
        return text;
    }
    // A line may itself consist of joined lines. If there is no room for all those parts, one cut across the lines
    // would show the start of one as if it belonged to the end of another.
    let parts: Vec<&str> = text.split(LINE_SEPARATOR).collect();
    shorten_parts(&parts, max_chars)
        .or_else(|| shorten_parts(&lines_at(lines, &positions), max_chars))
        .unwrap_or_else(|| remove_middle(&text, max_chars))
}

/// The positions of the lines that are likely to name the cause, the most likely first.
fn likely_causes(lines: &[&str]) -> Vec<usize> {
    let exit_reason = lines.iter().rposition(|line| line.starts_with(EXIT_REASON_PREFIX));
    let first_error = lines.iter().position(|line| is_error(line));
    let last_error = lines.iter().rposition(|line| is_error(line));
    let mut positions = Vec::new();
    for position in [exit_reason, first_error, last_error].into_iter().flatten() {
        if !positions.iter().any(|chosen| is_repeat(lines, *chosen, position)) {
            positions.push(position);
        }
    }
    positions
}

/// Whether two lines say the same. OCF agents often print their exit reason a second time, as a log line.
fn is_repeat(lines: &[&str], chosen: usize, candidate: usize) -> bool {
    let chosen_text = without_exit_reason_prefix(lines[chosen]);
    let candidate_text = without_exit_reason_prefix(lines[candidate]);
    candidate_text == chosen_text || candidate_text.ends_with(&format!(": {chosen_text}"))
}

fn is_error(line: &str) -> bool {
    let lower_case_line = line.to_ascii_lowercase();
    !is_harmless(line) && ERROR_WORDS.iter().any(|word| lower_case_line.contains(word))
}

fn is_closing_remark(line: &str) -> bool {
    let lower_case_line = line.to_ascii_lowercase();
    CLOSING_WORDS.iter().any(|word| lower_case_line.contains(word))
}

/// A log line without the date and the time at its start, such as `Dec 26 19:56:45` or `2026/12/26 19:57:02`. The
/// failure has a time of its own.
fn without_time_stamp(line: &str) -> &str {
    let mut rest = line;
    for _ in 0..3 {
        let Some((word, after_word)) = rest.split_once(' ') else { break };
        rest = after_word.trim_start();
        let is_time = word.matches(':').count() == 2 && word.chars().all(|c| c.is_ascii_digit() || ":.,".contains(c));
        if is_time {
            return rest;
        }
        if word.len() != "Dec".len() && !word.starts_with(|c: char| c.is_ascii_digit()) {
            break;
        }
    }
    line
}

/// Whether a line is a progress message, a frame of a stack trace or a pointer to the help.
fn is_harmless(line: &str) -> bool {
    let is_stack_frame = line.starts_with("at ") || line.starts_with("File \"");
    is_stack_frame || HARMLESS_LEVELS.iter().chain(&HELP_HINTS).any(|marker| line.contains(marker))
}

/// The chosen lines, in the order in which the program has printed them.
fn lines_at<'a>(lines: &[&'a str], positions: &[usize]) -> Vec<&'a str> {
    let positions: BTreeSet<&usize> = positions.iter().collect();
    positions.into_iter().map(|position| without_exit_reason_prefix(lines[*position])).collect()
}

fn join_lines(lines: &[&str], positions: &[usize]) -> String {
    join(&lines_at(lines, positions))
}

fn without_exit_reason_prefix(line: &str) -> &str {
    line.strip_prefix(EXIT_REASON_PREFIX).unwrap_or(line).trim_start()
}

/// The lines that may name a cause. Those of a Python traceback do not, except for the error at its end.
fn meaningful_lines(output: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_in_frame = false;
    for line in output.lines() {
        let text = line.trim();
        // A frame is a line with the position, followed by indented lines with the code.
        is_in_frame =
            (text.starts_with("File \"") && text.contains("\", line ")) || (is_in_frame && line.starts_with(' '));
        let is_underline_or_empty = text.chars().all(|character| matches!(character, '^' | '~'));
        if !is_in_frame && !is_underline_or_empty && text != "Traceback (most recent call last):" {
            lines.push(text);
        }
    }
    lines
}

/// Replaces the middle of a text with an ellipsis, between words if possible. Two thirds of what remains are its end.
fn remove_middle(text: &str, max_chars: usize) -> String {
    let length = char_count(text);
    if length <= max_chars {
        return text.to_owned();
    }
    let Some(kept_chars) = max_chars.checked_sub(char_count(ELLIPSIS)) else { return String::new() };
    let start: String = text.chars().take(kept_chars / 3).collect();
    let end: String = text.chars().skip(length - (kept_chars - kept_chars / 3)).collect();
    let start = match start.rsplit_once(' ') {
        Some((words, partial_word)) if char_count(partial_word) <= MAX_PARTIAL_WORD_CHARS => words,
        Some(_) | None => &start,
    };
    let end = match end.split_once(' ') {
        Some((partial_word, words)) if char_count(partial_word) <= MAX_PARTIAL_WORD_CHARS => words,
        Some(_) | None => &end,
    };
    format!("{}{ELLIPSIS}{}", start.trim_end(), end.trim_start())
}

fn char_count(text: &str) -> usize {
    text.chars().count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    /// The outputs of failed programs, in the formats of nginx, Filesystem, virsh, HAProxy, Python, Java and a fence
    /// agent.
    const OUTPUTS: [&str; 11] = [
        "nginx: [emerg] unknown directive \"lisen\" in /etc/nginx/nginx.conf:3\n\
         nginx: configuration file /etc/nginx/nginx.conf test failed",
        "INFO: Running start for /dev/sdb1 on /srv\nmount: /srv: special device /dev/sdb1 does not exist.\n\
         dmesg(1) may have more information after failed mount system call.\n\
         ocf-exit-reason:Couldn't mount device [/dev/sdb1] as /srv\nERROR: Couldn't mount device [/dev/sdb1] as /srv",
        "error: Failed to start domain 'wiki'\nerror: internal error: process exited while connecting to monitor: \
         2026-01-01T10:00:00.000000Z qemu-system-x86_64: -blockdev {\"driver\":\"file\",\"filename\":\"/srv/wiki.qcow2\",\
         \"node-name\":\"libvirt-1-storage\",\"auto-read-only\":true}: Could not open '/srv/wiki.qcow2': Permission denied",
        "[NOTICE] (7) : haproxy version is 2.6\n[ALERT] (7) : parsing [/etc/h.cfg:9] : unknown keyword 'bnid'\n\
         [ALERT] (7) : Error(s) found in configuration file : /etc/h.cfg\n[ALERT] (7) : Fatal errors found in configuration.",
        "haproxy.service exited with status 1 right after its start. Output:\n[ALERT] (7) : Binding [/etc/h.cfg:7] for \
         proxy f: cannot bind socket (Address in use) for [192.0.2.7:80]\n[ALERT] (7) : Some protocols failed! Exiting.",
        "Traceback (most recent call last):\n  File \"/srv/app.py\", line 1, in <module>\n    import flask\n\
         ModuleNotFoundError: No module named 'flask'",
        "app.service exited with status 1:\nStarting\njava.net.BindException: Address already in use\n\
         \tat a.B.c(B.java:1)\n\tat a.B.d(B.java:2)\n\tat a.B.e(B.java:3)\n\tat a.B.main(B.java:4)",
        "2026-01-01 10:00:00,000 ERROR: Unable to connect/login to fencing device\n\nPlease use '-h' for usage\n",
        "port 80 is taken\ngiving up",
        "INFO: one\nINFO: two",
        "\n",
    ];

    #[test]
    fn a_summary_keeps_the_cause() {
        let summaries = OUTPUTS.map(|output| summarize(output, 180) + "\n");
        expect![[r#"
            nginx: [emerg] unknown directive "lisen" in /etc/nginx/nginx.conf:3; nginx: configuration file /etc/nginx/nginx.conf test failed
            mount: /srv: special device /dev/sdb1 does not exist. dmesg(1) may have more information after failed mount system call. Couldn't mount device [/dev/sdb1] as /srv
            error: Failed to start domain 'wiki'; error: internal error: process exited while … ibvirt-1-storage","auto-read-only":true}: Could not open '/srv/wiki.qcow2': Permission denied
            [ALERT] (7) : parsing [/etc/h.cfg:9] : unknown keyword 'bnid'; [ALERT] (7) : Error(s) found in configuration file : /etc/h.cfg; [ALERT] (7) : Fatal errors found in configuration.
            haproxy.service exited with status 1 right after its start. Output: [ALERT] (7) : Binding [/etc/h.cfg:7] for proxy f: cannot bind socket (Address in use) for [192.0.2.7:80]
            ModuleNotFoundError: No module named 'flask'
            app.service exited with status 1: Starting; java.net.BindException: Address already in use
            ERROR: Unable to connect/login to fencing device
            port 80 is taken; giving up
            no error message; last output: INFO: two

        "#]].assert_eq(&summaries.concat());
    }

    #[test]
    fn each_of_two_long_lines_keeps_its_subject_and_its_cause() {
        let failure = "virsh: error: Failed to create domain from /run/hafen-vm/shop.xml; error:";
        let output = format!(
            "with the new config: {failure} Could not open '/srv/images/shop-root.raw': Permission denied\n\
             with the previous config: {failure} Cannot get interface MTU on 'br1': No such device"
        );
        expect!["with the new config: virsh: … not open '/srv/images/shop-root.raw': Permission denied; with the previous config: … error: Cannot get interface MTU on 'br1': No such device"].assert_eq(&summarize(&output, 190));
    }

    #[test]
    fn no_summary_exceeds_its_limit() {
        let long_line = "ä; ".repeat(200);
        for output in OUTPUTS.into_iter().chain([long_line.as_str()]) {
            for max_chars in 1..300 {
                assert!(char_count(&summarize(output, max_chars)) <= max_chars, "{max_chars}: {output}");
            }
        }
    }

    #[test]
    fn an_early_cause_comes_before_the_last_lines() {
        let output = "check:\nloading\nline 3: unknown key\nusage\n-a\n-b\n-c";
        assert_eq!(cause_and_last_lines(output, 2), ["check:", "line 3: unknown key", "-b", "-c"]);
    }
}
