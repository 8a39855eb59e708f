//! The page of the daemon's settings.

use clap::Command;
use shoal_config::SETTINGS;

use super::commands::values;
use super::markdown::{sentence, table, words};

const BEGIN: &str = "# Configuration

`shoal daemon` reads each setting from these sources, in order of precedence:

1. its flag;
2. its environment variable, unless that is empty; lists are comma-separated;
3. its key in the configuration file: `/etc/shoal/shoal.toml`, or the file named by `--config` or `SHOAL_CONFIG`;
4. the default.

An unknown key is an error. [packaging/shoal.toml](../../packaging/shoal.toml) lists every key with its value in TOML syntax. Commands other than `shoal daemon` use only `socket`.

";

/// The page.
pub(super) fn page(shoal: &Command) -> String {
    let daemon = shoal.find_subcommand("daemon").expect("the daemon is a command");
    let rows: Vec<_> = SETTINGS
        .iter()
        .map(|setting| {
            let flag = daemon.get_arguments().find(|arg| arg.get_id() == setting.key);
            let flag = flag.expect("each setting has a flag");
            let names = format!("`{}`\n`{flag}`\n`{}`", setting.key, setting.variable);
            let default = if setting.default.is_empty() { "none" } else { setting.default };
            [names, words(default), sentence(&setting.meaning()) + &values(flag)]
        })
        .collect();
    format!("{BEGIN}{}", table(["Key, flag, variable", "Default", "Meaning"], &rows))
}
