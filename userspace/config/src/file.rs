//! The settings file.

use std::path::{Path, PathBuf};

use shoal_api::text;

use super::sources::File;
use super::{ConfigError, Environment};

/// Where the configuration file is looked for when nobody names one; it need not exist.
pub const DEFAULT_FILE: &str = "/etc/shoal/shoal.toml";

/// Reads the file that was named, or the default one where it exists.
pub(super) fn read(named: Option<&Path>, env: &Environment<'_>) -> Result<File, ConfigError> {
    let named = match named {
        Some(path) => Some(path.to_owned()),
        None => env.read::<PathBuf>("SHOAL_CONFIG")?,
    };
    let path = named.clone().unwrap_or_else(|| DEFAULT_FILE.into());
    match std::fs::read(&path) {
        Ok(bytes) => parse(&bytes).map_err(|message| ConfigError::File { message, path }),
        Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
            Ok(File::default())
        }
        Err(source) => Err(ConfigError::Unreadable { path, source }),
    }
}

fn parse(bytes: &[u8]) -> Result<File, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    toml::from_str(&text).map_err(|error| one_line(&text, &error))
}

/// `line 3: unknown field ...`, without the excerpt that the parser would draw.
fn one_line(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().replace("unknown field", "unknown key");
    match error.span() {
        Some(span) => {
            let line = text[..span.start].matches('\n').count() + 1;
            format!("line {line}: {message}")
        }
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_in_any_encoding() {
        let text = "name = 'n1'\r\nxdp = 'off'\r\n";
        let wide: Vec<u8> =
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), format!("\u{feff}{text}").as_bytes(), &wide] {
            assert_eq!(parse(saved).unwrap().name.as_deref(), Some("n1"), "{saved:?}");
        }
        let error = parse(b"name = 'n1'\nlog_level = '\xe9'").unwrap_err();
        assert_eq!(error, "line 2: the text is not UTF-8: save the file in that encoding");
    }
}
