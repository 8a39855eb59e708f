//! `shoal secret create` and `shoal config create`.

use std::fs::File;
use std::io::{self, Read};

use anyhow::{Context as _, ensure};
use shoal_api::{CreateConfigRequest, CreateSecretRequest, FileKind, FileSpec, validate};
use shoal_client::Client;
use shoal_terminal::say;

use crate::parse;
use crate::service::Later;

/// Flags and arguments of `create`.
#[derive(clap::Args)]
pub struct Args {
    /// Set a label.
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = parse::label)]
    label: Vec<(String, String)>,
    /// Template driver that expands placeholders such as {{.Task.Slot}} for each task; only golang
    /// is supported.
    #[arg(long, value_name = "DRIVER")]
    template_driver: Option<String>,
    /// External secret driver.
    #[arg(short, long, hide = true, value_parser = driver)]
    driver: Option<String>,
    /// Name by which services refer to it.
    name: String,
    /// File with the data, or - for standard input.
    file: String,
}

fn driver(_: &str) -> Result<String, Later> {
    Err(Later::Driver)
}

/// Creates it and prints its id.
///
/// # Errors
/// What is wrong with it, or what the daemon answered.
pub(super) async fn run(client: &Client, kind: FileKind, args: Args) -> anyhow::Result<()> {
    let data = match args.file.as_str() {
        "-" => read(kind, io::stdin().lock(), "STDIN")?,
        path => {
            let file = File::open(path).with_context(|| format!("error reading from {path}"))?;
            read(kind, file, path)?
        }
    };
    let spec = FileSpec {
        name: args.name,
        labels: args.label.into_iter().collect(),
        data: data.into(),
        template_driver: args.template_driver.unwrap_or_default(),
    };
    // Said here too, so that a wrong spec is told even where no daemon runs.
    validate::file_spec(kind, &spec)?;
    let (mut control, spec) = (client.control().await?, Some(spec));
    let id = match kind {
        FileKind::Secret => {
            let answer = control.create_secret(CreateSecretRequest { spec }).await?;
            answer.into_inner().secret.unwrap_or_default().id
        }
        FileKind::Config => {
            let answer = control.create_config(CreateConfigRequest { spec }).await?;
            answer.into_inner().config.unwrap_or_default().id
        }
    };
    say(&format!("{id}\n"));
    Ok(())
}

/// No more than what shows that it is too much.
fn read(kind: FileKind, from: impl Read, name: &str) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::new();
    let most = u64::try_from(kind.too_large()).unwrap_or(u64::MAX);
    let reading = from.take(most).read_to_end(&mut data);
    reading.with_context(|| format!("error reading from {name}"))?;
    ensure!(!data.is_empty(), "error reading from {name}: data is empty");
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_read_as_far_as_it_takes_to_refuse_it() {
        let data = read(FileKind::Secret, io::repeat(b'x'), "zeros").unwrap();
        let spec = FileSpec { name: "key".into(), data: data.into(), ..FileSpec::default() };
        assert!(validate::file_spec(FileKind::Secret, &spec).is_err());
        let error = read(FileKind::Secret, io::empty(), "STDIN").unwrap_err().to_string();
        assert_eq!(error, "error reading from STDIN: data is empty");
    }
}
