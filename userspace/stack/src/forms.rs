//! Writes every description in one form, so that two of them can be laid over each other.
//!
//! Lists of `KEY=VALUE` become keys, `8080:80` becomes a long port, one word becomes a list of one,
//! paths become absolute, and variables of `env_file` become those of `environment`.
//!
//! Source: compose-spec, 05-services.md, "Short syntax" of each key; `docker/cli`,
//! cli/compose/loader/loader.go.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use crate::at::{At, Error, Note};
use crate::budget::Budget;
use crate::dotenv::{EnvEntry, read_env_file};
use crate::fields::{Fields, ignored};
use crate::host_context::HostContext;
use crate::interpolate::Variables;
use crate::node::{Map, NODE_BYTES, Node, Value};
use crate::{ports, units, volumes};

/// Bytes of a file of variables: one more than a process could ever have.
const ENV_FILE_MAX: u64 = (1 << 20) + 1;

/// Words that only a shell would act on.
const OPERATORS: [&str; 8] = ["&&", "||", "|", "&", ";", "<", ">", ">>"];

/// Where a description comes from.
pub(crate) struct Origin<'a> {
    /// Its relative paths begin there.
    pub directory: &'a Path,
    pub variables: &'a Variables<'a>,
    pub outside: &'a HostContext<'a>,
    /// What is worth a word; once, however many services share the line.
    pub notes: &'a RefCell<BTreeSet<Note>>,
    pub budget: &'a Budget,
}

impl Origin<'_> {
    fn note(&self, note: Note) {
        self.notes.borrow_mut().insert(note);
    }

    /// A path from the root of the files.
    fn path(&self, path: &str, at: &At) -> Result<String, Error> {
        let path = volumes::source(path, self.directory, self.variables.get("HOME"));
        self.budget.take(path.len(), at)?;
        Ok(path)
    }

    /// The value of a variable that is passed on by its name.
    fn variable(&self, name: &str, at: &At) -> Result<Option<String>, Error> {
        let value = self.variables.get(name);
        self.budget.take(value.as_ref().map_or(0, String::len), at)?;
        Ok(value)
    }
}

/// What a key of a service becomes.
enum Form {
    /// `A=1` becomes `A: 1`.
    Pairs,
    /// A word becomes a list of one.
    List,
    /// Names become keys with nothing below them.
    Names,
    /// A command becomes a list of its words.
    Words,
    /// A name becomes `source: NAME`.
    Sources,
}

const SERVICE: [(&str, Form); 15] = [
    ("annotations", Form::Pairs),
    ("command", Form::Words),
    ("configs", Form::Sources),
    ("depends_on", Form::Names),
    ("dns", Form::List),
    ("dns_opt", Form::List),
    ("dns_search", Form::List),
    ("entrypoint", Form::Words),
    ("environment", Form::Pairs),
    ("labels", Form::Pairs),
    ("networks", Form::Names),
    ("profiles", Form::List),
    ("secrets", Form::Sources),
    ("sysctls", Form::Pairs),
    ("tmpfs", Form::List),
];

/// Writes a service in the one form.
///
/// # Errors
/// A part means nothing.
pub(crate) fn service(name: &str, node: &mut Node, origin: &Origin<'_>) -> Result<(), Error> {
    let what = format!("service {name}");
    // Says so where it is no map.
    Fields::of(node, &what)?;
    let Value::Map(map) = &mut node.value else { return Ok(()) };
    for (key, form) in &SERVICE {
        if let Some(node) = map.get_mut(*key) {
            apply(form, node, &format!("{what}: {key}"), origin)?;
        }
    }
    environment(map, &what, origin)?;
    hosts(map, &what, origin)?;
    if let Some(Node { value: Value::Map(deploy), .. }) = map.get_mut("deploy")
        && let Some(labels) = deploy.get_mut("labels")
    {
        apply(&Form::Pairs, labels, &format!("{what}: deploy: labels"), origin)?;
    }
    if let Some(Node { value: Value::Map(check), .. }) = map.get_mut("healthcheck")
        && let Some(test) = check.get_mut("test")
        && let Some(command) = test.as_text()
    {
        let words = ["CMD-SHELL", command].map(|word| Node::text(&test.at, word));
        test.value = Value::List(words.into());
    }
    each(map, "ports", |node, text| ports::long(node, text, &what, origin.budget))?;
    each(map, "volumes", |node, text| {
        let long = volumes::long(node, text);
        Ok(vec![long.map_err(|why| node.at.error(format!("{what}: volumes: {why}")))?])
    })?;
    if let Some(Node { value: Value::List(mounts), .. }) = map.get_mut("volumes") {
        mounts.iter_mut().try_for_each(|mount| bind(mount, origin))?;
    }
    Ok(())
}

/// Writes a network, volume, secret or config in the one form.
///
/// # Errors
/// A part means nothing.
pub(crate) fn object(what: &str, node: &mut Node, origin: &Origin<'_>) -> Result<(), Error> {
    Fields::of(node, what)?;
    let Value::Map(map) = &mut node.value else { return Ok(()) };
    for key in ["labels", "driver_opts"] {
        if let Some(node) = map.get_mut(key) {
            apply(&Form::Pairs, node, &format!("{what}: {key}"), origin)?;
        }
    }
    if let Some(Node { value: Value::Text(path), at }) = map.get_mut("file") {
        *path = origin.path(path, at)?;
    }
    Ok(())
}

fn apply(form: &Form, node: &mut Node, what: &str, origin: &Origin<'_>) -> Result<(), Error> {
    let at = node.at.clone();
    match (form, &mut node.value) {
        (Form::Pairs, Value::List(items)) => {
            let mut map = Map::new();
            for item in std::mem::take(items) {
                let Some(text) = item.as_text() else {
                    return Err(item.at.error(format!(
                        "{what}: write KEY=VALUE, or leave out the '-' before each KEY: VALUE"
                    )));
                };
                let (key, value) = match text.split_once('=') {
                    Some((key, value)) => (key, Node::text(&item.at, value)),
                    None => (text, Node::null(&item.at)),
                };
                if key.is_empty() {
                    // As a variable that is not set leaves it. The value may be a password.
                    origin
                        .note(item.at.note(format!("{what}: an entry without a name is ignored")));
                    continue;
                }
                map.insert(key.to_owned(), value);
            }
            node.value = Value::Map(map);
        }
        (Form::Names, Value::List(items)) => {
            let mut map = Map::new();
            for item in std::mem::take(items) {
                let Some(name) = item.as_text() else {
                    return Err(item.at.error(format!("{what}: a name is required")));
                };
                map.insert(name.to_owned(), Node::null(&item.at));
            }
            node.value = Value::Map(map);
        }
        (Form::List, Value::Text(text)) => {
            node.value = Value::List(vec![Node::text(&at, std::mem::take(text))]);
        }
        (Form::Words, Value::Text(text)) => {
            let words = units::command(text).map_err(|why| at.error(format!("{what}: {why}")))?;
            origin.budget.take(words.len() * NODE_BYTES, &at)?;
            if let Some(word) = words.iter().find(|word| OPERATORS.contains(&word.as_str())) {
                let why = "the command is not run by a shell: write sh -c '...'";
                origin.note(at.note(format!("{what}: '{word}' is passed as an argument: {why}")));
            }
            let words = words.into_iter().map(|word| Node::text(&at, word));
            node.value = Value::List(words.collect());
        }
        (Form::Sources, Value::List(items)) => {
            for item in items.iter_mut() {
                if let Some(name) = item.as_text() {
                    *item = Node::map(&item.at, [("source", name.to_owned())]);
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Puts long forms in the place of short ones.
fn each(
    map: &mut Map,
    key: &str,
    long: impl Fn(&Node, &str) -> Result<Vec<Node>, Error>,
) -> Result<(), Error> {
    let Some(Node { value: Value::List(items), .. }) = map.get_mut(key) else { return Ok(()) };
    for item in std::mem::take(items) {
        match item.as_text() {
            Some(text) => items.extend(long(&item, text)?),
            None => items.push(item),
        }
    }
    Ok(())
}

/// A bind begins at the root of the nodes' files.
fn bind(mount: &mut Node, origin: &Origin<'_>) -> Result<(), Error> {
    if mount.text_of("type") != Some("bind") {
        return Ok(());
    }
    let Value::Map(map) = &mut mount.value else { return Ok(()) };
    if let Some(Node { value: Value::Text(path), at }) = map.get_mut("source") {
        *path = origin.path(path, at)?;
    }
    Ok(())
}

/// Joins the variables of files with those of the service, which count more. One without a value,
/// or with an empty one, has that of the user's environment.
fn environment(map: &mut Map, what: &str, origin: &Origin<'_>) -> Result<(), Error> {
    let mut all = Map::new();
    let mut at = None;
    if let Some(files) = map.remove("env_file") {
        at = Some(files.at.clone());
        let files = match files.value {
            Value::List(files) => files,
            Value::Null => Vec::new(),
            value => vec![Node { at: files.at, value }],
        };
        for file in &files {
            env_file(file, what, origin, &mut all)?;
        }
    }
    match map.remove("environment") {
        Some(Node { value: Value::Map(own), at: place }) => {
            at = Some(place);
            all.extend(own);
        }
        // For who reads it: it is no map.
        Some(node) if node.value != Value::Null => {
            map.insert("environment".to_owned(), node);
            return Ok(());
        }
        _ => {}
    }
    for (name, node) in &mut all {
        if (node.value == Value::Null || node.as_text() == Some(""))
            && let Some(value) = origin.variable(name, &node.at)?
        {
            node.value = Value::Text(value);
        }
    }
    if let Some(at) = at {
        map.insert("environment".to_owned(), Node { at, value: Value::Map(all) });
    }
    Ok(())
}

/// `web.env`, or `path: web.env` with `required: false`.
fn env_file(node: &Node, what: &str, origin: &Origin<'_>, to: &mut Map) -> Result<(), Error> {
    let what = format!("{what}: env_file");
    let (path, required) = match node.as_text() {
        Some(path) => (path, true),
        None => {
            let mut fields = Fields::of(node, &what)?;
            let path = fields.text("path")?;
            let required = fields.truth("required")?.unwrap_or(true);
            fields.read("format", |format| match format {
                "raw" => Ok(()),
                _ => Err(format!("'{format}' is not a known format: remove it")),
            })?;
            fields.end()?;
            (path.ok_or_else(|| node.at.error(format!("{what}: 'path' is missing")))?, required)
        }
    };
    let path = origin.path(path, &node.at)?;
    let bytes = match (origin.outside.read)(Path::new(&path), ENV_FILE_MAX) {
        Ok(bytes) => bytes,
        Err(error) if !required && error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(node.at.error(format!("{what}: cannot read {path}: {error}"))),
    };
    let file: Arc<str> = Arc::from(path);
    if bytes.len() as u64 >= ENV_FILE_MAX {
        return Err(At::new(&file, 0)
            .error("the file is larger than 1 MiB, the limit for an environment file"));
    }
    origin.budget.take(bytes.len(), &node.at)?;
    for entry in read_env_file(&file, &bytes)? {
        origin.budget.take(NODE_BYTES, &entry.at)?;
        if let Some(warning) = entry.warning() {
            origin.note(warning);
        }
        let EnvEntry { name, value, at } = entry;
        // A name alone stands for the variable of the user's environment, if there is one.
        let value = if value.is_some() { value } else { origin.variable(&name, &at)? };
        if let Some(value) = value {
            to.insert(name, Node::text(&at, value));
        }
    }
    Ok(())
}

/// `NAME:IP`, whether they came as keys or as a list, with `=` or with `:`.
fn hosts(map: &mut Map, what: &str, origin: &Origin<'_>) -> Result<(), Error> {
    let Some(node) = map.get_mut("extra_hosts") else { return Ok(()) };
    let mut hosts = Vec::new();
    let mut add = |node: &Node, pair: Option<(&str, &str)>| match pair
        .map(|(name, address)| (name.trim(), address.trim()))
    {
        Some((name, address)) if !name.is_empty() && !address.is_empty() => {
            hosts.push(Node::text(&node.at, format!("{name}:{address}")));
        }
        _ => origin.note(ignored(&format!("{what}: extra_hosts"), node, "write NAME:ADDRESS")),
    };
    match &node.value {
        Value::Map(map) => {
            for (name, addresses) in map {
                let addresses = match &addresses.value {
                    Value::List(addresses) => &addresses[..],
                    _ => std::slice::from_ref(addresses),
                };
                for address in addresses {
                    origin.budget.take(name.len(), &address.at)?;
                    add(address, address.as_text().map(|text| (name.as_str(), text)));
                }
            }
        }
        Value::List(items) => {
            for item in items {
                add(item, item.as_text().and_then(|text| text.split_once(['=', ':'])));
            }
        }
        _ => return Ok(()),
    }
    node.value = Value::List(hosts);
    Ok(())
}
