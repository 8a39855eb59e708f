//! Reads stacks in tests: files of a directory, or texts and nothing else.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::Path;

use shoal_api::{ContainerSpec, ServiceSpec, TaskSpec};
use shoal_stack::{HostContext, Project, Stack, Text};

/// Reads texts as files of an empty directory.
pub fn read(texts: &[&str], variables: &[(&str, &str)]) -> Result<(Project, Stack), String> {
    let text = |(number, text): (usize, &&str)| Text {
        name: format!("{}.yml", ['a', 'b', 'c'][number]),
        bytes: text.as_bytes().to_vec(),
    };
    let texts: Vec<Text> = texts.iter().enumerate().map(text).collect();
    let missing = |_: &Path, _| Err(io::Error::from(io::ErrorKind::NotFound));
    load(&texts, Path::new("/srv"), variables, &[], &missing)
}

/// Reads a text whose services name a file of variables.
pub fn with_env_file(text: &str, variables: &str) -> Stack {
    let read = |path: &Path, _| match path.extension() {
        Some(_) => Ok(variables.into()),
        None => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    let text = Text { name: "a.yml".to_owned(), bytes: text.into() };
    load(&[text], Path::new("/srv"), &[], &[], &read).unwrap().1
}

/// What `stack config` says of a text beside showing it.
pub fn checked(text: &str) -> Result<Vec<String>, String> {
    let missing = |_: &Path, _| Err(io::Error::from(io::ErrorKind::NotFound));
    let outside = HostContext {
        directory: Path::new("/srv"),
        profiles: &[],
        variable: &|_| None,
        read: &missing,
    };
    let text = Text { name: "a.yml".to_owned(), bytes: text.into() };
    let notes = Project::read(&[text], &outside).and_then(|project| project.check());
    Ok(notes.map_err(|error| error.to_string())?.iter().map(ToString::to_string).collect())
}

/// Reads files of a directory below `tests/stacks`.
pub fn directory(
    directory: &str,
    files: &[&str],
    variables: &[(&str, &str)],
    profiles: &[&str],
) -> Stack {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stacks").join(directory);
    let text = |name: &&str| Text {
        name: (*name).to_owned(),
        bytes: std::fs::read(directory.join(name)).expect("the file is there"),
    };
    let texts: Vec<Text> = files.iter().map(text).collect();
    let read = |path: &Path, most: u64| {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(most).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let (project, stack) = load(&texts, &directory, variables, profiles, &read)
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    // What `config` prints can be deployed, and is the same stack.
    let text = Text { name: "again.yml".into(), bytes: project.to_yaml().into_bytes() };
    let again = load(&[text], &directory, &[], profiles, &read);
    let (_, again) = again.unwrap_or_else(|error| panic!("{error}\n{}", project.to_yaml()));
    let specs = |stack: &Stack| -> Vec<ServiceSpec> {
        stack.services.iter().map(|service| service.spec.clone()).collect()
    };
    assert_eq!(specs(&again), specs(&stack), "{}", project.to_yaml());
    stack
}

fn load(
    texts: &[Text],
    directory: &Path,
    variables: &[(&str, &str)],
    profiles: &[&str],
    read: &dyn Fn(&Path, u64) -> io::Result<Vec<u8>>,
) -> Result<(Project, Stack), String> {
    let variables: BTreeMap<&str, &str> = variables.iter().copied().collect();
    let variable = |name: &str| variables.get(name).map(|&value| value.to_owned());
    let profiles: Vec<String> = profiles.iter().map(|&name| name.to_owned()).collect();
    let outside = HostContext { directory, profiles: &profiles, variable: &variable, read };
    let project = Project::read(texts, &outside).map_err(|error| error.to_string())?;
    let stack = project.stack("s", &outside).map_err(|error| error.to_string())?;
    Ok((project, stack))
}

/// A service's spec, by its name in the file.
pub fn spec<'s>(stack: &'s Stack, name: &str) -> &'s ServiceSpec {
    let name = format!("s_{name}");
    let service = stack.services.iter().find(|service| service.spec.name == name);
    &service.unwrap_or_else(|| panic!("there is no {name}")).spec
}

/// Its task.
pub fn task<'s>(stack: &'s Stack, name: &str) -> &'s TaskSpec {
    spec(stack, name).task.as_deref().expect("a service has one")
}

/// Its container.
pub fn container<'s>(stack: &'s Stack, name: &str) -> &'s ContainerSpec {
    task(stack, name).container.as_ref().expect("a task has one")
}
