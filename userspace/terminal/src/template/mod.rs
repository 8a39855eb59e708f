//! `--format TEMPLATE`: Go's templates, as people use them with `docker`.
//!
//! Fields, pipes, variables, `if`, `with` and `range` with `else`, `break` and `continue`, and
//! Docker's functions besides Go's own ([`functions`]). Text between has `\t` and `\n` in it. What
//! Go prints as `map[a:b]` is JSON here. Control characters in values are escaped; those in the
//! template's own text are the user's, and stay.

mod functions;

use std::ops::ControlFlow;

use serde_json::Value;
use shoal_api::escape;
use shoal_api::template::syntax::{self, Call, Condition, Dialect, Node, Operand, Pipe};

use crate::output;

const DIALECT: Dialect =
    Dialect { functions: &functions::NAMES, unquote: |text| serde_json::from_str(text).ok() };

/// A text with fields in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    nodes: Vec<Node>,
}

/// What Go prints for a field that is not there.
const NO_VALUE: &str = "<no value>";

impl Template {
    /// Reads a template.
    ///
    /// # Errors
    /// Something between braces that is not understood.
    pub fn parse(text: &str) -> Result<Self, String> {
        let nodes = syntax::nodes(text, &DIALECT)
            .map_err(|error| format!("template parsing error: {error}"))?;
        Ok(Self { nodes })
    }

    /// Names of the fields, in order; the last one of each path.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        let mut fields = Vec::new();
        self.nodes.iter().for_each(|node| node.fields(&mut fields));
        fields.into_iter()
    }

    /// Fills it with an object's fields.
    pub fn render(&self, object: &Value) -> String {
        self.fill(object, Target::Document)
    }

    /// The same for one row of a list, where a value's line feeds and tabs would forge others.
    pub fn render_row(&self, object: &Value) -> String {
        self.fill(object, Target::Row)
    }

    /// The same for the header of a table.
    pub fn render_header(&self, headers: &Value) -> String {
        self.fill(headers, Target::Header)
    }

    fn fill(&self, object: &Value, target: Target) -> String {
        let variables = vec![("$", object.clone())];
        let mut renderer = Renderer { text: String::new(), target, variables };
        let _ends = renderer.fill(&self.nodes, object);
        renderer.text
    }
}

/// What a template is rendered as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Document,
    Row,
    Header,
}

/// Whether a loop's item is filled to its end.
type Flow = ControlFlow<LoopControl>;

/// Where a loop goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoopControl {
    /// Behind it.
    Out,
    /// At its next item.
    Next,
}

/// A template on its way to text.
struct Renderer<'t> {
    text: String,
    target: Target,
    /// The innermost comes last; `$` is the whole object.
    variables: Vec<(&'t str, Value)>,
}

impl<'t> Renderer<'t> {
    fn fill(&mut self, nodes: &'t [Node], dot: &Value) -> Flow {
        let outer = self.variables.len();
        let mut flow = ControlFlow::Continue(());
        for node in nodes {
            flow = self.fill_one(node, dot);
            if flow.is_break() {
                break;
            }
        }
        self.variables.truncate(outer);
        flow
    }

    fn fill_one(&mut self, node: &'t Node, dot: &Value) -> Flow {
        match node {
            Node::Text(text) => {
                if output::lines(text) != *text {
                    output::keep_template_controls();
                }
                self.text += text;
            }
            Node::Show(pipe) => {
                let text = functions::text(&self.value(pipe, dot));
                match self.target == Target::Row && !lays_out(pipe) {
                    true => self.text += &escape::terminal(&text),
                    false => self.text += &output::lines(&text),
                }
            }
            Node::Declare(name, pipe) => {
                let value = self.value(pipe, dot);
                self.variables.push((name, value));
            }
            Node::Assign(name, pipe) => {
                let value = self.value(pipe, dot);
                if let Some(known) = self.variables.iter_mut().rev().find(|it| it.0 == name) {
                    known.1 = value;
                }
            }
            Node::Break => return ControlFlow::Break(LoopControl::Out),
            Node::Continue => return ControlFlow::Break(LoopControl::Next),
            Node::If(condition, then, other) => {
                return self.with(condition, dot, |renderer, value| {
                    let holds = functions::is_true(value);
                    renderer.fill(if holds { then } else { other }, dot)
                });
            }
            Node::With(condition, then, other) => {
                return self.with(condition, dot, |renderer, value| {
                    match functions::is_true(value) {
                        true => renderer.fill(then, value),
                        false => renderer.fill(other, dot),
                    }
                });
            }
            Node::Range { names, over, each, none } => {
                let over = self.value(over, dot);
                let items: Vec<(Value, &Value)> = match &over {
                    Value::Array(items) => (0_usize..).map(Value::from).zip(items).collect(),
                    Value::Object(items) => {
                        items.iter().map(|(key, item)| (key.as_str().into(), item)).collect()
                    }
                    _ => Vec::new(),
                };
                if items.is_empty() {
                    return self.fill(none, dot);
                }
                for (index, item) in items {
                    let known = self.variables.len();
                    match names.as_slice() {
                        [one] => self.variables.push((one, item.clone())),
                        [first, second] => {
                            self.variables.push((first, index));
                            self.variables.push((second, item.clone()));
                        }
                        _ => {}
                    }
                    let flow = self.fill(each, item);
                    self.variables.truncate(known);
                    if flow == ControlFlow::Break(LoopControl::Out) {
                        break;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Does something with a condition's value, which its variable has meanwhile.
    fn with(
        &mut self,
        condition: &'t Condition,
        dot: &Value,
        block: impl FnOnce(&mut Self, &Value) -> Flow,
    ) -> Flow {
        let (known, value) = (self.variables.len(), self.value(&condition.value, dot));
        self.variables.extend(condition.name.iter().map(|name| (name.as_str(), value.clone())));
        let flow = block(self, &value);
        self.variables.truncate(known);
        flow
    }

    fn value(&self, pipe: &Pipe, dot: &Value) -> Value {
        let mut value = None;
        for Call { function, operands } in &pipe.0 {
            let mut values: Vec<Value> = operands.iter().map(|it| self.operand(it, dot)).collect();
            values.extend(value.take());
            value = match function {
                Some(function)
                    if self.target == Target::Header
                        && functions::KEEP_HEADERS.contains(&function.as_str()) =>
                {
                    values.into_iter().next()
                }
                Some(function) => Some(functions::call(function, &values)),
                None => values.into_iter().next(),
            };
        }
        value.unwrap_or_default()
    }

    fn operand(&self, operand: &Operand, dot: &Value) -> Value {
        match operand {
            Operand::Literal(value) => value.clone(),
            Operand::Dot(path) => at(dot, path),
            Operand::Variable(name, path) => {
                let known = self.variables.iter().rev().find(|(known, _)| known == name);
                known.map_or(Value::Null, |(_, value)| at(value, path))
            }
            Operand::Group(pipe, path) => at(&self.value(pipe, dot), path),
        }
    }
}

/// Whether the template itself asks for line feeds or tabs in what a pipe gives.
fn lays_out(pipe: &Pipe) -> bool {
    let has_layout = |operand: &Operand| match operand {
        Operand::Literal(value) => value.as_str().is_some_and(|text| text.contains(['\n', '\t'])),
        Operand::Group(pipe, _) => lays_out(pipe),
        Operand::Dot(_) | Operand::Variable(..) => false,
    };
    pipe.0.iter().any(|call| {
        call.function.as_deref() == Some("println") || call.operands.iter().any(has_layout)
    })
}

/// What lies at a path; null where nothing does.
fn at(value: &Value, path: &[String]) -> Value {
    let found = path.iter().try_fold(value, |value, name| value.get(name));
    found.cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(template: &str, expected: &str) {
        let object = json!({
            "ID": "n",
            "Self": true,
            "Replicas": 3,
            "Spec": { "Role": "manager", "Labels": { "team.name": "blue", "zone": "a" } },
            "IPAM": { "Config": [{ "Subnet": "10.0.0.0/24" }, { "Subnet": "10.0.1.0/24" }] },
            "Env": ["A=1", "B=2"],
            "None": [],
        });
        assert_eq!(Template::parse(template).unwrap().render(&object), expected, "{template}");
    }

    #[test]
    fn fields_are_put_where_they_are_named() {
        check("{{.ID}}", "n");
        check("{{ .ID }}: {{.Spec.Role}}, {{.Self}}!", "n: manager, true!");
        check("{{json .ID}}\\t{{json .Spec.Labels.zone}}", "\"n\"\t\"a\"");
        check("{{.Spec.Labels.zone}}", "a");
        check("{{.Nope}} {{.ID.Nope}}", "<no value> <no value>");
        check("no fields", "no fields");
    }

    #[test]
    fn what_scripts_for_docker_ask_is_answered() {
        check("{{range .IPAM.Config}}{{.Subnet}} {{end}}", "10.0.0.0/24 10.0.1.0/24 ");
        check("{{(index .IPAM.Config 0).Subnet}}", "10.0.0.0/24");
        check(r#"{{index .Spec.Labels "team.name"}}"#, "blue");
        check(r#"[{{index .Spec.Labels "none"}}]"#, "[]");
        check("{{if .UpdateStatus}}{{.UpdateStatus.State}}{{else}}never{{end}}", "never");
        check("{{if not .Self}}a{{else if eq .Replicas 3}}b{{else}}c{{end}}", "b");
        check("{{with .Spec}}{{.Role}} of {{$.ID}}{{end}}", "manager of n");
        check("{{range $key, $value := .Spec.Labels}}{{$key}}={{$value}};{{end}}", {
            "team.name=blue;zone=a;"
        });
        check("{{range $i, $it := .Env}}{{if $i}}, {{end}}{{$it}}{{end}}", "A=1, B=2");
        check("{{range .None}}x{{else}}nothing{{end}}", "nothing");
        check("{{len .Env}} {{join .Env \",\"}} {{.ID | upper | printf \"%s-%d\" \"x\"}}", {
            "2 A=1,B=2 x-N"
        });
        check("{{ $n := len .Env }}{{- range .Env }}{{ $n }}{{ end -}}  .", "22.");
        check("{{$last := \"\"}}{{range .Env}}{{$last = .}}{{end}}{{$last}}", "B=2");
        check("{{range .Env}}{{if eq . \"B=2\"}}{{break}}{{end}}{{.}}{{end}}", "A=1");
        check("{{range .Env}}{{if eq . \"A=1\"}}{{continue}}{{end}}{{.}}{{end}}", "B=2");
        check("{{with $it := .Spec}}{{$it.Role}}{{end}}{{if $n := len .Env}}{{$n}}{{end}}", {
            "manager2"
        });
        check("{{printf \"%.3s\" \"abcdef\"}}", "abc");
        check("{{/* nothing */}}{{println .ID}}", "n\n");
        check(r#"{{if and (gt .Replicas 1) (ne .ID "m")}}{{"}}"}}{{end}}"#, "}}");
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let check = |template: &str, expected: &str| {
            let error = Template::parse(template).unwrap_err();
            assert_eq!(error, format!("template parsing error: {expected}"), "{template}");
        };
        check("{{.ID", "no }} in \"{{.ID\"");
        check("{{range .Tasks}}", "no {{end}} for {{range .Tasks}}");
        check("{{end}}", "unexpected {{end}}");
        check("{{ID}}", "function \"ID\" is not known, fields begin with a dot: {{.ID}}");
        check("{{.A..B}}", "\".A..B\" is not a field");
        check("{{break}}", "{{break}} outside {{range}}");
        check("{{}}", "missing value in {{}}");
        check("{{.A | .B}}", "expected a function after the pipe, not \".B\"");
        check("{{(.A}}", "a bracket is not closed in {{(.A}}");
        check("{{\"a}}", "no }} in \"{{\\\"a}}\"");
        let deep = format!("{{{{{}.A{}}}}}", "(".repeat(1_000), ")".repeat(1_000));
        assert!(
            Template::parse(&deep).unwrap_err().ends_with("brackets or blocks are nested too deep")
        );
    }

    #[test]
    fn columns_are_named_by_their_fields() {
        let template =
            Template::parse("{{.ID}}\\t{{if .Self}}{{upper .Spec.Role}}{{end}}").unwrap();
        assert_eq!(template.fields().collect::<Vec<_>>(), ["ID", "Self", "Role"]);
    }

    #[test]
    fn functions_leave_headers_as_they_are() {
        let template = Template::parse(r#"{{lower .A}} {{split .A ":"}} {{.A | json}}"#).unwrap();
        assert_eq!(template.render_header(&json!({ "A": "NAME" })), "NAME NAME NAME");
    }

    #[test]
    fn values_are_escaped_but_for_their_lines_and_the_templates_own_colors_stay() {
        let template = Template::parse("\u{1b}[1m{{.A}}{{printf \"|%s\" .A}}").unwrap();
        let text = template.render(&json!({ "A": "a\nb\u{1b}c" }));
        assert_eq!(text, "\u{1b}[1ma\nb\\u{1b}c|a\nb\\u{1b}c");
    }
}
