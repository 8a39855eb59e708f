//! Event filters: which events `shoal events` shows.

use anyhow::ensure;
use shoal_api::events::{Message, TASK_ACTIONS};
use shoal_docker_model::filter::{Filter, Filters};

const KEYS: &[&str] = &[
    "config", "event", "label", "network", "node", "scope", "secret", "service", "task", "type",
    "user", "volume",
];
const TYPES: &[&str] = &["service", "node", "network", "secret", "config", "task", "volume"];
const ACTIONS: &[&str] =
    &["create", "update", "remove", "empty", "outdated", "move", "release", "flood"];
const SCOPES: &[&str] = &["swarm", "local"];

/// What the user wants to see.
pub struct Wanted {
    filters: Filters,
    since: Option<u64>,
    until: Option<u64>,
}

impl Wanted {
    /// Checks the filters.
    ///
    /// # Errors
    /// A filter that there is not, in Docker's words, or an end before the beginning.
    pub fn new(given: &[Filter], since: Option<u64>, until: Option<u64>) -> anyhow::Result<Self> {
        let filters = Filters::new(given, KEYS)?;
        filters.words("type", TYPES)?;
        filters.words("event", &[ACTIONS, &TASK_ACTIONS].concat())?;
        filters.words("scope", SCOPES)?;
        if let (Some(since), Some(until)) = (since, until) {
            ensure!(
                since <= until,
                "`since` time ({}) cannot be after `until` time ({})",
                seconds(since),
                seconds(until)
            );
        }
        Ok(Self { filters, since, until })
    }

    /// Whether what happens then, and all that comes after it, is too late to be wanted.
    pub fn is_over(&self, time_ns: u64) -> bool {
        self.until.is_some_and(|until| time_ns > until)
    }

    /// Whether any event of a task may be wanted.
    pub fn asks_for_tasks(&self) -> bool {
        self.filters.any("type", |kind| kind == "task")
            && self.filters.any("event", |action| TASK_ACTIONS.contains(&action))
    }

    /// Whether any event of a node may be wanted.
    pub fn asks_for_nodes(&self) -> bool {
        let others = TYPES.iter().any(|kind| *kind != "node" && self.filters.has(kind));
        self.filters.any("type", |kind| kind == "node")
            && self.filters.any("event", |action| action == "update")
            && !others
    }

    /// Whether the event is.
    pub fn wants(&self, message: &Message) -> bool {
        let Self { filters, since, until } = self;
        let named = |key: &str| {
            let name = message.attributes.get("name");
            let is = |word: &str| message.id == word || name.is_some_and(|name| name == word);
            // A task's are its service's, and its node's.
            let is_of = |(name, value): (&&str, &String), word: &str| {
                name.split('.').next() == Some(key) && value == word
            };
            let of = |word: &str| message.attributes.iter().any(|it| is_of(it, word));
            !filters.has(key)
                || (message.kind == key && filters.any(key, is))
                || (message.kind == "task" && filters.any(key, of))
        };
        let is_by = |word: &str| {
            let user = message.attributes.get("user");
            user.is_some_and(|it| it == word || it.rsplit_once('@').is_some_and(|it| it.0 == word))
        };
        filters.any("type", |kind| message.kind == kind)
            && filters.any("user", is_by)
            && filters.any("event", |action| message.action == action)
            && filters.any("scope", |scope| scope == "swarm")
            && TYPES.iter().all(|kind| named(kind))
            && filters.labels("label", &message.labels)
            && since.is_none_or(|since| message.time_ns >= since)
            && until.is_none_or(|until| message.time_ns <= until)
    }
}

/// `1.000000002`, as Docker names times here.
fn seconds(ns: u64) -> String {
    format!("{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The creation of a service that is named `web` and has the label `tier=front`.
    fn created() -> Message {
        Message {
            kind: "service",
            action: "create",
            id: "s".into(),
            attributes: [("name", "web".to_owned())].into(),
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            time_ns: 1,
        }
    }

    fn wants(filters: &[&str], times: (Option<u64>, Option<u64>)) -> bool {
        let filters: Vec<Filter> = filters.iter().map(|f| Filter::parse(f).unwrap()).collect();
        Wanted::new(&filters, times.0, times.1).unwrap().wants(&created())
    }

    #[test]
    fn filters_choose_events() {
        let check = |filters: &[&str], expected| {
            assert_eq!(wants(filters, (None, None)), expected, "{filters:?}");
        };
        check(&[], true);
        check(&["type=service", "event=create"], true);
        check(&["type=node", "type=service"], true);
        check(&["type=node"], false);
        check(&["event=update"], false);
        check(&["service=web"], true);
        check(&["service=s"], true);
        check(&["service=other"], false);
        check(&["node=web"], false);
        check(&["label=tier=front", "scope=swarm"], true);
        check(&["label=tier=back"], false);
        check(&["type=task"], false);
        check(&["scope=local"], false);
    }

    #[test]
    fn a_task_is_found_by_its_service_and_its_node() {
        let attributes = [
            ("name", "web.1"),
            ("service", "web"),
            ("service.id", "s"),
            ("node", "n1"),
            ("node.id", "n"),
        ];
        let attributes = attributes.map(|(name, value)| (name, value.to_owned())).into();
        let started = Message { kind: "task", action: "start", attributes, ..created() };
        let check = |filter: &str, expected| {
            let filter = [Filter::parse(filter).unwrap()];
            assert_eq!(Wanted::new(&filter, None, None).unwrap().wants(&started), expected);
        };
        for filter in ["task=web.1", "service=web", "service=s", "node=n1", "node=n"] {
            check(filter, true);
        }
        for filter in ["task=web", "service=web.1", "node=n2", "secret=web"] {
            check(filter, false);
        }
    }

    #[test]
    fn events_of_the_asked_time_are_shown() {
        assert!(wants(&[], (Some(1), Some(1))));
        assert!(!wants(&[], (Some(2), None)));
        assert!(!wants(&[], (None, Some(0))));
        let until = |until| Wanted::new(&[], None, until).unwrap();
        assert!(until(Some(4)).is_over(5) && !until(Some(5)).is_over(5));
        assert!(!until(None).is_over(u64::MAX));
    }

    #[test]
    fn what_there_is_not_is_refused_in_dockers_words() {
        let error = |filter: &str| {
            let filters = [Filter::parse(filter).unwrap()];
            Wanted::new(&filters, None, None).err().unwrap().to_string()
        };
        assert_eq!(error("colour=red"), "Invalid filter 'colour'");
        assert_eq!(error("type=container"), "Invalid type filter: 'container'");
        assert_eq!(error("event=die"), "Invalid event filter: 'die'");
        let error = Wanted::new(&[], Some(2), Some(1)).err().unwrap().to_string();
        let text = "`since` time (0.000000002) cannot be after `until` time (0.000000001)";
        assert_eq!(error, text);
    }

    #[test]
    fn the_leader_is_asked_only_where_its_answer_may_be_shown() {
        let asks = |filters: &[&str]| {
            let filters: Vec<Filter> = filters.iter().map(|f| Filter::parse(f).unwrap()).collect();
            Wanted::new(&filters, None, None).unwrap().asks_for_nodes()
        };
        assert!(asks(&[]) && asks(&["type=node"]) && asks(&["node=n1"]));
        assert!(!asks(&["type=service"]) && !asks(&["service=web"]) && !asks(&["event=create"]));
    }
}
