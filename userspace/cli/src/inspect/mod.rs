//! Whole objects as JSON with Docker's field names, for `inspect`.
//!
//! An array with an object for each word, as Docker prints it. A word that means nothing is told on
//! stderr after the objects that were found.

use serde_json::Value;
use shoal_api::escape;
use shoal_terminal::Usage;
use shoal_terminal::listing::Format;
use shoal_terminal::output::{json_line, printable_json};

mod objects;
pub mod options;
pub mod spec;

pub use objects::{Document, node, task};

/// How `inspect` prints objects.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Style {
    /// Print human-readable text instead of JSON.
    #[arg(long)]
    pretty: bool,
    /// Output format: json, or a Go template such as '{{.ID}}'.
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<Format>,
}

impl Style {
    /// Whether it is for people.
    pub fn is_pretty(&self) -> bool {
        self.pretty
    }

    /// Checks that the flags go together.
    ///
    /// # Errors
    /// A template for people's eyes, in Docker's words.
    pub fn check(&self) -> Result<(), Usage> {
        if self.pretty && self.format.is_some() {
            let text = "cannot supply extra formatting options to the pretty template";
            return Err(Usage(text.to_owned()));
        }
        Ok(())
    }

    /// The text of some documents; `pretty` lays one out for people.
    pub fn text(
        &self,
        documents: &[Value],
        pretty: impl Fn(&Value) -> String,
    ) -> anyhow::Result<String> {
        if self.pretty {
            let texts = documents.iter().map(|document| pretty(&escaped(document)));
            return Ok(texts.collect::<Vec<_>>().join("\n"));
        }
        formatted(documents, self.format.as_ref())
    }
}

/// A document with each text on one line, but the root certificate, which is the managers'.
fn escaped(value: &Value) -> Value {
    let field = |(key, value): (&String, &Value)| match key.as_str() {
        "TLSInfo" if value.is_object() => (key.clone(), value.clone()),
        _ => (escape::terminal(key).into_owned(), escaped(value)),
    };
    match value {
        Value::String(text) => escape::terminal(text).into(),
        Value::Array(items) => items.iter().map(escaped).collect(),
        Value::Object(fields) => Value::Object(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}

/// The text of some documents in a format; without one, an array laid out over lines.
///
/// # Errors
/// None that a document of JSON could have.
pub fn formatted(documents: &[Value], format: Option<&Format>) -> anyhow::Result<String> {
    let all = documents.iter();
    Ok(match format {
        None | Some(Format::Table) => {
            printable_json(&serde_json::to_string_pretty(documents)?) + "\n"
        }
        Some(Format::Json) => all.map(|document| json_line(document) + "\n").collect(),
        Some(Format::Template(template) | Format::Columns(template)) => {
            all.map(|document| format!("{}\n", template.render(document))).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_are_printed_as_the_flags_say() {
        let documents = [json!({ "ID": "a" }), json!({ "ID": "b" })];
        let text = |format: Option<&str>, pretty| {
            let format = format.map(|format| format.parse().unwrap());
            let id = |document: &Value| format!("ID: {}\n", document["ID"]);
            Style { pretty, format }.text(&documents, id).unwrap()
        };
        assert_eq!(text(Some("{{.ID}}"), false), "a\nb\n");
        assert_eq!(text(Some("json"), false), "{\"ID\":\"a\"}\n{\"ID\":\"b\"}\n");
        assert_eq!(text(None, true), "ID: \"a\"\n\nID: \"b\"\n");
        assert!(text(None, false).starts_with("[\n  {\n"));
        let both = Style { pretty: true, format: Some(Format::Json) };
        assert!(both.check().unwrap_err().to_string().contains("pretty template"));
    }

    #[test]
    fn people_see_control_characters_escaped_and_programs_get_them_exactly() {
        let documents = [json!({ "Labels": { "k\u{7}": ["a\nb\u{202e}"] } })];
        let label = |document: &Value| {
            let (key, values) = document["Labels"].as_object().unwrap().iter().next().unwrap();
            format!("{key}={}", values[0].as_str().unwrap())
        };
        let pretty = Style { pretty: true, format: None }.text(&documents, label).unwrap();
        assert_eq!(pretty, r"k\u{7}=a\nb\u{202e}");
        for format in [None, Some(Format::Json)] {
            let text = formatted(&documents, format.as_ref()).unwrap();
            assert!(text.contains(r#""a\nb\u202e""#), "{text}");
        }
    }
}
