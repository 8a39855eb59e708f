//! The files of a stack, read and joined: what `stack config` shows.
//!
//! Variables are filled in, and descriptions written in one form, service by service as they are
//! taken out of their file: that of another file is read by that file's place.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use crate::at::{At, Error, Note};
use crate::budget::Budget;
use crate::fields::Fields;
use crate::forms::{self, Origin};
use crate::host_context::HostContext;
use crate::interpolate::Variables;
use crate::node::{Map, Node, Value};
use crate::{dotenv, merge, print, volumes, yaml};

/// Services of one stack. More are a mistake of whatever wrote the file, and each takes its share
/// of every node's kernel.
pub const SERVICES_MAX: usize = 1_000;

/// Services that extend each other in a row.
const EXTENDS_MAX: usize = 32;
/// Bytes of another file, and of `.env`: one more than there may be.
const FILE_MAX: u64 = (4 << 20) + 1;

const SECTIONS: [&str; 5] = ["services", "networks", "volumes", "secrets", "configs"];

/// A file that the user named.
#[derive(Clone, Debug)]
pub struct Text {
    /// As it is shown to the user.
    pub name: String,
    /// All of it.
    pub bytes: Vec<u8>,
}

/// The joined files.
#[derive(Debug)]
pub struct Project {
    pub(crate) sections: BTreeMap<&'static str, Map>,
    pub(crate) notes: Vec<Note>,
}

/// One file, as it was written.
struct File {
    path: PathBuf,
    directory: PathBuf,
    name: Arc<str>,
    root: Node,
}

struct Loader<'a> {
    outside: &'a HostContext<'a>,
    variables: Variables<'a>,
    budget: Budget,
    /// Files that services extend, read once.
    others: RefCell<BTreeMap<PathBuf, Rc<File>>>,
    /// Of the services, and the files of variables that they name.
    notes: RefCell<BTreeSet<Note>>,
}

impl Project {
    /// Reads files and lays each over those before it.
    ///
    /// # Errors
    /// The first part that means nothing.
    pub fn read(files: &[Text], outside: &HostContext<'_>) -> Result<Self, Error> {
        let loader = Loader::new(outside)?;
        let mut sections: BTreeMap<&'static str, Map> = BTreeMap::new();
        let mut notes = Vec::new();
        for text in files {
            let file = loader.parse(Path::new(&text.name), outside.directory, &text.bytes)?;
            for (section, map) in loader.file(&file, &mut notes)? {
                let all = sections.entry(section).or_default();
                for (key, node) in map {
                    match all.get_mut(&key) {
                        // What is no service means something as a whole.
                        Some(base) if section == "services" => merge::lay(base, node, ""),
                        Some(_) if node.value == Value::Null => {}
                        _ => drop(all.insert(key, node)),
                    }
                }
            }
        }
        notes.extend(loader.variables.notes());
        notes.extend(loader.notes.take());
        let profiles = loader.profiles();
        let services = sections.entry("services").or_default();
        let named = services.len();
        services.retain(|_, service| is_wanted(service, &profiles));
        let whole = |what: String| {
            let name = files.first().map_or("", |file| file.name.as_str());
            Err(At::new(&Arc::from(name), 0).error(what))
        };
        match services.len() {
            0 if named > 0 => {
                whole("all services have profiles: select one with --profile".to_owned())
            }
            0 => whole("there are no services: define them under `services:`".to_owned()),
            count if count > SERVICES_MAX => whole(too_many(count)),
            _ => Ok(Self { sections, notes }),
        }
    }

    /// The joined files as one, which can be deployed as it is.
    #[must_use]
    pub fn to_yaml(&self) -> String {
        let section = |(key, map): (&&str, &Map)| {
            let at = map.values().next()?.at.clone();
            Some(((*key).to_owned(), Node { at, value: Value::Map(map.clone()) }))
        };
        let root: Map = self.sections.iter().filter_map(section).collect();
        let Some(at) = root.values().next().map(|node| node.at.clone()) else {
            return String::new();
        };
        let mut root = Node { at, value: Value::Map(root) };
        // A dollar sign would begin a variable when the text is read again.
        let escaped = root.each_text(&mut |text, _| {
            if text.contains('$') {
                *text = text.replace('$', "$$");
            }
            Ok(())
        });
        debug_assert!(escaped.is_ok(), "nothing fails there");
        print::yaml(&root)
    }

    /// A section's objects.
    pub(crate) fn section(&self, name: &str) -> &Map {
        static EMPTY: Map = Map::new();
        self.sections.get(name).unwrap_or(&EMPTY)
    }
}

fn too_many(services: usize) -> String {
    format!("there are {services} services, and a stack can have at most {SERVICES_MAX}: split it")
}

fn is_wanted(service: &Node, profiles: &[String]) -> bool {
    let Value::Map(map) = &service.value else { return true };
    let Some(Value::List(own)) = map.get("profiles").map(|node| &node.value) else { return true };
    let active = |own: &Node| {
        profiles.iter().any(|profile| profile == "*" || own.as_text() == Some(profile.as_str()))
    };
    own.is_empty() || own.iter().any(active)
}

impl<'a> Loader<'a> {
    fn new(outside: &'a HostContext<'a>) -> Result<Self, Error> {
        let path = outside.directory.join(".env");
        let mut variables = Variables::new(outside.variable);
        let budget = Budget::default();
        match (outside.read)(&path, FILE_MAX) {
            Ok(bytes) => {
                let name: Arc<str> = Arc::from(path.display().to_string());
                if bytes.len() as u64 >= FILE_MAX {
                    return Err(At::new(&name, 0).error("the file is larger than 4 MiB"));
                }
                dotenv::read(&name, &bytes, &mut variables, &budget)?;
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
            }
            Err(error) => {
                let name = Arc::from(path.display().to_string());
                return Err(At::new(&name, 0).error(format!("cannot read the file: {error}")));
            }
        }
        Ok(Self {
            outside,
            variables,
            budget,
            others: RefCell::default(),
            notes: RefCell::default(),
        })
    }

    fn profiles(&self) -> Vec<String> {
        let named = self.variables.get("COMPOSE_PROFILES").unwrap_or_default();
        let named = named.split(',').map(|name| name.trim().to_owned());
        self.outside.profiles.iter().cloned().chain(named).collect()
    }

    fn parse(&self, path: &Path, directory: &Path, bytes: &[u8]) -> Result<File, Error> {
        let name: Arc<str> = Arc::from(path.display().to_string());
        let root = yaml::read(&name, bytes, &self.budget)?;
        if !matches!(root.value, Value::Map(_)) {
            let what = format!("a Compose file has keys such as `services:`, not {}", root.kind());
            return Err(root.at.error(what));
        }
        Ok(File { path: path.to_owned(), directory: directory.to_owned(), name, root })
    }

    /// A file's sections, each description in the one form.
    fn file(
        &self,
        file: &File,
        notes: &mut Vec<Note>,
    ) -> Result<BTreeMap<&'static str, Map>, Error> {
        let mut fields = Fields::of(&file.root, "the file")?;
        let mut sections = BTreeMap::new();
        for section in SECTIONS {
            let Some(node) = fields.take(section) else { continue };
            let Value::Map(map) = &node.value else {
                return Err(node.at.error(format!(
                    "{section}: expected a mapping of names, not {}",
                    node.kind()
                )));
            };
            if section == "services" && map.len() > SERVICES_MAX {
                return Err(node.at.error(too_many(map.len())));
            }
            let mut read = Map::new();
            for (key, node) in map {
                let node = match section {
                    "services" => self.service(file, key, node, &mut Vec::new())?,
                    _ => {
                        let what = format!("{} {key}", section.trim_end_matches('s'));
                        let mut node = self.filled(node)?;
                        forms::object(&what, &mut node, &self.origin(file))?;
                        node
                    }
                };
                read.insert(key.clone(), node);
            }
            sections.insert(section, read);
        }
        // Nothing depends on it any more.
        fields.take("version");
        fields.ignore(&[("name", "the stack name is set on the command line")], notes);
        fields.refuse(&[("include", "it is not supported: give each file with -c instead")])?;
        fields.end()?;
        Ok(sections)
    }

    fn origin<'s>(&'s self, file: &'s File) -> Origin<'s> {
        Origin {
            directory: &file.directory,
            variables: &self.variables,
            outside: self.outside,
            notes: &self.notes,
            budget: &self.budget,
        }
    }

    /// A copy with its variables filled in.
    fn filled(&self, node: &Node) -> Result<Node, Error> {
        self.budget.take(node.bytes(), &node.at)?;
        let mut node = node.clone();
        node.each_text(&mut |text, at| {
            if text.contains('$') {
                *text = self.variables.interpolate(text, at)?;
                self.budget.take(text.len(), at)?;
            }
            Ok(())
        })?;
        Ok(node)
    }

    /// A service in the one form, laid over the one that it extends.
    ///
    /// * `chain` - the services that extend this one, by file and name.
    fn service(
        &self,
        file: &File,
        name: &str,
        node: &Node,
        chain: &mut Vec<(PathBuf, String)>,
    ) -> Result<Node, Error> {
        let mut node = self.filled(node)?;
        let parent = match &mut node.value {
            Value::Map(map) => map.remove("extends").filter(|parent| parent.value != Value::Null),
            _ => None,
        };
        forms::service(name, &mut node, &self.origin(file))?;
        let Some(parent) = parent else { return Ok(node) };
        let what = format!("service {name}: extends");
        let here = (file.path.clone(), name.to_owned());
        if chain.contains(&here) || chain.len() >= EXTENDS_MAX {
            return Err(parent.at.error(format!("{what}: it is circular, or nested too deep")));
        }
        chain.push(here);
        let (service, path) = match parent.as_text() {
            Some(service) => (service, None),
            None => {
                let mut fields = Fields::of(&parent, &what)?;
                let (service, path) = (fields.text("service")?, fields.text("file")?);
                fields.end()?;
                (service.unwrap_or(name), path)
            }
        };
        let other = path.map(|path| self.other(file, path, &what, &parent.at)).transpose()?;
        let from = other.as_deref().unwrap_or(file);
        let found = from.root.get("services").and_then(|services| services.get(service));
        let found = found.ok_or_else(|| {
            parent.at.error(format!("{what}: there is no service '{service}' in {}", from.name))
        })?;
        let mut base = self.service(from, service, found, chain)?;
        merge::lay(&mut base, node, "");
        Ok(base)
    }

    /// A file that a service of another one names.
    fn other(&self, file: &File, path: &str, what: &str, at: &At) -> Result<Rc<File>, Error> {
        let path =
            PathBuf::from(volumes::source(path, &file.directory, self.variables.get("HOME")));
        if let Some(known) = self.others.borrow().get(&path) {
            return Ok(Rc::clone(known));
        }
        let bytes = (self.outside.read)(&path, FILE_MAX).map_err(|error| {
            at.error(format!("{what}: cannot read {}: {error}", path.display()))
        })?;
        let directory = path.parent().unwrap_or_else(|| Path::new("/"));
        let other = Rc::new(self.parse(&path, directory, &bytes)?);
        self.others.borrow_mut().insert(path, Rc::clone(&other));
        Ok(other)
    }
}
