//! Fills in the log option `tag`: a Go template over Docker's fields of a container.
//!
//! Fields, pipes, `if`, `with` and the functions below are known; loops and variables are refused.
//! What a map or a list lacks is empty, so a template that fits one task fits all.
//!
//! Source: moby, `daemon/logger/{loginfo.go,templates}`.

use std::cell::Cell;

use serde_json::{Value, json};
use shoal_api::template::syntax::{self, Call, Condition, Dialect, Node, Operand, Pipe};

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
    let mut filler = Filler { fields: &fields, tag: String::new(), work: Cell::new(0) };
    filler.fill(&syntax::nodes(template, &DIALECT)?, &fields)?;
    Ok(filler.tag)
}

struct Filler<'a> {
    fields: &'a Value,
    tag: String,
    /// Bytes of the intermediate values so far.
    work: Cell<usize>,
}

impl Filler<'_> {
    fn fill(&mut self, nodes: &[Node], dot: &Value) -> Result<(), String> {
        for node in nodes {
            match node {
                Node::Text(text) => self.tag += text,
                Node::Show(pipe) => {
                    let value = self.value(pipe, dot)?;
                    self.tag += &text(&value);
                }
                Node::If(Condition { name: None, value }, then, other) => {
                    let holds = is_true(&self.value(value, dot)?);
                    self.fill(if holds { then } else { other }, dot)?;
                }
                Node::With(Condition { name: None, value }, then, other) => {
                    match self.value(value, dot)? {
                        value if is_true(&value) => self.fill(then, &value)?,
                        _ => self.fill(other, dot)?,
                    }
                }
                _ => return Err("loops and variables need a Docker Engine".into()),
            }
            fits(self.tag.len())?;
        }
        Ok(())
    }

    fn value(&self, pipe: &Pipe, dot: &Value) -> Result<Value, String> {
        let mut value = None;
        for Call { function, operands } in &pipe.0 {
            let values = operands.iter().map(|operand| self.charge(self.operand(operand, dot)?));
            let mut values = values.chain(value.take().map(Ok)).collect::<Result<Vec<_>, _>>()?;
            value = match function {
                Some(function) => Some(self.charge(call(function, &values)?)?),
                None => values.pop(),
            };
        }
        Ok(value.unwrap_or_default())
    }

    fn charge(&self, value: Value) -> Result<Value, String> {
        self.work.set(self.work.get() + text(&value).len());
        match self.work.get() {
            ..=WORK_MAX => Ok(value),
            _ => Err(format!("its intermediate values exceed {} KiB: simplify it", WORK_MAX >> 10)),
        }
    }

    fn operand(&self, operand: &Operand, dot: &Value) -> Result<Value, String> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Dot(path) => self.at(dot, path),
            Operand::Variable(name, path) if name == "$" => self.at(self.fields, path),
            Operand::Variable(name, _) => Err(format!("there is no variable {name}")),
            Operand::Group(pipe, path) => self.at(&self.value(pipe, dot)?, path),
        }
    }

    fn at(&self, value: &Value, path: &[String]) -> Result<Value, String> {
        match path.first() {
            Some(name) if value == self.fields && value.get(name).is_none() => Err(format!(
                "there is no field {name}: use one such as Name, ID, ImageName or Hostname"
            )),
            _ => Ok(path.iter().fold(value, |value, name| &value[name]).clone()),
        }
    }
}

fn call(function: &str, values: &[Value]) -> Result<Value, String> {
    let number = |value: &Value| value.as_u64().and_then(|number| usize::try_from(number).ok());
    let wrong = || format!("wrong arguments for {function}");
    Ok(match (function, values) {
        ("index", [map, Value::String(key)]) => map[key].clone(),
        ("index", [list, place]) => list[number(place).ok_or_else(wrong)?].clone(),
        ("split", [whole, Value::String(by)]) => {
            let whole = text(whole);
            // Counted first: each part takes far more memory than its bytes.
            fits(whole.split(by).count())?;
            whole.split(by).collect()
        }
        ("join", [Value::Array(items), Value::String(by)]) => {
            // Looked at first: joins within joins multiply their lengths.
            fits(items.len().saturating_mul(by.len()))?;
            items.iter().map(text).collect::<Vec<_>>().join(by).into()
        }
        ("lower", [value]) => text(value).to_lowercase().into(),
        ("upper", [value]) => text(value).to_uppercase().into(),
        ("truncate", [value, length]) => {
            text(value).chars().take(number(length).ok_or_else(wrong)?).collect::<String>().into()
        }
        _ => return Err(wrong()),
    })
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn is_true(value: &Value) -> bool {
    ![json!(null), json!(false), json!(0), json!(""), json!([]), json!({})].contains(value)
}

fn fits(bytes: usize) -> Result<(), String> {
    if bytes <= TAG_MAX { Ok(()) } else { Err(format!("a tag must be at most {TAG_MAX} bytes")) }
}
