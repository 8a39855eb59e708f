//! What the user of `shoal top` has chosen to see, and what keys do to that.

use ratatui::termion::event::Key;
use shoal_api::{OverviewRequest, Page, SortKey};

use super::table::{List, Row};

/// Rows that a page key moves by.
const PAGE: usize = 20;

/// The service and the node that all lists are restricted to, each with its name and id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub service: Option<(String, String)>,
    pub node: Option<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub list: List,
    pub scope: Scope,
    pub sort: SortKey,
    pub reverse: bool,
    pub filter: String,
    /// Keys go into the filter.
    pub is_typing: bool,
    /// The id of the selected row, which stays selected when it moves.
    selected: Option<String>,
}

impl State {
    pub fn new(list: List, scope: Scope, sort: SortKey) -> Self {
        Self {
            list,
            scope,
            sort,
            reverse: false,
            filter: String::new(),
            is_typing: false,
            selected: None,
        }
    }

    /// The request for the first rows.
    pub fn request(&self, limit: u32) -> OverviewRequest {
        let (sort, reverse, filter) = (self.sort.into(), self.reverse, self.filter.clone());
        let page = Page { sort, reverse, filter, offset: 0, limit };
        let of = |list| (self.list == list).then(|| page.clone());
        let id = |named: &Option<(String, String)>| named.clone().unwrap_or_default().1;
        OverviewRequest {
            service_id: id(&self.scope.service),
            node_id: id(&self.scope.node),
            services: of(List::Services),
            tasks: of(List::Tasks),
            nodes: of(List::Nodes),
            ..OverviewRequest::default()
        }
    }

    /// The index of the selected row.
    pub fn selected(&self, rows: &[Row]) -> usize {
        rows.iter().position(|row| Some(&row.id) == self.selected.as_ref()).unwrap_or(0)
    }

    /// Takes a key; false if it ends the command.
    pub fn press(&mut self, key: Key, rows: &[Row]) -> bool {
        let at = self.selected(rows);
        let row = |at: usize| rows.get(at).or_else(|| rows.last()).map(|row| row.id.clone());
        match key {
            Key::Ctrl('c') => return false,
            Key::Char('\n') if self.is_typing => self.is_typing = false,
            Key::Char(c) if self.is_typing && !c.is_control() => self.filter.push(c),
            Key::Backspace if self.is_typing => drop(self.filter.pop()),
            Key::Esc if self.is_typing || !self.filter.is_empty() => {
                (self.is_typing, self.filter) = (false, String::new());
            }
            Key::Char('q') => return false,
            Key::Char('/') => self.is_typing = true,
            Key::Char('r') => self.reverse = !self.reverse,
            Key::Right | Key::Char('>' | 's') => {
                self.sort = turned(&self.list.sort_keys(), self.sort, 1);
            }
            Key::Left | Key::Char('<') => self.sort = turned(&self.list.sort_keys(), self.sort, -1),
            Key::Char('\t') => self.show(turned(&List::ALL, self.list, 1)),
            Key::BackTab => self.show(turned(&List::ALL, self.list, -1)),
            Key::Char('1') => self.show(List::Services),
            Key::Char('2') => self.show(List::Tasks),
            Key::Char('3') => self.show(List::Nodes),
            Key::Down | Key::Char('j') => self.selected = row(at + 1),
            Key::Up | Key::Char('k') => self.selected = row(at.saturating_sub(1)),
            Key::PageDown => self.selected = row(at + PAGE),
            Key::PageUp => self.selected = row(at.saturating_sub(PAGE)),
            Key::Home | Key::Char('g') => self.selected = None,
            Key::End | Key::Char('G') => self.selected = row(usize::MAX),
            Key::Char('\n') => rows.get(at).into_iter().for_each(|row| self.enter(row)),
            Key::Esc | Key::Backspace if self.scope.node.take().is_some() => self.show(List::Nodes),
            Key::Esc | Key::Backspace if self.scope.service.take().is_some() => {
                self.show(List::Services);
            }
            _ => {}
        }
        true
    }

    /// Shows the tasks of a service or a node.
    fn enter(&mut self, row: &Row) {
        let named = Some((row.cells[0].clone(), row.id.clone()));
        match self.list {
            List::Services => self.scope.service = named,
            List::Nodes => self.scope.node = named,
            List::Tasks => return,
        }
        self.show(List::Tasks);
    }

    fn show(&mut self, list: List) {
        (self.list, self.filter, self.selected) = (list, String::new(), None);
        if !list.sort_keys().contains(&self.sort) {
            self.sort = SortKey::Name;
        }
    }
}

/// The neighbour of an item, round the ends.
fn turned<T: Copy + PartialEq>(all: &[T], item: T, by: isize) -> T {
    let at = all.iter().position(|it| *it == item).unwrap_or(0);
    all[(at + all.len()).wrapping_add_signed(by) % all.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_filter_and_lead_to_the_tasks_of_a_row() {
        let row = |name: &str| Row {
            id: format!("id-{name}"),
            cells: vec![name.into()],
            is_troubled: false,
            json: <_>::default(),
        };
        let mut state = State::new(List::Services, Scope::default(), SortKey::Name);
        let mut press = |keys: &[Key]| {
            assert!(keys.iter().all(|key| state.press(*key, &[row("db"), row("web")])));
            state.request(9)
        };
        let page =
            press(&[Key::Left, Key::Char('r'), Key::Char('/'), Key::Char('q')]).services.unwrap();
        assert_eq!((page.sort(), page.reverse, &*page.filter), (SortKey::Ingress, true, "q"));
        let request = press(&[Key::Char('\n'), Key::PageDown, Key::Char('\n')]);
        let page = request.tasks.unwrap();
        assert_eq!(
            (&*request.service_id, page.sort(), &*page.filter),
            ("id-web", SortKey::Name, "")
        );
        let request = press(&[Key::Esc]);
        assert!(request.service_id.is_empty() && request.services.is_some());
        assert!(!state.press(Key::Char('q'), &[]));
    }
}
