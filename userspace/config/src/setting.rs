//! A setting as people read of it: in the help of `shoal daemon`, and in the reference.

/// One setting.
pub struct Setting {
    /// In the configuration file; the flag's id, too.
    pub key: &'static str,
    /// In the environment.
    pub variable: &'static str,
    /// What holds where nobody says anything: a value, or words for what is found out on the host.
    /// Empty for nothing.
    pub default: &'static str,
    /// What it is for, line by line.
    pub(super) comment: &'static [&'static str],
}

impl Setting {
    /// What it is for, in whole sentences.
    pub fn meaning(&self) -> String {
        joined(self.comment)
    }
}

/// The lines of a comment as one.
fn joined(comment: &[&str]) -> String {
    let lines: Vec<&str> = comment.iter().map(|line| line.trim()).collect();
    lines.join(" ")
}

/// What a flag's help says: its comment, what holds without it, and where else it can be said.
pub(super) fn help(comment: &[&str], default: &str, also: &str) -> String {
    let comment = joined(comment);
    let comment = comment.trim_end_matches('.');
    match default {
        "" => format!("{comment}. {also}"),
        default => format!("{comment} [default: {default}]. {also}"),
    }
}
