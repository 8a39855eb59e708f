//! `--env-file`: variables of a file, one `NAME=VALUE` a line; a line that begins with `#` is a
//! comment.

use std::path::Path;

use shoal_api::text;
use shoal_stack::surprise;

/// Reads the lines that say something. `NAME` alone takes its value where it is used.
///
/// # Errors
/// The file cannot be read, or a line has no name or a blank in it.
pub fn read(path: &Path) -> anyhow::Result<Vec<String>> {
    let shown = path.display();
    let bytes = std::fs::read(path)
        .map_err(|error| anyhow::anyhow!("cannot read the environment file {shown}: {error}"))?;
    let text = text::decode(&bytes).map_err(|error| anyhow::anyhow!("{shown}, {error}"))?;
    let mut entries = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let name = line.split('=').next().unwrap_or_default();
        let at = format!("{shown}, line {}", number + 1);
        anyhow::ensure!(!name.is_empty(), "{at}: no variable name in '{line}'");
        anyhow::ensure!(
            !name.contains(char::is_whitespace),
            "{at}: variable '{name}' contains whitespaces"
        );
        if let Some(what) = line.split_once('=').and_then(|(_, value)| surprise(value)) {
            // Without the value, which may be a password.
            eprintln!("WARNING: {at}: the value of {name} includes {what}, as it does in Docker.");
        }
        entries.push(line.to_owned());
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_variables_and_comments() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("env");
        let check = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(&path).map_err(|error| error.to_string().replace(path.to_str().unwrap(), "FILE"))
        };
        assert_eq!(check("\u{feff}A=b c\n\n # x\n  B\n").unwrap(), ["A=b c", "B"]);
        assert_eq!(check("A=1\n=x\n").unwrap_err(), "FILE, line 2: no variable name in '=x'");
        assert_eq!(
            check("A b=1").unwrap_err(),
            "FILE, line 1: variable 'A b' contains whitespaces"
        );
    }
}
