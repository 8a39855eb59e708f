//! `--format TEMPLATE`: Go's templates, as people use them with `docker`.
//!
//! Fields, pipes, variables, `if`, `with` and `range` with `else`, `break` and `continue`, and
//! Docker's functions besides Go's own ([`functions`]). Text between has `\t` and `\n` in it. What
//! Go prints as `map[a:b]` is JSON here. Control characters in values are escaped; those in the
//! template's own text are the user's, and stay.

use serde_json::Value;
use shoal_api::escape;
use shoal_api::template::functions;
use shoal_api::template::render::{Host, render};
use shoal_api::template::syntax::{self, Dialect, Node, Operand, Pipe};

use crate::output;

const DIALECT: Dialect =
    Dialect { functions: &functions::NAMES, unquote: |text| serde_json::from_str(text).ok() };

/// A text with fields in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    nodes: Vec<Node>,
}

/// These functions leave a table's header unchanged, as in Docker.
const KEEP_HEADERS: [&str; 7] = ["join", "json", "lower", "split", "title", "truncate", "upper"];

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
        let mut output = Output { text: String::new(), target };
        render(&self.nodes, object, None, &mut output).expect("this host refuses nothing");
        output.text
    }
}

/// What a template is rendered as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Document,
    Row,
    Header,
}

/// Collects the rendered text, and escapes the values in it.
struct Output {
    text: String,
    target: Target,
}

impl Host for Output {
    fn write(&mut self, text: &str, pipe: Option<&Pipe>) -> Result<(), String> {
        match pipe {
            None => {
                if output::lines(text) != text {
                    output::keep_template_controls();
                }
                self.text += text;
            }
            Some(pipe) if self.target == Target::Row && !lays_out(pipe) => {
                self.text += &escape::terminal(text);
            }
            Some(_) => self.text += &output::lines(text),
        }
        Ok(())
    }

    fn call(&self, function: &str, arguments: &[Value]) -> Result<Value, String> {
        if self.target == Target::Header && KEEP_HEADERS.contains(&function) {
            return Ok(arguments.first().cloned().unwrap_or_default());
        }
        Ok(functions::call(function, arguments))
    }

    fn missing(&self, _: Option<&str>) -> Result<Value, String> {
        Ok(Value::Null)
    }

    fn allow_loops_and_variables(&self) -> Result<(), String> {
        Ok(())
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
        check("{{$a := 1}}{{if .Self}}{{$a := 2}}{{$a}}{{end}}{{$a}}", "21");
        check("{{range .Env}}{{$a}}{{$a := .}}{{end}}", "<no value><no value>");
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
