//! `shoal secret inspect` and `shoal config inspect`: with Docker's field names, by a template, or
//! for people.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use shoal_api::{Config, GetConfigRequest};
use shoal_client::Client;
use shoal_docker_model::human::go_time;
use shoal_docker_model::resolve::{ResolveError, resolve};
use shoal_terminal::say;

use crate::inspect::{Document, Style};

/// Flags and arguments of `inspect`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    style: Style,
    /// IDs or names.
    #[arg(required = true, value_name = "NAME")]
    words: Vec<String>,
}

/// Prints the secrets that the words mean.
///
/// # Errors
/// The first word that means nothing, after those that were found, or what the daemon answered.
pub(super) async fn secrets(client: &Client, args: Args) -> anyhow::Result<()> {
    args.style.check()?;
    let secrets = client.secrets().await?;
    let found = args.words.iter().map(|word| resolve(word, &secrets).cloned()).collect();
    print(&args.style, found, secret_text)
}

/// Prints the configs that the words mean.
///
/// # Errors
/// As [`secrets`].
pub(super) async fn configs(client: &Client, args: Args) -> anyhow::Result<()> {
    args.style.check()?;
    let listed = client.configs().await?;
    let mut control = client.control().await?;
    let mut found: Vec<Result<Config, ResolveError>> = Vec::new();
    for word in &args.words {
        found.push(match resolve(word, &listed) {
            // The list is without data.
            Ok(config) => {
                let request = GetConfigRequest { config_id: config.id.clone() };
                Ok(control.get_config(request).await?.into_inner().config.unwrap_or_default())
            }
            Err(error) => Err(error),
        });
    }
    print(&args.style, found, config_text)
}

fn print<T: Document>(
    style: &Style,
    found: Vec<Result<T, ResolveError>>,
    pretty: fn(&Value) -> String,
) -> anyhow::Result<()> {
    let documents: Vec<Value> = found.iter().flatten().map(Document::document).collect();
    say(&style.text(&documents, pretty)?);
    for object in found {
        object?;
    }
    Ok(())
}

fn word<'a>(document: &'a Value, path: &str) -> &'a str {
    document.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

fn labels(document: &Value) -> String {
    let labels = document.pointer("/Spec/Labels").and_then(Value::as_object);
    let Some(labels) = labels.filter(|labels| !labels.is_empty()) else { return String::new() };
    let mut text = String::from("Labels:\n");
    for (key, value) in labels {
        let value = value.as_str().filter(|value| !value.is_empty());
        let value = value.map(|value| format!("={value}")).unwrap_or_default();
        writeln!(text, " - {key}{value}").expect("a string takes all");
    }
    text
}

/// As Docker lays out a secret.
fn secret_text(secret: &Value) -> String {
    format!(
        "ID:              {}\nName:              {}\n{}Driver:            \n\
         Created at:        {}\nUpdated at:        {}\n",
        word(secret, "/ID"),
        word(secret, "/Spec/Name"),
        labels(secret),
        go_time(word(secret, "/CreatedAt")),
        go_time(word(secret, "/UpdatedAt")),
    )
}

/// As Docker lays out a config.
fn config_text(config: &Value) -> String {
    let data = STANDARD.decode(word(config, "/Spec/Data")).unwrap_or_default();
    format!(
        "ID:\t\t\t{}\nName:\t\t\t{}\n{}Created at:            \t{}\nUpdated at:            \t{}\n\
         Data:\n{}\n",
        word(config, "/ID"),
        word(config, "/Spec/Name"),
        labels(config),
        go_time(word(config, "/CreatedAt")),
        go_time(word(config, "/UpdatedAt")),
        String::from_utf8_lossy(&data),
    )
}

#[cfg(test)]
mod tests {
    use shoal_api::{FileSpec, Meta, Secret};

    use super::*;

    fn spec() -> Option<FileSpec> {
        let labels = [("a", ""), ("b", "1")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        Some(FileSpec {
            name: "key".into(),
            labels: labels.into(),
            data: "some text".into(),
            template_driver: "golang".into(),
        })
    }

    fn meta() -> Option<Meta> {
        Some(Meta { version: 7, created_at_ns: 1_000_000_000, updated_at_ns: 2_000_000_000 })
    }

    #[test]
    fn a_secret_is_shown_without_its_data_and_a_config_with_it() {
        let secret = Secret { id: "s1".into(), meta: meta(), spec: spec() }.document();
        let config = Config { id: "c1".into(), meta: meta(), spec: spec() }.document();
        assert_eq!(secret["Spec"].get("Data"), None);
        assert_eq!(config["Spec"]["Data"], "c29tZSB0ZXh0");
        for document in [&secret, &config] {
            assert_eq!(
                (&document["Version"]["Index"], &document["Spec"]["Name"]),
                (&7.into(), &"key".into())
            );
            assert_eq!(document["Spec"]["Templating"]["Name"], "golang");
        }
        let expected = "ID:              s1\nName:              key\nLabels:\n - a\n - b=1\n\
                        Driver:            \nCreated at:        1970-01-01 00:00:01 +0000 utc\n\
                        Updated at:        1970-01-01 00:00:02 +0000 utc\n";
        assert_eq!(secret_text(&secret), expected);
        let expected = "ID:\t\t\tc1\nName:\t\t\tkey\nLabels:\n - a\n - b=1\n\
                        Created at:            \t1970-01-01 00:00:01 +0000 utc\n\
                        Updated at:            \t1970-01-01 00:00:02 +0000 utc\nData:\nsome text\n";
        assert_eq!(config_text(&config), expected);
    }
}
