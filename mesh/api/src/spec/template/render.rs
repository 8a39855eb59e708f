//! Evaluates a parsed Go template over a JSON value.
//!
//! The CLI's `--format` and the log option `tag` share this evaluator. Each provides a [`Host`],
//! which receives the output and decides what a template may do.

use std::ops::ControlFlow::{self, Break, Continue};

use serde_json::Value;

use super::functions::{is_true, text};
use super::syntax::{Call, Condition, Node, Operand, Pipe};

/// The output and the policies of one evaluation. Any error ends the evaluation.
#[allow(clippy::missing_errors_doc, reason = "each host decides what is an error")]
pub trait Host {
    /// Receives the text of a pipe's value, or the template's own text if `pipe` is `None`.
    fn write(&mut self, text: &str, pipe: Option<&Pipe>) -> Result<(), String>;

    /// Calls a function of the dialect.
    fn call(&self, function: &str, arguments: &[Value]) -> Result<Value, String>;

    /// Returns the value of an absent field. `top_level` is its name if the root lacks it.
    fn missing(&self, top_level: Option<&str>) -> Result<Value, String>;

    /// Is called before each loop, and before each use of a variable other than `$`.
    fn allow_loops_and_variables(&self) -> Result<(), String>;
}

/// Evaluates a template.
///
/// * `work_max` - the limit for the bytes of all intermediate values together. Nested calls
///   multiply their sizes, so a daemon must set it.
///
/// # Errors
/// The host returns an error, or the template exceeds `work_max`.
pub fn render(
    nodes: &[Node],
    root: &Value,
    work_max: Option<usize>,
    host: &mut dyn Host,
) -> Result<(), String> {
    let mut evaluator = Evaluator { host, root, variables: Vec::new(), work: 0, work_max };
    evaluator.block(nodes, root).map(drop)
}

/// The result of a block, which `break` and `continue` leave early.
type Flow = Result<ControlFlow<Jump>, String>;

#[derive(PartialEq)]
enum Jump {
    LeaveLoop,
    NextItem,
}

struct Evaluator<'t> {
    host: &'t mut dyn Host,
    root: &'t Value,
    /// The innermost variable comes last.
    variables: Vec<(&'t str, Value)>,
    work: usize,
    work_max: Option<usize>,
}

impl<'t> Evaluator<'t> {
    fn block(&mut self, nodes: &'t [Node], dot: &Value) -> Flow {
        for node in nodes {
            let outer = self.variables.len();
            let flow = self.node(node, dot)?;
            // A declaration lasts until the end of the node that contains this block.
            if !matches!(node, Node::Declare(..)) {
                self.variables.truncate(outer);
            }
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(Continue(()))
    }

    fn node(&mut self, node: &'t Node, dot: &Value) -> Flow {
        match node {
            Node::Text(text) => self.host.write(text, None)?,
            Node::Show(pipe) => {
                let value = self.pipe(pipe, dot)?;
                self.host.write(&text(&value), Some(pipe))?;
            }
            Node::Declare(name, pipe) => {
                let value = self.pipe(pipe, dot)?;
                self.declare(name, value)?;
            }
            Node::Assign(name, pipe) => {
                let value = self.pipe(pipe, dot)?;
                if let Some(variable) = self.variable(name)? {
                    *variable = value;
                }
            }
            Node::Break => return Ok(Break(Jump::LeaveLoop)),
            Node::Continue => return Ok(Break(Jump::NextItem)),
            Node::If(Condition { name, value }, then, other)
            | Node::With(Condition { name, value }, then, other) => {
                let value = self.pipe(value, dot)?;
                if let Some(name) = name {
                    self.declare(name, value.clone())?;
                }
                return match node {
                    _ if !is_true(&value) => self.block(other, dot),
                    Node::With(..) => self.block(then, &value),
                    _ => self.block(then, dot),
                };
            }
            Node::Range { names, over, each, none } => {
                self.host.allow_loops_and_variables()?;
                let items: Vec<(Value, Value)> = match self.pipe(over, dot)? {
                    Value::Array(items) => (0_usize..).map(Value::from).zip(items).collect(),
                    Value::Object(map) => map.into_iter().map(|(k, v)| (k.into(), v)).collect(),
                    _ => Vec::new(),
                };
                if items.is_empty() {
                    return self.block(none, dot);
                }
                let outer = self.variables.len();
                for (index, item) in items {
                    self.variables.truncate(outer);
                    // The last name is the item's, and the one before it is the index's.
                    for (name, value) in names.iter().rev().zip([&item, &index]) {
                        self.declare(name, value.clone())?;
                    }
                    if self.block(each, &item)? == Break(Jump::LeaveLoop) {
                        break;
                    }
                }
            }
        }
        Ok(Continue(()))
    }

    fn declare(&mut self, name: &'t str, value: Value) -> Result<(), String> {
        self.host.allow_loops_and_variables()?;
        self.variables.push((name, value));
        Ok(())
    }

    fn variable(&mut self, name: &str) -> Result<Option<&mut Value>, String> {
        self.host.allow_loops_and_variables()?;
        Ok(self.variables.iter_mut().rfind(|(known, _)| *known == name).map(|(_, value)| value))
    }

    fn pipe(&mut self, pipe: &Pipe, dot: &Value) -> Result<Value, String> {
        let mut result = None;
        for Call { function, operands } in &pipe.0 {
            let mut arguments = Vec::new();
            for operand in operands {
                let value = self.operand(operand, dot)?;
                arguments.push(self.charge(value)?);
            }
            arguments.extend(result);
            result = match function {
                Some(function) => Some(self.charge(self.host.call(function, &arguments)?)?),
                None => arguments.pop(),
            };
        }
        Ok(result.unwrap_or_default())
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, String> {
        let (value, path) = match operand {
            Operand::Literal(value) => return Ok(value.clone()),
            Operand::Dot(path) => (dot, path),
            Operand::Variable(name, path) if name == "$" => (self.root, path),
            Operand::Variable(name, path) => {
                (&self.variable(name)?.cloned().unwrap_or_default(), path)
            }
            Operand::Group(pipe, path) => (&self.pipe(pipe, dot)?, path),
        };
        if let Some(found) = path.iter().try_fold(value, |value, name| value.get(name)) {
            return Ok(found.clone());
        }
        let top_level = path.first().filter(|name| value.get(name).is_none() && value == self.root);
        self.host.missing(top_level.map(String::as_str))
    }

    /// Counts an intermediate value against the work limit.
    fn charge(&mut self, value: Value) -> Result<Value, String> {
        if let Some(max) = self.work_max {
            self.work += text(&value).len();
            if self.work > max {
                let kib = max >> 10;
                return Err(format!("its intermediate values exceed {kib} KiB: simplify it"));
            }
        }
        Ok(value)
    }
}
