//! Faults of the command line in Docker's words.
//!
//! clap draws several lines with tips; scripts and people get one sentence and where to read on.

use std::error::Error as _;
use std::ffi::OsString;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use shoal_api::suggest;

use crate::service::Later;

/// Docker's exit code when the command line itself is wrong.
pub const EXIT_CODE: u8 = 125;

/// Docker's commands that have another name here, and what has their place.
const DOCKERS: [(&str, &str); 21] = [
    ("create", "`shoal service create`"),
    ("deploy", "`shoal stack deploy`"),
    ("exec", "`shoal task exec`"),
    ("images", "`shoal image ls`"),
    ("inspect", "`shoal service inspect`, or that of another kind of object"),
    ("kill", "`shoal service scale NAME=0`"),
    ("load", "`shoal image load`"),
    ("logs", "`shoal service logs`"),
    ("ls", "`shoal service ls`"),
    ("port", "`shoal service inspect --pretty`"),
    ("ps", "`shoal service ps` for a service's tasks, `shoal task ls` for all"),
    ("pull", "`shoal image pull`"),
    ("restart", "`shoal service update --force`"),
    ("rm", "`shoal service rm`"),
    ("rmi", "`shoal image rm`"),
    ("run", "`shoal service create`"),
    ("start", "`shoal service scale`"),
    ("status", "`shoal doctor` or `shoal info`"),
    ("stop", "`shoal service scale NAME=0`"),
    ("system", "`shoal info` and `shoal image prune`"),
    ("version", "`shoal --version`, or `shoal info` for the daemon's"),
];

/// Prints help, version or the fault, and says how the process ends.
///
/// * `shoal` - all that can be typed.
pub fn report(error: &Error, shoal: &Command) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Nothing can be done about a closed stdout here.
            let _ = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            ExitCode::from(EXIT_CODE)
        }
        _ => {
            let command = command(shoal, typed(error, std::env::args_os()));
            eprintln!(
                "{}\nSee '{command} --help'.",
                sentence(error, &command) + &hint(error, shoal, &command)
            );
            ExitCode::from(EXIT_CODE)
        }
    }
}

/// What users of `docker run` or `kubectl` type, and the form that Shoal has.
const OTHER_FORMS: [(&str, &str, &str); 9] = [
    ("shoal service create", "-v", "--mount type=volume,src=NAME,dst=PATH"),
    ("shoal service create", "--volume", "--mount type=volume,src=NAME,dst=PATH"),
    ("shoal service create", "--memory", "--limit-memory"),
    ("shoal service create", "--cpus", "--limit-cpu"),
    ("shoal service update", "-e", "--env-add"),
    ("shoal service update", "-p", "--publish-add"),
    ("shoal node", "drain", "shoal node update --availability drain NODE"),
    ("shoal node", "cordon", "shoal node update --availability pause NODE"),
    ("shoal node", "uncordon", "shoal node update --availability active NODE"),
];

/// A line with the nearest flag or command, if the typed one is unknown.
fn hint(error: &Error, shoal: &Command, command: &str) -> String {
    let verb =
        command.split(' ').skip(1).try_fold(shoal, Command::find_subcommand).unwrap_or(shoal);
    let flags = verb.get_arguments().filter(|it| !it.is_hide_set()).filter_map(clap::Arg::get_long);
    let verbs = verb.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
    let (typed, dashes, names): (_, _, Vec<&str>) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, "--", flags.collect()),
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, "", verbs.collect()),
        _ => return String::new(),
    };
    let typed = error.get(typed).map(text).unwrap_or_default();
    if command == "shoal" && DOCKERS.iter().any(|it| it.0 == typed) {
        return String::new();
    }
    let known =
        OTHER_FORMS.iter().find(|it| (it.0, it.1) == (command, &typed)).map(|it| it.2.into());
    let nearest =
        || Some(format!("{dashes}{}", suggest::nearest(typed.trim_start_matches('-'), names)?));
    known.or_else(nearest).map(|it| format!("\nDid you mean `{it}`?")).unwrap_or_default()
}

fn sentence(error: &Error, command: &str) -> String {
    let context = |kind| error.get(kind).map(text).unwrap_or_default();
    let argument = context(ContextKind::InvalidArg);
    match error.kind() {
        ErrorKind::UnknownArgument => match argument.strip_prefix('-') {
            Some(rest) if rest.starts_with('-') => format!("unknown flag: {argument}"),
            Some(rest) => format!("unknown shorthand flag: '{rest}' in {argument}"),
            None => format!("\"{command}\" does not take the argument {argument:?}."),
        },
        ErrorKind::InvalidSubcommand => {
            let word = context(ContextKind::InvalidSubcommand);
            let known = DOCKERS.iter().find(|(name, _)| command == "shoal" && *name == word);
            let hint = known.map(|(_, instead)| format!(" Use {instead}.")).unwrap_or_default();
            format!("{command}: '{word}' is not a shoal command.{hint}")
        }
        ErrorKind::MissingRequiredArgument => {
            let names = context(ContextKind::InvalidArg).replace("...", "");
            format!("\"{command}\" requires at least 1 argument: {names}.")
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let value = context(ContextKind::InvalidValue);
            if value.is_empty() {
                return format!("flag needs an argument: {argument}");
            }
            let later = error.source().and_then(|source| source.downcast_ref::<Later>());
            if let Some(later) = later {
                return format!("{} {later}", flag(&argument));
            }
            let valid = context(ContextKind::ValidValue);
            let reason = match error.source() {
                // Rust's words are about digits.
                Some(source) if source.is::<std::num::ParseIntError>() => {
                    "use a whole number".to_owned()
                }
                Some(source) => source.to_string(),
                None if valid.is_empty() => "not a possible value".to_owned(),
                None => format!("use one of {valid}"),
            };
            format!("invalid argument {value:?} for \"{}\": {reason}", flag(&argument))
        }
        _ => {
            let text = error.render().to_string();
            let line = text.lines().next().unwrap_or_default();
            line.strip_prefix("error: ").unwrap_or(line).to_owned()
        }
    }
}

/// `--publish <PORT>...` as the flag that was typed.
fn flag(argument: &str) -> &str {
    if argument.starts_with('-') {
        argument.split([' ', '=', '[']).next().unwrap_or(argument)
    } else {
        argument
    }
}

fn text(value: &ContextValue) -> String {
    match value {
        ContextValue::String(text) => text.clone(),
        ContextValue::Strings(texts) => texts.join(", "),
        other => other.to_string(),
    }
}

/// What was typed before a word that is no verb: others after it would be taken for its verbs.
fn typed(
    error: &Error,
    arguments: impl IntoIterator<Item = OsString>,
) -> impl Iterator<Item = OsString> {
    let unknown = error.get(ContextKind::InvalidSubcommand).map(text);
    let is_known = move |argument: &OsString| unknown.as_deref().is_none_or(|it| argument != it);
    arguments.into_iter().take_while(is_known)
}

/// The verb that was typed, as far as it is one: `shoal service create`.
fn command(shoal: &Command, arguments: impl IntoIterator<Item = OsString>) -> String {
    let (mut verb, mut words) = (shoal, "shoal".to_owned());
    for argument in arguments.into_iter().skip(1) {
        let Some(next) = argument.to_str().and_then(|word| verb.find_subcommand(word)) else {
            continue;
        };
        verb = next;
        words = format!("{words} {}", verb.get_name());
        if verb.get_subcommands().next().is_none() {
            break;
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::Cli;

    fn check(arguments: &[&str], expected: &str) {
        let arguments: Vec<OsString> = ["shoal"].iter().chain(arguments).map(Into::into).collect();
        let Err(error) = Cli::try_parse_from(&arguments) else { panic!("accepted") };
        let command = command(&Cli::command(), typed(&error, arguments));
        assert_eq!(sentence(&error, &command), expected);
    }

    #[test]
    fn an_unknown_flag_is_named_as_docker_names_it() {
        check(&["service", "create", "--nope", "rootfs:/"], "unknown flag: --nope");
        check(&["service", "ls", "-x"], "unknown shorthand flag: 'x' in -x");
        check(&["service", "ls", "y"], "\"shoal service ls\" does not take the argument \"y\".");
    }

    #[test]
    fn a_value_that_does_not_parse_says_which_and_why() {
        check(
            &["service", "create", "-p", "8080:x", "rootfs:/"],
            "invalid argument \"8080:x\" for \"--publish\": invalid target port 'x': \
             use a number from 1 to 65535",
        );
        check(
            &["service", "create", "--replicas", "many", "rootfs:/"],
            "invalid argument \"many\" for \"--replicas\": use a whole number",
        );
        check(
            &["service", "update", "--replicas", "-1", "web"],
            "invalid argument \"-1\" for \"--replicas\": use a whole number",
        );
        check(&["service", "create", "--name"], "flag needs an argument: --name <NAME>");
    }

    #[test]
    fn the_nearest_flag_or_command_is_suggested() {
        for (command, typed, meant) in [
            ("shoal service update", "--env", "--env-add"),
            ("shoal service create", "--replcas", "--replicas"),
            ("shoal service create", "-v", "--mount"),
            ("shoal node", "drain", "--availability drain"),
            ("shoal", "docter", "doctor"),
        ] {
            let error = Cli::try_parse_from(command.split(' ').chain([typed])).err().unwrap();
            assert!(hint(&error, &Cli::command(), command).contains(meant), "{typed}");
        }
    }

    #[test]
    fn a_missing_argument_names_the_command() {
        check(
            &["service", "create"],
            "\"shoal service create\" requires at least 1 argument: <IMAGE>.",
        );
    }

    #[test]
    fn an_unknown_verb_is_no_command() {
        check(&["frobnicate"], "shoal: 'frobnicate' is not a shoal command.");
        check(&["service", "ps2"], "shoal service: 'ps2' is not a shoal command.");
    }

    #[test]
    fn dockers_commands_lead_to_those_that_have_their_place() {
        check(&["create"], "shoal: 'create' is not a shoal command. Use `shoal service create`.");
        for (word, instead) in DOCKERS {
            // What is in quotes can be typed.
            for typed in instead.split('`').skip(1).step_by(2).filter(|it| it.starts_with("shoal "))
            {
                let mut verb = &Cli::command();
                for word in typed.split(' ').skip(1).take_while(|it| !it.starts_with('-')) {
                    match verb.find_subcommand(word) {
                        Some(next) => verb = next,
                        None => assert!(!verb.has_subcommands(), "{word}: {typed}"),
                    }
                }
            }
            assert!(Cli::command().find_subcommand(word).is_none(), "{word} is a command");
        }
    }
}
