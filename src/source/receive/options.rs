//! The options that the pusher set with `git push -o`.

use super::{ReceiveError, printable};
use hafen_model::PlanId;
use hafen_model::text::suggest;

/// The most push options in one push. More are certainly a mistake.
pub(super) const MAX_OPTIONS: usize = 32;
const MAX_CHARS_QUOTED_IN_ERROR: usize = 60;
/// The maximum length of a path on Linux (`PATH_MAX`).
const MAX_PATH_BYTES: usize = 4096;

/// The options of one push. All are off by default.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PushOptions {
    /// Allow `main` to move to a commit that does not descend from the current one. This also needs `git push --force`.
    pub allow_rewind: bool,
    /// Allow the push to stop more than `maxRemovals` resources, or all of them. This includes the next two options.
    pub allow_removals: bool,
    /// Allow the push to stop a service whose next start, or whose successor, waits for a lost node.
    pub allow_outage: bool,
    /// Allow the push to leave a replicated resource without a primary.
    pub allow_no_primary: bool,
    /// Forget unmanaged resources that were removed from git, without stopping them.
    pub abandon: bool,
    /// Accept manifests that failed their trial earlier and were rolled back.
    pub allow_held: bool,
    /// Do not wait for a change window, even for changes that interrupt services.
    pub outside_window: bool,
    /// Show the plan, and refuse the push.
    pub dry_run: bool,
    /// Accept the push only if its plan still has this id.
    pub plan: Option<PlanId>,
    /// The directory of the manifests within the repository. It is needed only until the cluster has a target whose
    /// manifests name this directory themselves.
    pub path: Option<String>,
}

impl PushOptions {
    /// The names of the options, as written after `git push -o`.
    pub const NAMES: [&str; 10] = [
        "allow-rewind",
        "allow-removals",
        "allow-outage",
        "allow-no-primary",
        "abandon",
        "allow-held",
        "outside-window",
        "dry-run",
        "plan",
        "path",
    ];

    /// Parses options in the form in which git passes them. Refuses unknown options, so that a typing error cannot
    /// change what a push does.
    pub fn parse<'a>(options: impl IntoIterator<Item = &'a str>) -> Result<Self, ReceiveError> {
        let mut parsed_options = Self::default();
        for (count, option) in options.into_iter().enumerate() {
            if count >= MAX_OPTIONS {
                return Err(ReceiveError::TooMany { subject: "options", limit: MAX_OPTIONS });
            }
            match option {
                "allow-rewind" => parsed_options.allow_rewind = true,
                "allow-removals" => parsed_options.allow_removals = true,
                "allow-outage" => parsed_options.allow_outage = true,
                "allow-no-primary" => parsed_options.allow_no_primary = true,
                "abandon" => parsed_options.abandon = true,
                "allow-held" => parsed_options.allow_held = true,
                "outside-window" => parsed_options.outside_window = true,
                "dry-run" => parsed_options.dry_run = true,
                other => match other.split_once('=') {
                    Some(("plan", id)) => parsed_options.plan = Some(parse_plan_id(id)?),
                    Some(("path", directory)) => parsed_options.path = Some(parse_directory(directory)?),
                    Some(_) | None => return Err(unknown_option_error(other)),
                },
            }
        }
        Ok(parsed_options)
    }

    /// Reads the options of the current push from the environment of the hook (`GIT_PUSH_OPTION_COUNT`,
    /// `GIT_PUSH_OPTION_0`, …).
    pub fn from_env() -> Result<Self, ReceiveError> {
        Self::from_env_variables(|name| std::env::var(name).ok())
    }

    fn from_env_variables(get_variable: impl Fn(&str) -> Option<String>) -> Result<Self, ReceiveError> {
        Self::parse(read_from_env(get_variable)?.iter().map(String::as_str))
    }
}

/// The push options as the pusher wrote them.
pub(super) fn read_from_env(get_variable: impl Fn(&str) -> Option<String>) -> Result<Vec<String>, ReceiveError> {
    let Some(count) = get_variable("GIT_PUSH_OPTION_COUNT") else { return Ok(Vec::new()) };
    let count: usize = count.parse().map_err(|_| ReceiveError::malformed("GIT_PUSH_OPTION_COUNT is not a number"))?;
    if count > MAX_OPTIONS {
        return Err(ReceiveError::TooMany { subject: "options", limit: MAX_OPTIONS });
    }
    let options: Option<Vec<String>> = (0..count).map(|n| get_variable(&format!("GIT_PUSH_OPTION_{n}"))).collect();
    options.ok_or_else(|| ReceiveError::malformed("a GIT_PUSH_OPTION_ variable is missing"))
}

fn parse_plan_id(text: &str) -> Result<PlanId, ReceiveError> {
    text.parse().map_err(|()| ReceiveError::InvalidPlanId { text: printable(text, MAX_CHARS_QUOTED_IN_ERROR) })
}

/// Parses the path of a directory in the repository.
fn parse_directory(text: &str) -> Result<String, ReceiveError> {
    let parts: Vec<&str> = text.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    let is_invalid = text.len() > MAX_PATH_BYTES
        || text.starts_with('/')
        || text.contains(char::is_control)
        || parts.contains(&"..");
    if is_invalid {
        return Err(ReceiveError::BadDirectory { text: printable(text, MAX_CHARS_QUOTED_IN_ERROR) });
    }
    Ok(parts.join("/"))
}

fn unknown_option_error(option: &str) -> ReceiveError {
    let name = option.split('=').next().unwrap_or(option);
    if option == "plan" {
        return ReceiveError::InvalidPlanId { text: String::new() };
    }
    if name != option && PushOptions::NAMES.contains(&name) {
        return ReceiveError::UnexpectedOptionValue { option: name.to_owned() };
    }
    let name = printable(name, MAX_CHARS_QUOTED_IN_ERROR);
    let hint = suggest::closest_match(&name, PushOptions::NAMES).map(str::to_owned);
    ReceiveError::UnknownOption { option: name, hint }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_path_option_must_stay_inside_the_repository() {
        let parse_path = |option| PushOptions::parse([option]).map(|options| options.path);
        assert_eq!(parse_path("path=./clusters//prod/").unwrap(), Some("clusters/prod".into()));
        for invalid_option in ["path=/etc", "path=../x", "path=a/../..", "path=a\nb"] {
            assert!(matches!(parse_path(invalid_option), Err(ReceiveError::BadDirectory { .. })), "{invalid_option}");
        }
        expect!["`/etc` is not a valid directory: give the path from the repository root, such as `clusters/prod`"]
            .assert_eq(&parse_path("path=/etc").unwrap_err().to_string());
    }

    #[test]
    fn known_options_are_read() {
        let options = PushOptions::parse(["allow-rewind", "dry-run", "dry-run"]).unwrap();
        assert_eq!(options, PushOptions { allow_rewind: true, dry_run: true, ..PushOptions::default() });
    }

    #[test]
    fn the_id_of_a_plan_is_a_value() {
        let id = "00010203-ff000001-09090909";
        let options = PushOptions::parse([format!("plan={id}").as_str()]).unwrap();
        assert_eq!(options.plan.map(|id| id.to_string()), Some(id.to_owned()));
    }

    #[test]
    fn unknown_options_are_refused_with_the_nearest_name() {
        let options =
            ["allow-rewnd", "allow_removals", "ci.skip", "plan=1234", "plan", "abandon=false", "a\u{1b}[31m\nb", ""];
        let messages = options.map(|option| format!("{}\n", PushOptions::parse([option]).unwrap_err()));
        expect![[r#"
            unknown push option `allow-rewnd`, did you mean `allow-rewind`?
            unknown push option `allow_removals`, did you mean `allow-removals`?
            unknown push option `ci.skip`
            `1234` is not a valid plan id; `hafen plan --out FILE` prints one
            `` is not a valid plan id; `hafen plan --out FILE` prints one
            push option `abandon` takes no value
            unknown push option `a [31m b`
            unknown push option ``
        "#]]
        .assert_eq(&messages.concat());
    }

    #[test]
    fn the_environment_of_a_hook_is_read() {
        let get_variable = |name: &str| match name {
            "GIT_PUSH_OPTION_COUNT" => Some("2".to_owned()),
            "GIT_PUSH_OPTION_0" => Some("abandon".to_owned()),
            "GIT_PUSH_OPTION_1" => Some("allow-removals".to_owned()),
            _ => None,
        };
        let expected = PushOptions { abandon: true, allow_removals: true, ..PushOptions::default() };
        assert_eq!(PushOptions::from_env_variables(get_variable).unwrap(), expected);
        assert_eq!(PushOptions::from_env_variables(|_| None).unwrap(), PushOptions::default());
        let env_without_options = |name: &str| (name == "GIT_PUSH_OPTION_COUNT").then(|| "3".to_owned());
        assert!(PushOptions::from_env_variables(env_without_options).is_err());
        let env_with_huge_count = |name: &str| (name == "GIT_PUSH_OPTION_COUNT").then(|| usize::MAX.to_string());
        assert!(PushOptions::from_env_variables(env_with_huge_count).is_err());
    }
}
