//! Objects by what users call them: the whole id, then the name, then a beginning that only one id
//! has.

use shoal_api::object::Object as Of;
use shoal_api::{Config, Kind, Network, Node, Object, Secret, Service, Task};
use shoal_proxy::target::abbreviates_node;

use crate::error::Error;

/// An object that has an id and a name.
pub trait Named: Sized {
    /// What it is.
    const KIND: Kind;

    /// The same for users.
    const WORD: &'static str;

    /// `None` for an object of another kind.
    fn of(object: Object) -> Option<Self>;

    /// Its id.
    fn id(&self) -> &str;

    /// Its name.
    fn name(&self) -> String;
}

macro_rules! named {
    ($($object:ident $word:literal $name:expr;)*) => {$(
        impl Named for $object {
            const KIND: Kind = Kind::$object;
            const WORD: &'static str = $word;

            fn of(object: Object) -> Option<Self> {
                match object.object? {
                    Of::$object(object) => Some(object),
                    _ => None,
                }
            }

            fn id(&self) -> &str {
                &self.id
            }

            fn name(&self) -> String {
                let name: fn(&Self) -> String = $name;
                name(self)
            }
        }
    )*};
}

named! {
    Service "service" |service| service.name().to_owned();
    Node "node" |node| node.hostname().to_owned();
    Task "task" |task| format!("{}.{}", task.name(), task.id);
    Network "network" |network| network.name().to_owned();
    Secret "secret" |secret| secret.name().to_owned();
    Config "config" |config| config.name().to_owned();
}

/// The object that a word means.
///
/// # Errors
/// It means none, or several.
pub fn find<T: Named>(word: &str, mut objects: Vec<T>) -> Result<T, Error> {
    let place = place(word, &objects)?;
    Ok(objects.swap_remove(place))
}

/// Where the object is that a word means.
///
/// # Errors
/// It means none, or several.
pub fn place<T: Named>(word: &str, objects: &[T]) -> Result<usize, Error> {
    let missing = || Error::not_found(format!("{} {word} not found", T::WORD));
    if word.is_empty() {
        return Err(missing());
    }
    let by_id = |object: &T| object.id() == word;
    // A node states its own name, which therefore does not beat the prefix of another's id.
    let by_name = |object: &T| {
        object.name() == word || (T::KIND == Kind::Node && abbreviates_node(word, object.id()))
    };
    let by_prefix = |object: &T| object.id().starts_with(word);
    let fits: [&dyn Fn(&T) -> bool; 3] = [&by_id, &by_name, &by_prefix];
    for fits in fits {
        let mut found = (0..objects.len()).filter(|at| fits(&objects[*at]));
        match (found.next(), found.count()) {
            (None, _) => {}
            (Some(at), 0) => return Ok(at),
            (Some(_), others) => {
                let (kind, count) = (T::WORD, others + 1);
                let message = format!("{kind} {word} is ambiguous ({count} matches found)");
                return Err(Error::bad(message));
            }
        }
    }
    Err(missing())
}

#[cfg(test)]
mod tests {
    use shoal_api::{NodeDescription, ServiceSpec};

    use super::*;

    fn check(word: &str, expected: Result<&str, (u16, &str)>) {
        let service = |(id, name): (&str, &str)| Service {
            id: id.into(),
            spec: Some(ServiceSpec { name: name.into(), ..ServiceSpec::default() }),
            ..Service::default()
        };
        let services = [("abc1", "web"), ("abd2", "abc"), ("xyz3", "db"), ("db44", "x")];
        let found = find(word, services.map(service).into());
        let found = found.map(|service| service.id);
        let expected = expected.map(str::to_owned);
        assert_eq!(
            found.map_err(|e| (e.status.as_u16(), e.message)),
            expected.map_err(|(s, m)| (s, m.to_owned()))
        );
    }

    #[test]
    fn an_id_comes_before_a_name_and_a_name_before_a_beginning() {
        check("abc1", Ok("abc1"));
        check("abc", Ok("abd2"));
        check("db", Ok("xyz3"));
        check("xy", Ok("xyz3"));
        check("ab", Err((400, "service ab is ambiguous (2 matches found)")));
        check("none", Err((404, "service none not found")));
        check("", Err((404, "service  not found")));
    }

    #[test]
    fn a_host_name_does_not_take_another_nodes_id_name_or_prefix() {
        let node = |id: &str, hostname: &str| {
            let description = NodeDescription { hostname: hostname.into(), ..Default::default() };
            Node { id: id.into(), description: Some(description), ..Node::default() }
        };
        let meant = |word: &str| {
            let nodes = [node("bad", word), node("abcdef", "n1")];
            find(word, nodes.into()).ok().map(|node| node.id)
        };
        assert_eq!(meant("abcdef").as_deref(), Some("abcdef"));
        assert_eq!([meant("n1"), meant("abc"), meant("abcde")], [None, None, None]);
        // Honest host names are this short, and begin an id by chance.
        assert_eq!(meant("ab").as_deref(), Some("bad"));
    }
}
