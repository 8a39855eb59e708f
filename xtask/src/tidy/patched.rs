//! Keeps the workspace's replacement for `base2histogram` in use.
//!
//! Once openraft asks for a newer version, Cargo takes the original and only warns that the patch
//! is unused. Each manager then needs 19 MB more.

use super::File;

/// A crate of the workspace has no `source` in the lock file.
pub(super) fn check(lock_file: &File) -> Option<String> {
    let mut packages = lock_file.text.split("[[package]]");
    let is_original = |package: &str| {
        package.starts_with("\nname = \"base2histogram\"\n") && package.contains("\nsource = ")
    };
    packages.any(is_original).then(|| {
        format!(
            "{}: base2histogram comes from a registry: give userspace/base2histogram the version \
             that openraft asks for, then run `cargo update base2histogram`",
            lock_file.path
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_crate_is_a_problem_and_the_stand_in_is_not() {
        let package = |name: &str, more: &str| format!("[[package]]\nname = \"{name}\"\n{more}\n");
        let problem = |text: String| check(&File { path: "Cargo.lock".to_owned(), text });
        let source = "source = \"registry\"\n";
        let patched = package("base2histogram", "") + &package("base64", source);
        assert_eq!(problem(patched.clone()), None);
        let both = problem(patched + &package("base2histogram", source)).unwrap();
        assert!(both.starts_with("Cargo.lock: base2histogram comes from a registry"), "{both}");
    }
}
