//! The stacks of the repository's `examples/`.

use std::fs;
use std::path::Path;

use shoal_stack::{HostContext, Project, Text};

#[test]
fn every_example_is_valid_without_a_warning_and_has_its_section_in_the_readme() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
    let readme = fs::read_to_string(examples.join("README.md")).unwrap();
    let entries = fs::read_dir(&examples).unwrap().map(|entry| entry.unwrap().path());
    let directories: Vec<_> = entries.filter(|path| path.is_dir()).collect();
    assert!(directories.len() >= 3, "{directories:?}");
    for directory in &directories {
        let name = directory.file_name().unwrap().to_str().unwrap();
        let host = HostContext {
            directory,
            profiles: &[],
            variable: &|variable| (variable == "DOMAIN").then(|| "example.com".to_owned()),
            read: &|path, _| fs::read(path),
        };
        let bytes = fs::read(directory.join("compose.yml")).unwrap();
        let text = Text { name: format!("{name}/compose.yml"), bytes };
        let project = Project::read(&[text], &host).unwrap();
        let (stack, warnings) = (project.stack(name, &host).unwrap(), project.check().unwrap());
        assert!(stack.notes.is_empty() && warnings.is_empty(), "{:?} {warnings:?}", stack.notes);
        assert!(readme.contains(&format!("stack deploy -c {name}/compose.yml {name}\n")), "{name}");
    }
}
