// Asks the server for what the address names, and draws it.

import { withTones } from './calls.js';
import { h, render } from './dom.js';
import * as show from './format.js';
import { code, link } from './parts.js';
import { TABS, viewOf } from './views.js';

const PERIOD_MS = 2000;
const TIMEOUT_MS = 15000;
const HISTORY_SECONDS = 15 * 60;

/** `data` and `extra` are of `subject`; `failure` is why the last request failed. */
const state = { route: {}, subject: null, data: null, extra: null, wasLive: false, failure: null };
let [polling, isAskingExtra] = [new AbortController(), false];

async function ask(call, signal) {
  const headers = { Authorization: `Bearer ${localStorage.getItem('token')}` };
  const signals = [AbortSignal.timeout(TIMEOUT_MS), signal].filter(Boolean);
  const response = await fetch(`api/${call}`, { headers, signal: AbortSignal.any(signals) });
  const body = await response.json();
  if (!response.ok) throw Object.assign(new Error(body.Message), { status: response.status });
  return body;
}

function trouble({ status, message }) {
  const since = state.data && ` These figures are from ${show.clock(state.data.Time)}.`;
  const notice = (title, ...text) => h('div.notice.bad', { role: 'alert' }, h('h1', title), h('p', text, since));
  if (status === 401) {
    return notice('This address has no valid token',
      'Open the whole address that ', code('shoal dashboard'), ' printed. Each run has a new token.');
  }
  if (status) return notice('The cluster does not respond', `${message}. Retrying.`);
  return notice('Disconnected',
    'Check that ', code('shoal dashboard'), ' still runs, and the SSH tunnel if there is one. Retrying.');
}

function summary({ Nodes, ReadyNodes, ReportingNodes, Services, DegradedServices, RunningTasks }) {
  const silent = ReadyNodes - ReportingNodes;
  return [
    h('span', { class: ReadyNodes < Nodes && 'bad' }, `${show.whole(ReadyNodes)} of ${show.plural(Nodes, 'node')} ready`),
    silent > 0 && h('span.warn', `${show.whole(silent)} without figures`),
    h('span', show.plural(Services, 'service')),
    DegradedServices > 0 && h('span.warn', `${show.whole(DegradedServices)} degraded`),
    h('span', show.plural(RunningTasks, 'task')),
  ];
}

function draw() {
  const { route, data, extra, failure } = state;
  const view = viewOf(route);
  const tab = ([name, it]) =>
    h('a', { href: link({ view: name }), 'aria-current': it === view && 'page' }, name);
  const [tone, word] = failure ? ['bad', 'offline'] : state.wasLive ? ['good', 'live'] : ['warn', 'connecting'];
  render(document.getElementById('app'), h('div', { id: 'app' },
    h('header.top',
      h('a.brand', { href: '#' }, h('img', { src: 'icon.svg', alt: '' }), 'Shoal'),
      h('nav', { 'aria-label': 'Views' }, [...TABS].map(tab)),
      // The counts are those of what the view asks for.
      h('p.summary', data && !failure && !route.service && !route.node && summary(data.Counts)),
      h('span.status', { role: 'status' }, h('span.dot', { class: tone }), word)),
    failure && trouble(failure),
    h('main', { class: failure && 'stale', 'data-key': state.subject, tabindex: -1 },
      data ? view.draw(route, data, extra) : !failure && h('p.empty', 'Loading the cluster…'))));
}

/** Logs and findings take longer, and hold nothing up. */
async function askExtra(call) {
  if (!call || isAskingExtra) return;
  const { subject } = state;
  isAskingExtra = true;
  const extra = await ask(call).catch((error) => ({ Message: error.message }));
  isAskingExtra = false;
  if (subject !== state.subject) return;
  state.extra = extra;
  draw();
}

/** A new leader has no history, so the page keeps the points that it has seen before. */
function withHistory(data, earlier = []) {
  const start = data.History[0]?.Seconds ?? Infinity;
  const oldest = new Date(data.Time) / 1000 - HISTORY_SECONDS;
  const kept = earlier.filter((it) => it.Seconds < start && it.Seconds >= oldest);
  return { ...data, History: [...kept, ...data.History] };
}

async function poll() {
  polling.abort();
  // Nodes report less often while nobody looks.
  if (document.hidden) return;
  const { signal } = (polling = new AbortController());
  const view = viewOf(state.route);
  try {
    const data = await ask(`overview?${new URLSearchParams(view.query(state.route))}`, signal);
    data.Calls = withTones(data.Calls, state.data?.Calls);
    Object.assign(state, { data: withHistory(data, state.data?.History), wasLive: true, failure: null });
    askExtra(view.extra?.(data));
  } catch (failure) {
    if (signal.aborted) return;
    state.failure = failure;
  }
  setTimeout(() => signal.aborted || poll(), PERIOD_MS);
  draw();
}

function navigate() {
  const { token, ...route } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (token) {
    // Out of the address bar, and so out of screenshots, but within reach of a new tab.
    localStorage.setItem('token', token);
    history.replaceState(null, '', link(route));
  }
  const subject = route.service ?? route.node ?? route.view ?? 'overview';
  const isNew = subject !== state.subject;
  if (isNew) Object.assign(state, { subject, data: null, extra: null });
  state.route = route;
  draw();
  if (isNew && state.wasLive) document.querySelector('main').focus({ preventScroll: true });
  poll();
}

addEventListener('hashchange', navigate);
document.addEventListener('visibilitychange', poll);
document.addEventListener('input', ({ target }) => {
  history.replaceState(null, '', link({ ...state.route, filter: target.value, offset: 0 }));
  navigate();
});
document.addEventListener('keydown', (event) => {
  const filter = document.getElementById('filter');
  if (event.key !== '/' || !filter || event.target === filter) return;
  event.preventDefault();
  filter.focus();
});
navigate();
