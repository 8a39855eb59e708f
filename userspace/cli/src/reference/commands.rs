//! The page of commands: a table of them, then each with its usage, arguments and flags.

use clap::builder::StyledStr;
use clap::{Arg, Command};

use super::markdown::{sentence, table, words};

const BEGIN: &str = "# Commands

The `--help` text of every command. All commands accept `--socket` and `--help`. The exit status is 125 for a usage error and 1 for any other failure; `shoal task exec` exits with the status of the task's command.

";

/// The page.
pub(super) fn page(shoal: &Command) -> String {
    let mut commands = Vec::new();
    collect(shoal, &mut commands);
    let rows: Vec<_> = commands.iter().map(|command| row(command)).collect();
    let sections = commands.iter().filter(|command| runs(command)).map(|command| section(command));
    let commands = table(["Command", "Description"], &rows);
    format!("{BEGIN}{commands}{}", sections.collect::<String>())
}

/// A command and all below it that help shows, in help's order.
fn collect<'a>(command: &'a Command, to: &mut Vec<&'a Command>) {
    to.push(command);
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        collect(below, to);
    }
}

/// Whether there is more to say of it than what stands below it.
fn runs(command: &Command) -> bool {
    !command.has_subcommands() || command.get_bin_name().is_none_or(|name| !name.contains(' '))
}

fn name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or_else(|| command.get_name())
}

fn row(command: &Command) -> [String; 2] {
    let name = name(command);
    let link = match runs(command) {
        // As hosting sites name a heading.
        true => format!("[`{name}`](#{})", name.replace(' ', "-")),
        false => format!("`{name}`"),
    };
    [link, sentence(&text(command.get_about()))]
}

fn section(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").replace("\n       ", "\n");
    let about = command.get_long_about().or_else(|| command.get_about());
    let mut section = format!("\n## {}\n\n{}", name(command), prose(&text(about)));
    let aliases = command.get_visible_aliases().map(|alias| format!("`{alias}`"));
    let aliases: Vec<_> = aliases.collect();
    if !aliases.is_empty() {
        section += &format!("\nAlso called {}.\n", aliases.join(", "));
    }
    section += &format!("\n```text\n{usage}\n```\n");
    let (arguments, flags): (Vec<_>, Vec<_>) = command
        .get_arguments()
        .filter(|arg| is_shown(arg, command))
        .partition(|arg| arg.is_positional());
    let rows: Vec<_> = arguments.into_iter().chain(flags).map(argument).collect();
    if !rows.is_empty() {
        section += &format!("\n{}", table(["Argument", "Default", "Meaning"], &rows));
    }
    if let Some(after) = command.get_after_help() {
        section += &format!("\n{}", prose(&after.to_string()));
    }
    section
}

/// What goes with every command is told once, of `shoal` itself.
fn is_shown(arg: &Arg, command: &Command) -> bool {
    let is_everywhere = arg.is_global_set() || arg.get_id() == "help";
    let is_told = is_everywhere && name(command).contains(' ');
    !(arg.is_hide_set() || is_told)
}

fn argument(arg: &Arg) -> [String; 3] {
    let name = match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
        _ => format!("`{arg}`"),
    };
    let help = text(arg.get_long_help().or_else(|| arg.get_help()));
    let (meaning, told) = without_default(&help);
    let default = match told {
        "" => own_default(arg),
        told => told.to_owned(),
    };
    [name, words(&default), sentence(&meaning) + &values(arg)]
}

/// A help text, and the default that it tells as clap tells others.
fn without_default(help: &str) -> (String, &str) {
    let Some((before, rest)) = help.split_once("[default: ") else {
        return (help.to_owned(), "");
    };
    let (default, after) = rest.split_once(']').unwrap_or((rest, ""));
    (format!("{}{after}", before.trim_end()), default)
}

/// The default that clap tells by itself.
fn own_default(arg: &Arg) -> String {
    if arg.is_hide_default_value_set() || !arg.get_action().takes_values() {
        return String::new();
    }
    let values = arg.get_default_values().iter().map(|value| value.to_string_lossy());
    values.collect::<Vec<_>>().join(", ")
}

/// What may be said, each with its meaning where it has one.
pub(super) fn values(arg: &Arg) -> String {
    let values = arg.get_possible_values();
    let values = values.iter().filter(|value| !value.is_hide_set());
    if arg.is_hide_possible_values_set() {
        return String::new();
    }
    let (mut bare, mut told) = (Vec::new(), String::new());
    for value in values {
        match value.get_help() {
            Some(help) => {
                told += &format!("\n`{}`: {}", value.get_name(), sentence(&help.to_string()));
            }
            None => bare.push(format!("`{}`", value.get_name())),
        }
    }
    if bare.is_empty() { told } else { format!(" One of {}.{told}", bare.join(", ")) }
}

fn text(styled: Option<&StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}

/// Paragraphs. Lines that stand further in are commands.
fn prose(text: &str) -> String {
    let mut paragraphs = Vec::new();
    for paragraph in text.split("\n\n") {
        let (commands, said): (Vec<&str>, Vec<&str>) =
            paragraph.lines().partition(|line| line.starts_with("  "));
        if !said.is_empty() {
            paragraphs.push(format!("{}\n", sentence(&said.join("\n"))));
        }
        if !commands.is_empty() {
            let commands: Vec<_> = commands.into_iter().map(str::trim_start).collect();
            paragraphs.push(format!("```text\n{}\n```\n", commands.join("\n")));
        }
    }
    paragraphs.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_keep_their_paragraphs_lists_and_examples() {
        let text = "One thing\n\n- a\n- b\n\nExamples:\n  shoal a\n  shoal b";
        let expected = "One thing.\n\n- a\n- b.\n\nExamples:\n\n```text\nshoal a\nshoal b\n```\n";
        assert_eq!(prose(text), expected);
    }

    #[test]
    fn a_default_stands_for_itself_wherever_help_tells_it() {
        let check = |help, meaning: &str, default| {
            assert_eq!(without_default(help), (meaning.to_owned(), default));
        };
        check("How long [default: 1s]", "How long", "1s");
        check("How long [default: 1s]. Or not", "How long. Or not", "1s");
        check("How long", "How long", "");
    }
}
