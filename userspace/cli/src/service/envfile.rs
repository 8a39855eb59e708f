//! Reads the file of `--env-file`, which has the syntax of a Compose service's `env_file`.

use std::path::Path;

use shoal_stack::{EnvEntry, read_env_file};

/// Returns each variable as `NAME=VALUE`, or as `NAME` if it takes its value where it is used.
///
/// # Errors
/// The file cannot be read, or a line has no name or a blank in it.
pub fn read(path: &Path) -> anyhow::Result<Vec<String>> {
    let shown = path.display();
    let bytes = std::fs::read(path)
        .map_err(|error| anyhow::anyhow!("cannot read the environment file {shown}: {error}"))?;
    let mut entries = Vec::new();
    for entry in read_env_file(&shown.to_string().into(), &bytes)? {
        if let Some(warning) = entry.warning() {
            eprintln!("WARNING: {warning}.");
        }
        let EnvEntry { name, value, .. } = entry;
        entries.push(value.map(|value| format!("{name}={value}")).unwrap_or(name));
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
        let invalid = "is not a valid variable name: write NAME=value";
        assert_eq!(check("A=1\n=x\n").unwrap_err(), format!("FILE:2: '' {invalid}"));
        assert_eq!(check("A b=1").unwrap_err(), format!("FILE:1: 'A b' {invalid}"));
    }
}
