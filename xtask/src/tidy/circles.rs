//! Files import each other in a circle only within one module.
//!
//! A path is followed as the compiler does it: through modules and what they hand on by `use`, to
//! the file that defines the name. What only tests need does not count.

use std::collections::{BTreeMap, BTreeSet};

use super::File;

/// Where a module stands in its crate, and the paths that its file names.
struct Module {
    file: String,
    /// Its file only declares modules.
    is_group: bool,
    /// What others may take from here though it is defined elsewhere: name and path.
    brought: BTreeMap<String, Vec<String>>,
    /// Those of the paths that are for others alone.
    handed_on: BTreeSet<Vec<String>>,
    /// Absolute paths.
    named: BTreeSet<Vec<String>>,
}

/// One crate's modules by their path from its root.
type Modules = BTreeMap<Vec<String>, Module>;

/// The circles of all crates.
pub(super) fn check(files: &[File]) -> Vec<String> {
    let mut crates = BTreeMap::<&str, Modules>::new();
    for file in files {
        let Some((directory, path)) = file.path.split_once("/src/") else { continue };
        let Some(at) = module_of(path) else { continue };
        if file.path.contains("/generated/") {
            continue;
        }
        let module = read(file, &at);
        crates.entry(directory).or_default().insert(at, module);
    }
    crates.values().flat_map(circles).collect()
}

/// The module that a file is; `None` for tests and for programs of their own.
///
/// * `path` - from the directory `src` on.
fn module_of(path: &str) -> Option<Vec<String>> {
    let mut at: Vec<String> = path.strip_suffix(".rs")?.split('/').map(str::to_owned).collect();
    if at.iter().any(|name| name == "bin" || name == "tests" || name.ends_with("_tests")) {
        return None;
    }
    if matches!(at.last()?.as_str(), "mod" | "lib" | "main") {
        at.pop();
    }
    Some(at)
}

fn read(file: &File, at: &[String]) -> Module {
    // Tests stand last in a file.
    let code = file.text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    let code = lines.collect::<Vec<_>>().join("\n");
    let mut module = Module {
        file: file.path.clone(),
        is_group: code.lines().all(|line| line.is_empty() || line.contains(" mod ")),
        brought: BTreeMap::new(),
        handed_on: BTreeSet::new(),
        named: BTreeSet::new(),
    };
    for statement in code.split(';') {
        let Some((before, tree)) = statement.rsplit_once("use ") else { continue };
        let is_handed_on = before.trim_end().ends_with("pub") || before.trim_end().ends_with(')');
        for (name, path) in leaves(tree) {
            let path = absolute(&path, at);
            if is_handed_on {
                module.handed_on.insert(path.clone());
            }
            module.brought.insert(name, path.clone());
            module.named.insert(path);
        }
    }
    // Paths that are written out where they are needed.
    for start in ["crate::", "super::"] {
        for (from, _) in code.match_indices(start) {
            let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
            let path = code[from..].split(|c| !is_path(c)).next().unwrap_or_default();
            let path: Vec<_> = path.split("::").map(str::to_owned).collect();
            if path.last().is_some_and(|name| !name.is_empty()) {
                module.named.insert(absolute(&path, at));
            }
        }
    }
    module
}

/// The names that a `use` brings, each with its path.
fn leaves(tree: &str) -> Vec<(String, Vec<String>)> {
    let tree = tree.trim();
    if let Some((before, inside)) = tree.split_once('{') {
        let inside = inside.rsplit_once('}').map_or(inside, |(inside, _)| inside);
        let stem: Vec<_> =
            before.split("::").map(str::trim).filter(|name| !name.is_empty()).collect();
        let stem = stem.into_iter().map(str::to_owned).collect::<Vec<_>>();
        let mut found = Vec::new();
        for part in parts(inside) {
            for (name, path) in leaves(part) {
                let last = path.last().is_some_and(|name| name == "self");
                let path = if last { path[..path.len() - 1].to_vec() } else { path };
                found.push((name, [stem.clone(), path].concat()));
            }
        }
        return found;
    }
    let (path, name) = tree.split_once(" as ").unwrap_or((tree, tree));
    let path: Vec<_> = path.split("::").map(|name| name.trim().to_owned()).collect();
    let name = name.rsplit("::").next().unwrap_or_default().trim().to_owned();
    if path.iter().all(String::is_empty) { Vec::new() } else { vec![(name, path)] }
}

/// What stands between the commas of one brace.
fn parts(inside: &str) -> Vec<&str> {
    let (mut found, mut depth, mut from) = (Vec::new(), 0, 0);
    for (at, c) in inside.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                found.push(&inside[from..at]);
                from = at + 1;
            }
            _ => {}
        }
    }
    found.push(&inside[from..]);
    found
}

/// A path from the crate's root; one into another crate names no module here.
///
/// * `at` - the module that names it.
fn absolute(path: &[String], at: &[String]) -> Vec<String> {
    let up = path.iter().take_while(|name| *name == "super").count();
    match path.first().map(String::as_str) {
        Some("crate") => path[1..].to_vec(),
        Some("super") => [&at[..at.len().saturating_sub(up)], &path[up..]].concat(),
        Some("self") => [at, &path[1..]].concat(),
        // A child, or another crate.
        _ => [at, path].concat(),
    }
}

/// The module whose file defines what a path ends in.
fn definer(path: &[String], modules: &Modules, depth: usize) -> Option<Vec<String>> {
    let known = (0..=path.len()).rev().find(|end| modules.contains_key(&path[..*end]))?;
    let (module, rest) = path.split_at(known);
    let Some(name) = rest.first() else { return Some(module.to_vec()) };
    match modules[module].brought.get(name) {
        Some(further) if depth < 8 && further != path => {
            definer(&[further, &rest[1..]].concat(), modules, depth + 1)
        }
        _ => Some(module.to_vec()),
    }
}

fn circles(modules: &Modules) -> Vec<String> {
    let arrows: BTreeMap<_, BTreeSet<_>> = modules
        .iter()
        .map(|(at, module)| {
            // Handing on is no use of one's own, and what is found in the module itself is its own.
            let used = module.named.iter().filter(|path| !module.handed_on.contains(*path));
            let used = used.filter_map(|path| definer(path, modules, 0));
            // A module stands for its parts, which it calls by names that no `use` brings. The root
            // only lists them.
            let parts = modules
                .keys()
                .filter(|to| !at.is_empty() && to.split_last().is_some_and(|it| it.1 == at));
            (at, used.filter(|to| to != at).chain(parts.cloned()).collect())
        })
        .collect();
    let reached: BTreeMap<_, _> = arrows.keys().map(|at| (*at, reached(at, &arrows))).collect();
    // A directory that only groups modules is none itself.
    let unit = |path: &[String]| {
        let is_group = path.get(..1).and_then(|top| modules.get(top)).is_some_and(|it| it.is_group);
        Vec::from_iter(path.iter().take(1 + usize::from(is_group)).cloned())
    };
    let mut problems = BTreeSet::new();
    for (&at, from_here) in &reached {
        let circle = from_here.iter().copied().filter(|to| reached[*to].contains(at));
        let circle: Vec<&Vec<String>> = circle.collect();
        if circle.iter().all(|to| unit(to) == unit(at)) {
            continue;
        }
        // Those within one module would hide what there is to cut.
        let mut uses = Vec::new();
        for from in &circle {
            let to = arrows[*from].iter().filter(|to| unit(to) != unit(from));
            for to in to.filter(|to| circle.contains(to)) {
                uses.push(format!("{} uses {}", modules[*from].file, modules[to].file));
            }
        }
        problems.insert(format!("a circle: {}", uses.join("; ")));
    }
    problems.into_iter().collect()
}

/// Every module that one leads to; itself only where it is in a circle.
fn reached<'a>(
    from: &Vec<String>,
    arrows: &'a BTreeMap<&Vec<String>, BTreeSet<Vec<String>>>,
) -> BTreeSet<&'a Vec<String>> {
    let mut reached = BTreeSet::new();
    let mut next: Vec<_> = arrows[from].iter().collect();
    while let Some(at) = next.pop() {
        if reached.insert(at) {
            next.extend(&arrows[at]);
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(files: &[(&str, &str)]) -> Vec<String> {
        let files = files
            .iter()
            .map(|(path, text)| File { path: format!("a/src/{path}"), text: (*text).to_owned() });
        check(&files.collect::<Vec<_>>())
    }

    #[test]
    fn two_modules_that_import_each_other_are_a_problem() {
        for (one, two) in [
            ("use crate::two::Two;", "use crate::one::One;"),
            ("use crate::{\n    two::{self, Two},\n};", "fn f() -> super::one::One {}"),
            ("use crate::Two;", "use super::one;"),
        ] {
            let root = "mod one;\nmod two;\npub use two::Two;";
            let problems = with(&[("lib.rs", root), ("one.rs", one), ("two.rs", two)]);
            assert_eq!(
                problems,
                ["a circle: a/src/one.rs uses a/src/two.rs; a/src/two.rs uses a/src/one.rs"],
                "{one}"
            );
        }
    }

    #[test]
    fn a_circle_within_a_module_and_one_of_tests_are_none() {
        let circle = [
            ("one/mod.rs", "mod part;\nuse part::Part;"),
            ("one/part.rs", "use super::One;"),
            ("two.rs", "use crate::one::One;"),
        ];
        assert_eq!(with(&circle), [""; 0]);
        let of_tests =
            "use crate::two::Two;\n#[cfg(test)]\nmod tests {\n    use crate::three::Three;\n}";
        assert_eq!(
            with(&[("three.rs", of_tests), ("two.rs", "use crate::three::Three;")]).len(),
            1
        );
        let of_tests = "#[cfg(test)]\nmod tests {\n    use crate::two::Two;\n}";
        assert_eq!(
            with(&[("three.rs", of_tests), ("two.rs", "use crate::three::Three;")]),
            [""; 0]
        );
    }
}
