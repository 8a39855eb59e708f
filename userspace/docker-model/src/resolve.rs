//! Name resolution for arguments: full id, else name, else unique id prefix.

use shoal_api::names::abbreviates_node;
use shoal_api::object::Object;
use shoal_api::{Address, Config, Kind, Network, Node, Secret, Service, Task, suggest};

/// An object that has an id and a name.
pub trait Named: Sized {
    /// What it is.
    const KIND: Kind;
    /// That, for users.
    const WORD: &'static str;
    /// `None` for an object of another kind.
    fn of(object: shoal_api::Object) -> Option<Self>;
    /// Its id.
    fn id(&self) -> &str;
    /// Its name.
    fn name(&self) -> String;
}

/// Why a word means nothing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// No object has it.
    #[error("no such {kind}: {word}{hint}")]
    Unknown {
        /// `service`, `node`, …
        kind: &'static str,
        /// As typed.
        word: String,
        /// The nearest name, if any.
        hint: String,
    },
    /// Several have it.
    #[error("{kind} {word} is ambiguous ({matches} matches found)")]
    Ambiguous {
        /// `service`, `node`, …
        kind: &'static str,
        /// As typed.
        word: String,
        /// How many.
        matches: usize,
    },
}

macro_rules! named {
    ($($type:ident $word:literal $name:ident;)*) => {
        $(impl Named for $type {
            const KIND: Kind = Kind::$type;
            const WORD: &'static str = $word;

            fn of(object: shoal_api::Object) -> Option<Self> {
                if let Object::$type(object) = object.object? { Some(object) } else { None }
            }

            fn id(&self) -> &str {
                &self.id
            }

            fn name(&self) -> String {
                Self::$name(self).into()
            }
        })*
    };
}

named! {
    Service "service" name;
    Node "node" hostname;
    Task "task" name;
    Network "network" name;
    Address "address" name;
    Secret "secret" name;
    Config "config" name;
}

/// Finds the object that `word` means.
///
/// # Errors
/// None has it, or several have it.
pub fn resolve<'a, T: Named>(word: &str, all: &'a [T]) -> Result<&'a T, ResolveError> {
    position(word, all).map(|at| &all[at])
}

/// Finds its index.
///
/// # Errors
/// None has it, or several have it.
pub fn position<T: Named>(word: &str, all: &[T]) -> Result<usize, ResolveError> {
    let kind = T::WORD;
    let by_id = |object: &T| object.id() == word;
    let by_name = |object: &T| match T::KIND {
        _ if object.name() == word => true,
        // A node states its own name, which therefore does not beat the prefix of another's id.
        Kind::Node => abbreviates_node(word, object.id()),
        // `service logs` prints the name with the start of the id.
        Kind::Task => word.rsplit_once('.').is_some_and(|(name, id)| {
            !id.is_empty() && object.id().starts_with(id) && name == object.name()
        }),
        _ => false,
    };
    let by_prefix = |object: &T| object.id().starts_with(word);
    let rules: [&dyn Fn(&T) -> bool; 3] = [&by_id, &by_name, &by_prefix];
    for fits in rules.into_iter().filter(|_| !word.is_empty()) {
        let mut found = (0..all.len()).filter(|at| fits(&all[*at]));
        match (found.next(), found.count() + 1) {
            (None, _) => {}
            (Some(at), 1) => return Ok(at),
            (_, matches) => {
                return Err(ResolveError::Ambiguous { kind, word: word.into(), matches });
            }
        }
    }
    let hint = suggest::hint(word, all.iter().map(T::name));
    Err(ResolveError::Unknown { kind, word: word.into(), hint })
}

#[cfg(test)]
mod tests {
    use shoal_api::{NodeDescription, ServiceSpec};

    use super::*;

    fn check(word: &str, expected: Result<&str, &str>) {
        let service = |id: &str, name: &str| Service {
            id: id.to_owned(),
            spec: Some(ServiceSpec { name: name.to_owned(), ..ServiceSpec::default() }),
            ..Service::default()
        };
        let all = [service("abc", "web"), service("abd", "abc"), service("xyz", "ab")];
        let got = resolve(word, &all).map(|service| service.id.as_str());
        assert_eq!(got.map_err(|error| error.to_string()), expected.map_err(str::to_owned));
    }

    #[test]
    fn a_full_id_beats_a_name_and_that_beats_a_prefix() {
        check("abc", Ok("abc"));
        check("web", Ok("abc"));
        check("ab", Ok("xyz"));
        check("x", Ok("xyz"));
    }

    #[test]
    fn a_prefix_of_several_is_ambiguous() {
        check("a", Err("service a is ambiguous (2 matches found)"));
    }

    #[test]
    fn a_word_that_nothing_has_is_unknown() {
        check("nope", Err("no such service: nope"));
        check("wbe", Err("no such service: wbe (did you mean web?)"));
        check("", Err("no such service: "));
    }

    #[test]
    fn a_host_name_does_not_take_another_nodes_id_name_or_prefix() {
        let node = |id: &str, hostname: &str| {
            let description = NodeDescription { hostname: hostname.into(), ..Default::default() };
            Node { id: id.into(), description: Some(description), ..Node::default() }
        };
        let meant = |word: &str| {
            let nodes = [node("bad", word), node("abcdef", "n1")];
            resolve(word, &nodes).ok().map(|node| node.id.clone())
        };
        assert_eq!(meant("abcdef").as_deref(), Some("abcdef"));
        assert_eq!([meant("n1"), meant("abc"), meant("abcde")], [None, None, None]);
        // Honest host names are this short, and begin an id by chance.
        assert_eq!(meant("ab").as_deref(), Some("bad"));
    }
}
