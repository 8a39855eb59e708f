// The records of who calls whom, as a table and as lists. A record is of two ends and one port.

import { h } from './dom.js';
import * as show from './format.js';
import { ROWS, badge, code, empty, link, pager, panel } from './parts.js';

export const KINDS = { external: 'external address', container: 'outside any service', unknown: 'unknown caller' };
/** Rows of each list on a service's page. */
const LISTED = 10;

export const endKey = ({ Name, Kind }) => `${Name} ${Kind}`;
export const recordKey = ({ From, To, Port }) => `${endKey(From)} ${endKey(To)} ${Port}`;
export const byName = new Intl.Collator('en', { numeric: true }).compare;

/**
 * Gives each record a `Tone`: `bad` if its latest calls were denied, and `warn` if they were logged.
 * The counts are totals, so only their growth shows that a call has become allowed.
 */
export function withTones(calls, earlier) {
  const known = new Map(earlier?.Records.map((it) => [recordKey(it), it]));
  const tone = (it, old) => {
    if (!old) return it.Rate > 0 && !it.DenialRate ? null : it.Denied ? 'bad' : it.Logged ? 'warn' : null;
    return it.Denied > old.Denied ? 'bad' : it.Logged > old.Logged ? 'warn' : it.Accepted > old.Accepted ? null : old.Tone;
  };
  return calls && { ...calls, Records: calls.Records.map((it) => ({ ...it, Tone: tone(it, known.get(recordKey(it))) })) };
}

/** Records with denials come first. The order does not depend on figures that change all the time. */
export function sorted(records) {
  const rank = (it) => ['bad', 'warn', null].indexOf(it.Tone);
  return records.toSorted((a, b) => rank(a) - rank(b) || byName(recordKey(a), recordKey(b)));
}

export const tooOld = () =>
  empty('The leader runs a release that does not count calls. Upgrade the managers to see them.');

export const since = ({ Since }) => Since && `Totals since ${show.clock(Since)}`;

/** What the records lack. */
export function gaps({ LateNodes, Unread }) {
  const caveat = (text) => h('p.caveat.warn', text);
  return [
    LateNodes.length > 0 && caveat(`Calls may be missing, because the reports of these nodes are late or incomplete: ${LateNodes.join(', ')}.`),
    Unread > 0 && caveat(`The leader has left out the ${show.plural(Unread, 'record')} with the fewest calls.`),
  ];
}

function end({ Name, Kind }) {
  return Kind === 'service' ? h('a.name.swatch', { class: show.hue(Name), href: link({ service: Name }) }, Name)
    : h('span', { title: KINDS[Kind] }, Name);
}

export function table(route, { Records, Matching }) {
  const offset = Number(route.offset) || 0;
  const columns = [['Caller'], ['Destination'], ['Port'], ['Rate', 'number'], ['Accepted', 'number total'],
    ['Denied', 'number'], ['Logged', 'number'], ['Last seen', 'number seen']];
  const row = (it) => {
    const violations = (count, tone) => h('span', { class: count ? it.Tone === tone && tone : 'none' }, show.count(count));
    const cells = [end(it.From), end(it.To), code(it.Port), show.rate(it.Rate), show.count(it.Accepted),
      violations(it.Denied, 'bad'), violations(it.Logged, 'warn'), h('time', show.clock(it.LastTime))];
    return h('tr', { 'data-key': recordKey(it) },
      cells.map((cell, at) => h('td', { class: columns[at][1], 'data-title': columns[at][0] }, cell)));
  };
  return panel('Calls', pager(route, 'offset', ROWS, Records.length),
    Matching > Records.length && h('p.caveat',
      `These are ${show.whole(Records.length)} of ${show.whole(Matching)} records: those with denials, and the busiest. Use the filter to find the others.`),
    h('div.scroll', h('table.calls',
      h('thead', h('tr', columns.map(([title, kind]) => h('th', { class: kind, scope: 'col' }, title)))),
      h('tbody', sorted(Records).slice(offset, offset + ROWS).map(row)))));
}

const isService = ({ Name, Kind }, name) => Kind === 'service' && Name === name;

/** The records of the calls to a service. */
export const incoming = (calls, name) => sorted(calls?.Records.filter((it) => isService(it.To, name)) ?? []);

/** The panels with a service's callers, and with what it calls. */
export function neighbours(calls, name) {
  if (!calls) return panel('Callers', null, tooOld());
  const onMap = link({ view: 'map', filter: name });
  const list = (records, side, none) => {
    const row = (it) =>
      h('li', { 'data-key': recordKey(it) },
        h('span.what', end(it[side]), h('span.note', [it.Port, KINDS[it[side].Kind]].filter(Boolean).join(' · '))),
        it.Denied > 0 && badge(`${show.count(it.Denied)} denied`, it.Tone === 'bad' && 'bad'),
        it.Logged > 0 && badge(`${show.count(it.Logged)} logged`, it.Tone === 'warn' && 'warn'),
        h('span.number', h('span', show.rate(it.Rate)), h('span.note', `${show.count(it.Accepted)} accepted`)));
    return records.length === 0 ? empty(none) : [h('ul.rows', records.slice(0, LISTED).map(row)),
      records.length > LISTED && empty(h('a', { href: onMap }, `${show.whole(records.length - LISTED)} more`))];
  };
  const outgoing = sorted(calls.Records.filter((it) => isService(it.From, name)));
  return h('div.pair',
    panel('Callers', h('span.note', since(calls)), gaps(calls),
      list(incoming(calls, name), 'From', 'Nothing has called it on an overlay network.')),
    panel('Destinations', h('a', { href: onMap }, 'Show on the map'),
      list(outgoing, 'To', 'It has called no service on an overlay network.')));
}

/** The panel with the rules that apply to a service, if there are any. */
export function policy(rules) {
  const { Allow, Egress, ClusterEgress, LogsOnly } = rules ?? {};
  const lists = [['Allowed callers', Allow], ['Egress', Egress], ['Egress of all tasks', ClusterEgress]].filter(([, it]) => it);
  const row = ([title, list]) => [h('dt', title), h('dd.rules', { tabindex: list.length > 20 && 0 }, list.map(code))];
  const mode = LogsOnly ? badge('its own rules only log', 'warn') : badge('enforced', 'good');
  return lists.length > 0 && panel('Network policy', mode, h('dl.details', lists.map(row)));
}
