// What several views are made of.

import { bar, sparkline } from './charts.js';
import { h } from './dom.js';
import * as show from './format.js';

export const ROWS = 25;
export const CARDS = 24;

/** The address of a view; `link({ ...route, sort })` changes one thing in it. */
export function link(route) {
  return `#${new URLSearchParams(Object.entries(route).filter(([, value]) => value))}`;
}

export const badge = (text, tone) => h('span.badge', { class: tone }, text);
export const empty = (...text) => h('p.empty', text);
export const code = (text) => h('code', text);

export function panel(title, tools, ...body) {
  return h('section.panel', { 'data-key': title, 'aria-label': title },
    h('header', h('h2', title), tools), body);
}

const traffic = (usage) => (usage ? usage.ReceivedBytes + usage.SentBytes : null);

/** Title, sort key, figure of the history, and the text of a `Usage`. */
const FIGURES = [
  ['Connections', 'rate', 'Rate', (it) => show.rate(it?.Rate)],
  ['Open', 'open', 'Open', (it) => show.count(it && Math.round(it.Open))],
  ['Failures', 'failures', 'Failures', (it) => show.rate(it?.Failures)],
  ['Handshake', 'handshake', 'HandshakeSeconds', (it) => show.time(it?.HandshakeSeconds)],
  ['Traffic', 'traffic', 'Bytes', (it) => show.bits(traffic(it))],
  ['CPU cores', 'cpu', 'CPU', (it) => show.cores(it?.CPU)],
  ['Memory', 'memory', null, (it) => show.bytes(it?.MemoryBytes)],
];

const isFailing = (key, usage) => key === 'failures' && usage?.Failures > 0;

export function tiles(usage, history) {
  const seconds = history.at(-1)?.Seconds - history[0]?.Seconds;
  const tile = ([title, key, figure, text]) =>
    h('div.tile', { class: isFailing(key, usage) && 'bad' },
      h('dt', title, seconds > 0 && h('span.note', `last ${show.span(seconds)}`)), h('dd', h('span', text(usage)), sparkline(history, figure)));
  return h('dl.tiles', FIGURES.filter(([, , figure]) => figure).map(tile));
}

/** Rows with a `Usage`, sorted by the leader. `lead` are the columns before the figures. */
export function table(route, rows, lead) {
  const heading = (title, key, kind) => {
    const isSorted = key === (route.sort ?? 'name');
    const isAscending = (key === 'name') !== Boolean(route.reverse);
    const href = link({ ...route, sort: key, reverse: isSorted && !route.reverse, offset: 0 });
    return h('th', { class: kind, scope: 'col', 'aria-sort': isSorted && (isAscending ? 'ascending' : 'descending') },
      key ? h('a', { href }, title) : title);
  };
  const row = (it) =>
    h('tr', { 'data-key': it.ID },
      lead.map(([, kind, cell]) => h('td', { class: kind }, cell(it))),
      FIGURES.map(([, key, , text]) =>
        h('td.number', { class: `${key}${isFailing(key, it.Usage) ? ' bad' : ''}` }, text(it.Usage))));
  return h('div.scroll', h('table',
    h('thead', h('tr',
      lead.map(([title, kind], index) => heading(title, index === 0 && 'name', kind)),
      FIGURES.map(([title, key]) => heading(title, key, `number ${key}`)))),
    h('tbody', rows.map(row))));
}

/** Links to the pages before and after; `key` is the route's offset for this list. */
export function pager(route, key, size, all) {
  const offset = Number(route[key]) || 0;
  if (all <= size && !offset) return null;
  const step = (text, to, exists) =>
    h('a', { href: exists && link({ ...route, [key]: to }), 'aria-disabled': !exists && 'true' }, text);
  return h('nav.pager', { 'aria-label': 'Pages' },
    `${show.whole(Math.min(offset + 1, all))}–${show.whole(Math.min(offset + size, all))} of ${show.whole(all)}`,
    step('Previous', Math.max(0, offset - size), offset > 0),
    step('Next', offset + size, offset + size < all));
}

export function filter(route, noun) {
  return h('input', { type: 'search', id: 'filter', value: route.filter, spellcheck: 'false',
    placeholder: `Filter ${noun} ( / )`, 'aria-label': `Filter ${noun}` });
}

export function chip(task, isMoving = true) {
  const isLive = !['stopping', 'lost'].includes(task.State);
  const about = [task.Name, task.State, task.Outdated && 'old version', task.Error].filter(Boolean);
  return h('a.chip', { class: `${show.hue(task.Service)} ${task.State}`, title: about.join(', '),
    href: link({ service: task.ServiceID }), 'data-key': task.ID, 'data-slot': isMoving && isLive && task.Name },
  task.Name, task.State !== 'running' && h('small', task.State));
}

export function nodeCard(node) {
  const gauge = (title, fraction, text) =>
    h('div.gauge', h('span', title), bar([[fraction, fraction > 0.9 ? 'bad' : 'accent']]), h('span', text));
  const { CPU, MemoryBytes, FlowTableFill } = node.Host ?? {};
  const cpu = CPU == null ? null : Math.min(1, CPU / (node.CPUs || 1));
  const [isReady, more] = [node.State === 'ready', node.Tasks - node.TaskList.length];
  return h('article.node', { class: !isReady && 'down', 'data-key': node.ID, 'data-place': node.ID },
    h('header',
      h('span.dot', { class: isReady ? 'good' : 'bad' }),
      h('a.name', { href: link({ node: node.ID }) }, node.Name || node.ID),
      !isReady && badge(node.State, 'bad'),
      node.Availability !== 'active' && badge(node.Availability, 'warn'),
      ![0, 100].includes(node.Weight) && badge(`weight ${node.Weight}`),
      h('span.role', node.Role)),
    h('p.note', h('span', node.Addr), node.Host && h('span', `ingress ${show.bits(node.IngressBytes ?? 0)}`)),
    gauge('CPU', cpu, show.percent(cpu)),
    gauge('Memory', MemoryBytes / node.MemoryBytes, show.bytes(MemoryBytes)),
    gauge('Flows', FlowTableFill, show.percent(FlowTableFill)),
    h('div.chips', node.TaskList.map((it) => chip(it)),
      more > 0 && h('a.more', { href: link({ node: node.ID }) }, `${show.whole(more)} more`),
      !node.Tasks && h('span.note', 'No tasks')));
}

export function drops(list) {
  const row = (it) =>
    h('li', { 'data-key': it.Reason },
      h('span.what', code(it.Reason), h('span.note', it.Meaning)),
      h('span.number', h('span', { class: it.Packets > 0 && 'warn' }, show.rate(it.Packets)),
        h('span.note', `${show.count(it.Total)} in all`)));
  return list.length ? h('ul.rows', list.map(row)) : empty('No packet has been dropped.');
}

const WORDS = { updatestate: 'update', skippedruns: 'skipped runs', peakrate: 'peak rate', xdp: 'XDP' };

/** An event's attributes in words: `replicas 2 → 4`. */
function changes({ name, service, ...attributes }) {
  const words = ([key, value]) => {
    if (key.endsWith('.old') || key.endsWith('.id')) return [];
    const [, changed] = key.match(/^(.*)\.new$/) ?? [];
    const old = attributes[`${changed}.old`];
    const word = WORDS[changed ?? key] ?? changed ?? key;
    return changed ? `${word} ${old ? `${show.image(old)} → ` : ''}${show.image(value)}` : `${word} ${value}`;
  };
  return Object.entries(attributes).flatMap(words).join(' · ');
}

export function events(list) {
  const row = ({ Type, Action, Actor, Node, Count, time }) =>
    h('li', h('time', show.clock(time * 1000)),
      h('span.what', h('span', h('strong', show.name(Actor.Attributes.name ?? Actor.ID.slice(0, 12))), ` ${Type} ${Action}`,
        Node && ` on ${Node}`, Count > 1 && ` (${show.whole(Count)} times)`),
        h('span.note', changes(Actor.Attributes))));
  return list.length ? h('ul.rows', list.map(row)) : empty('Changes to services, tasks and nodes appear here.');
}

export function findings(all) {
  if (!all) return empty('Examining the cluster…');
  if (all.Message) return empty(all.Message);
  const tone = { ok: 'good', warning: 'warn', error: 'bad' };
  const row = (it) =>
    h('li', badge(it.Severity, tone[it.Severity]),
      h('span.what', h('a.name', { href: it.NodeID && link({ node: it.NodeID }) }, it.Object || it.Area),
        h('span', it.Message), h('span.note', it.Remedy)));
  return [h('ul.rows', all.Findings.map(row)),
    all.Count > all.Findings.length && empty(`These are the first ${all.Findings.length} of ${show.whole(all.Count)}.`)];
}

export function peers({ Phase, Error: error, Peers }) {
  const scope = { off: 'Only encrypted networks are encrypted.', enforce: 'All traffic between nodes is encrypted.' };
  const handshake = (it) => (it.LastHandshake ? `last handshake ${show.clock(it.LastHandshake)}` : 'no handshake');
  const row = (it) =>
    h('li', badge(it.State, it.Problem ? 'bad' : it.State === 'connected' ? 'good' : 'warn'),
      h('span.what', h('a.name', { href: link({ node: it.NodeID }) }, it.Name),
        h('span.note', [it.Endpoint, handshake(it), it.Problem].filter(Boolean).join(' · '))));
  return [empty(error || (scope[Phase] ?? `Encryption is in phase ${Phase}.`)), h('ul.rows', Peers.map(row))];
}

export function logs(all, tasks) {
  if (!all) return empty('Reading the logs…');
  if (all.Message) return empty(all.Message);
  const names = new Map(tasks.map((it) => [it.ID, it.Name]));
  const line = (it) =>
    h('div', { class: it.Stderr && 'stderr' },
      h('time', show.clock(it.Time)), h('span.note', names.get(it.TaskID)), h('span', show.plain(it.Text)));
  return [all.Warning && empty(all.Warning),
    all.Lines.length ? h('div.log', { tabindex: 0, 'data-tail': '', role: 'log', 'aria-live': 'off' }, all.Lines.map(line))
      : empty('These tasks have no log output.')];
}
