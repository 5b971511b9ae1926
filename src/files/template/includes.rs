//! Finds the templates that a template includes.

/// Resolves `path` relative to the directory of `including_file`. Returns None if `path` is absolute or has an empty
/// component.
pub fn resolve_relative_path(including_file: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = including_file.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "" => return None,
            "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The paths that a template includes, imports or extends, with `{% %}` or `[% %]`. Only string literals are found:
/// hafen must know which files to read from a commit without running the template.
pub fn included_paths(name: &str, text: &str) -> Vec<String> {
    let tags = text.split("{%").skip(1).chain(text.split("[%").skip(1));
    tags.filter_map(included_path).filter_map(|path| resolve_relative_path(name, path)).collect()
}

/// The quoted path in a tag that loads another template. `tag` starts after the opening delimiter.
fn included_path(tag: &str) -> Option<&str> {
    let tag = tag.trim_start_matches(['-', '+']).trim_start();
    let keywords = ["include", "import", "from", "extends"];
    let argument = keywords.iter().find_map(|keyword| tag.strip_prefix(keyword))?.trim_start();
    let quote = argument.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let (path, _) = argument[1..].split_once(quote)?;
    Some(path)
}
