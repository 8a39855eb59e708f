//! The live screen of `shoal top`.

use std::io;
use std::time::Duration;

use futures::FutureExt as _;
use ratatui::backend::TermionBackend;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead as _;
use ratatui::termion::raw::IntoRawMode as _;
use ratatui::termion::screen::IntoAlternateScreen as _;
use ratatui::text::{Line, Span};
use ratatui::widgets::{self, Table, TableState};
use ratatui::{Frame, Terminal};
use shoal_api::{OverviewResponse, SortKey, escape};
use shoal_client::Client;
use shoal_terminal::sentence;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::state::State;
use super::table::{self, List, Row};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Rows that are fetched; a filter finds the others.
const ROWS_MAX: u32 = 500;
/// Widths of a column: between two, and of the widest.
const SPACING: u16 = 2;
const WIDTH_MAX: usize = 40;
const KEYS: &str =
    "q quit  tab list  \u{2190}\u{2192} sort  r reverse  / filter  enter tasks  esc back";

/// What was fetched last.
struct Shown {
    overview: OverviewResponse,
    list: List,
    rows: Vec<Row>,
    /// Why there is nothing newer.
    trouble: Option<String>,
}

/// Runs until the user ends it. Only the first request must succeed.
pub async fn run(client: &Client, mut state: State) -> anyhow::Result<()> {
    let fetch = |state: &State, after| {
        let request = state.request(ROWS_MAX);
        async move {
            sleep(after).await;
            client.overview(request).await
        }
        .boxed_local()
    };
    let of =
        |overview, list: List| Shown { rows: list.rows(&overview), overview, list, trouble: None };
    let mut shown = of(fetch(&state, Duration::ZERO).await?, state.list);
    let (mut resized, mut ended) =
        (signal(SignalKind::window_change())?, signal(SignalKind::terminate())?);
    // Dropping it gives the terminal back as it was.
    let screen = io::stdout().into_raw_mode()?.into_alternate_screen()?;
    let mut terminal = Terminal::new(TermionBackend::new(screen))?;
    let (mut keys, mut scroll, mut next) =
        (keys(), TableState::default(), fetch(&state, REFRESH_INTERVAL));
    loop {
        terminal.draw(|frame| draw(frame, &state, &shown, &mut scroll))?;
        tokio::select! {
            fetched = &mut next => {
                match fetched {
                    Ok(overview) => shown = of(overview, state.list),
                    Err(error) => shown.trouble = Some(escape::terminal(&sentence(&error)).into_owned()),
                }
                next = fetch(&state, REFRESH_INTERVAL);
            }
            key = keys.recv() => {
                let before = state.request(ROWS_MAX);
                let rows = if shown.list == state.list { &shown.rows[..] } else { &[] };
                if !key.is_some_and(|key| state.press(key, rows)) {
                    return Ok(());
                }
                if state.request(ROWS_MAX) != before {
                    next = fetch(&state, Duration::ZERO);
                }
            }
            _ = resized.recv() => {}
            _ = ended.recv() => return Ok(()),
        }
    }
}

/// The keys that are pressed, from a thread that ends with the process.
fn keys() -> mpsc::Receiver<Key> {
    let (to, keys) = mpsc::channel(64);
    std::thread::spawn(move || {
        io::stdin().keys().map_while(Result::ok).try_for_each(|key| to.blocking_send(key))
    });
    keys
}

fn draw(frame: &mut Frame<'_>, state: &State, shown: &Shown, scroll: &mut TableState) {
    let heights =
        [Constraint::Length(1), Constraint::Length(2), Constraint::Fill(1), Constraint::Length(1)];
    let [summary, tabs, body, footer] = Layout::vertical(heights).areas(frame.area());
    let title = Line::from(vec!["shoal top  ".bold(), table::summary(&shown.overview).into()]);
    frame.render_widget(title, summary);
    frame.render_widget(tab_line(state, shown), tabs);
    match (shown.rows.is_empty(), state.filter.is_empty()) {
        (false, _) => draw_table(frame, body, state, shown, scroll),
        (true, false) => frame.render_widget("No name matches the filter: Esc clears it.", body),
        (true, true) => frame.render_widget(
            format!("No {}. `shoal service create` creates a service.", shown.list.word()),
            body,
        ),
    }
    let line = match (&shown.trouble, table::notice(&shown.overview)) {
        _ if state.is_typing => Line::from(format!("/{}_", escape::terminal(&state.filter))),
        (Some(trouble), _) => Line::from(format!("Out of date, retrying. {trouble}")).red(),
        (None, Some(notice)) => Line::from(notice).yellow(),
        (None, None) => Line::from(KEYS).dim(),
    };
    frame.render_widget(line, footer);
}

fn tab_line(state: &State, shown: &Shown) -> Line<'static> {
    let tab = |(list, number): (List, u8)| {
        let tab = Span::from(format!(" {number} {} ", list.word()));
        if list == state.list { tab.reversed() } else { tab }
    };
    let mut spans: Vec<Span<'_>> = List::ALL.into_iter().zip(1..).map(tab).collect();
    let filter = (!state.filter.is_empty()).then(|| (state.filter.clone(), String::new()));
    for (kind, named) in
        [("service", &state.scope.service), ("node", &state.scope.node), ("filter", &filter)]
    {
        spans.extend(
            named.iter().map(|(name, _)| format!("  {kind}: {}", escape::terminal(name)).bold()),
        );
    }
    let overview = &shown.overview;
    let all = overview.matching_services + overview.matching_tasks + overview.matching_nodes;
    if all > ROWS_MAX {
        spans.push(format!("  the first {ROWS_MAX} of {all}").dim());
    }
    Line::from(spans)
}

fn draw_table(
    frame: &mut Frame<'_>,
    area: Rect,
    state: &State,
    shown: &Shown,
    scroll: &mut TableState,
) {
    let columns = shown.list.columns();
    let arrow =
        if (state.sort == SortKey::Name) != state.reverse { '\u{25b2}' } else { '\u{25bc}' };
    let title = |column: &table::Column| match column.key == Some(state.sort) {
        true => format!("{}{arrow}", column.title),
        false => column.title.to_owned(),
    };
    let titles: Vec<String> = columns.iter().map(title).collect();
    let width = |at: usize| {
        let cells = shown.rows.iter().map(|row| &row.cells[at]).chain([&titles[at]]);
        let widest = cells.map(|cell| Span::from(cell.as_str()).width()).max().unwrap_or(0);
        u16::try_from(widest.min(WIDTH_MAX)).expect("it is small")
    };
    // The name, the sorted column and a service's note in any case, then those that fit whole.
    let has_notes = |at: usize| {
        (shown.list, columns[at].title) == (List::Services, "NOTE")
            && shown.rows.iter().any(|row| !row.cells[at].is_empty())
    };
    let is_needed = |at: &usize| *at == 0 || columns[*at].key == Some(state.sort) || has_notes(*at);
    let (mut visible, others): (Vec<usize>, Vec<usize>) = (0..columns.len()).partition(is_needed);
    let mut used: u16 = visible.iter().map(|at| width(*at) + SPACING).sum();
    visible.extend(others.into_iter().take_while(|at| {
        used += width(*at) + SPACING;
        used <= area.width.saturating_add(SPACING)
    }));
    visible.sort_unstable();
    let line = |cells: &[String]| {
        widgets::Row::new(visible.iter().map(|at| {
            let cell = Line::from(cells[*at].clone());
            if columns[*at].is_figure { cell.right_aligned() } else { cell }
        }))
    };
    let rows = shown
        .rows
        .iter()
        .map(|row| if row.is_troubled { line(&row.cells).red() } else { line(&row.cells) });
    let table = Table::new(rows, visible.iter().map(|at| width(*at)))
        .header(line(&titles).bold())
        .column_spacing(SPACING)
        .row_highlight_style(Style::new().reversed());
    scroll.select(Some(state.selected(&shown.rows)));
    frame.render_stateful_widget(table, area, scroll);
}
