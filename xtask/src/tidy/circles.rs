//! No files of the product import each other in a circle. In tests and `xtask`, only files of one
//! module may.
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
    let is_product =
        |directory: &str| !["tests", "xtask"].iter().any(|it| directory.starts_with(it));
    crates.iter().flat_map(|(directory, modules)| circles(modules, is_product(directory))).collect()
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
    let is_module = |rest: &str| rest.lines().next().is_some_and(|it| it.ends_with("mod tests {"));
    let mut attributes = file.text.match_indices("#[cfg(test)]\n");
    let tests = attributes.find(|(at, attribute)| is_module(&file.text[at + attribute.len()..]));
    let code = &file.text[..tests.map_or(file.text.len(), |(at, _)| at)];
    let lines = code.lines().map(|line| line.split("//").next().unwrap_or_default());
    let code = lines.collect::<Vec<_>>().join("\n").replace("pub(in crate::", "pub(");
    let mut module = Module {
        file: file.path.clone(),
        is_group: code.lines().all(|line| line.is_empty() || line.contains(" mod ")),
        brought: BTreeMap::new(),
        named: BTreeSet::new(),
    };
    let (uses, rest): (Vec<_>, Vec<_>) = code.split(';').partition(|it| use_tree(it).is_some());
    let rest = rest
        .into_iter()
        .filter(|it| !it.split_whitespace().rev().nth(1).is_some_and(|it| it == "mod"));
    let is_in_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let paths = rest.flat_map(|it| it.split(|c| !is_in_path(c))).map(|it| it.trim_end_matches(':'));
    let paths: BTreeSet<Vec<_>> =
        paths.map(|it| it.split("::").map(str::to_owned).collect()).collect();
    for (is_public, tree) in uses.into_iter().filter_map(use_tree) {
        for (name, path) in leaves(tree) {
            let path = absolute(&path, at);
            // A re-export is no use of its own.
            if !is_public || paths.iter().any(|it| it[0] == name) {
                module.named.insert(path.clone());
            }
            module.brought.insert(name, path);
        }
    }
    // Paths that are written out where they are needed.
    module.named.extend(paths.iter().filter(|it| it.len() > 1).map(|it| absolute(it, at)));
    module
}

/// If a statement is a `use`, returns whether it is public, and its tree.
fn use_tree(statement: &str) -> Option<(bool, &str)> {
    let (before, tree) = statement.rsplit_once("use ")?;
    let before = before.rsplit('\n').next().unwrap_or_default().trim();
    (before.is_empty() || before.starts_with("pub")).then_some((!before.is_empty(), tree))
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
            // What seems to be this module's after all comes from another crate.
            definer(&[further, &rest[1..]].concat(), modules, depth + 1).filter(|it| it != module)
        }
        _ => Some(module.to_vec()),
    }
}

fn circles(modules: &Modules, is_product: bool) -> Vec<String> {
    let arrows: BTreeMap<_, BTreeSet<_>> = modules
        .iter()
        .map(|(at, module)| {
            let used = module.named.iter().filter_map(|path| definer(path, modules, 0));
            (at, used.filter(|to| to != at).collect())
        })
        .collect();
    let reached: BTreeMap<_, _> = arrows.keys().map(|at| (*at, reached(at, &arrows))).collect();
    // A directory that only groups modules is none itself.
    let unit = |path: &[String]| {
        let is_group = path.get(..1).and_then(|top| modules.get(top)).is_some_and(|it| it.is_group);
        let depth = if is_product { path.len() } else { 1 + usize::from(is_group) };
        Vec::from_iter(path.iter().take(depth).cloned())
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
    fn a_circle_within_a_module_is_a_problem_and_a_re_export_is_none() {
        let part = ("one/part.rs", "use super::One;");
        for uses in
            ["use part::Part;", "fn f() { part::run() }", "pub use part::Part;\nstruct One(Part);"]
        {
            assert_eq!(
                with(&[("one/mod.rs", &format!("mod part;\n{uses}")), part]).len(),
                1,
                "{uses}"
            );
        }
        assert_eq!(with(&[("one/mod.rs", "mod part;\npub use part::part;"), part]), [""; 0]);
    }

    #[test]
    fn what_only_tests_import_makes_no_circle() {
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
