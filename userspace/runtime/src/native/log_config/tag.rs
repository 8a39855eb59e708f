//! Fills in the log option `tag`: a Go template over Docker's fields of a container.
//!
//! Fields, pipes, `if`, `with` and the functions below are known; loops and variables are refused.
//! What a map or a list lacks is empty, so a template that fits one task fits all.
//!
//! Source: moby, `daemon/logger/{loginfo.go,templates}`.

use serde_json::{Value, json};
use shoal_api::template::functions;
use shoal_api::template::render::{Host, render};
use shoal_api::template::syntax::{self, Dialect, Pipe};

use super::identity::{Identity, short};

/// Bytes of a tag, which goes with every line.
const TAG_MAX: usize = 4_096;
/// Bytes of all intermediate values of one template together. Nested calls multiply their sizes.
const WORK_MAX: usize = 512 << 10;

const DIALECT: Dialect = Dialect {
    functions: &["index", "split", "join", "lower", "upper", "truncate"],
    unquote: |text| serde_json::from_str(text).ok(),
};

/// The tag, or what is wrong with its template.
pub(super) fn fill(template: &str, identity: &Identity) -> Result<String, String> {
    let Identity { id, name, image, image_id, command, labels, hostname, .. } = identity;
    let (entrypoint, args) = command.split_at(command.len().min(1));
    let fields = json!({
        "ID": short(id),
        "FullID": id,
        "Name": name,
        "ImageID": short(image_id),
        "ImageFullID": image_id,
        "ImageName": image,
        "Command": command.join(" "),
        "Hostname": hostname,
        "DaemonName": "docker",
        "ContainerID": id,
        "ContainerName": format!("/{name}"),
        "ContainerImageID": image_id,
        "ContainerImageName": image,
        "ContainerEntrypoint": entrypoint.concat(),
        "ContainerArgs": args,
        "ContainerLabels": labels,
    });
    let mut tag = Tag(String::new());
    render(&syntax::nodes(template, &DIALECT)?, &fields, Some(WORK_MAX), &mut tag)?;
    Ok(tag.0)
}

/// The text of a tag so far.
struct Tag(String);

impl Host for Tag {
    fn write(&mut self, text: &str, _: Option<&Pipe>) -> Result<(), String> {
        self.0 += text;
        fits(self.0.len())
    }

    fn call(&self, function: &str, arguments: &[Value]) -> Result<Value, String> {
        match (function, arguments) {
            ("index", [_, Value::String(_)]) | ("lower" | "upper", [_]) => {}
            ("index" | "truncate", [_, number]) if number.is_u64() => {}
            // These two are checked before the call, because their results can be far larger.
            ("split", [whole, Value::String(by)]) => {
                fits(functions::text(whole).split(by).count())?;
            }
            ("join", [Value::Array(items), Value::String(by)]) => {
                fits(items.len().saturating_mul(by.len()))?;
            }
            _ => return Err(format!("wrong arguments for {function}")),
        }
        Ok(functions::call(function, arguments))
    }

    fn missing(&self, top_level: Option<&str>) -> Result<Value, String> {
        let Some(name) = top_level else { return Ok("".into()) };
        Err(format!("there is no field {name}: use one such as Name, ID, ImageName or Hostname"))
    }

    fn allow_loops_and_variables(&self) -> Result<(), String> {
        Err("loops and variables need a Docker Engine".into())
    }
}

fn fits(bytes: usize) -> Result<(), String> {
    if bytes <= TAG_MAX { Ok(()) } else { Err(format!("a tag must be at most {TAG_MAX} bytes")) }
}
