// A service's clients and refusals, which the server counts while the service's page is open.

import { incoming, recordKey } from './calls.js';
import { bar } from './charts.js';
import { h } from './dom.js';
import * as show from './format.js';
import { badge, empty, panel } from './parts.js';

const REASONS = {
  'no-task': ['no task', 'The service has no reachable task'],
  refused: ['closed port', 'Nothing in the task listens'],
};
/** Callers that the list of refusals names. */
const DENIED_MAX = 5;

const period = ({ Seconds }) => Seconds != null && `last ${show.span(Seconds)}`;

/** What a list shows in place of rows. */
function nothing(flows, text) {
  return empty(flows.Message ?? (flows.Seconds == null ? 'Waiting for the nodes…' : `${text} in the ${period(flows)}.`));
}

/** What the figures lack. */
function gaps({ Nodes, ReadyNodes, Errors = [], Lost }) {
  const caveat = (text) => h('p.caveat.warn', text);
  return [
    Nodes > 0 && Nodes < ReadyNodes && caveat(`Connections are counted on ${Nodes} of ${show.whole(ReadyNodes)} ready nodes.`),
    Errors.length > 0 && caveat(`Connections are not counted on ${Errors[0]}${Errors.length > 1 ? ` (and ${Errors.length - 1} more)` : ''}.`),
    Lost > 0 && caveat(`The figures are too low: the nodes have left out ${show.plural(Lost, 'event')}.`),
  ];
}

export function clients(flows) {
  const { Clients = [], Connections } = flows;
  const others = Connections - Clients.reduce((sum, it) => sum + it.Connections, 0);
  const row = (it) =>
    h('li', { 'data-key': it.Address },
      h('span.what', it.Address),
      it.Refused > 0 && badge(`${show.count(it.Refused)} refused`, 'bad'),
      h('span.share', bar([[it.Connections / Connections, 'accent']])),
      h('span.number.amount', show.count(it.Connections)));
  return panel('Top clients', h('span.note', ['Connections to published ports', period(flows)].filter(Boolean).join(', ')),
    gaps(flows),
    Clients.length ? h('ul.rows', Clients.map(row)) : nothing(flows, 'No client has connected'),
    others > 0 && empty(`Other clients have made ${show.plural(others, 'connection')}.`));
}

export function refusals(flows, calls, name) {
  const { Refusals = [], Refused } = flows;
  const row = (key, word, text, note, count, time) =>
    h('li', { 'data-key': key }, badge(word, 'bad'), h('span.what', h('span', text), h('span.note', note)),
      h('span.number', h('span', show.count(count)), h('span.note', time)));
  const refused = (it) => {
    const [word, text] = REASONS[it.Reason];
    const port = `${it.Published ? 'Published' : 'Overlay'} ${it.Port == null ? 'ports (various)' : `port ${it.Port}/tcp`}`;
    return row(`${word} ${port}`, word, text, `${port} · latest from ${it.LastClient} at ${show.clock(it.LastTime)}`, it.Count, period(flows));
  };
  const denied = incoming(calls, name).filter((it) => it.Tone === 'bad');
  const ofPolicy = (it) =>
    row(recordKey(it), 'policy', `Packets from ${it.From.Name} were denied`,
      `Overlay port ${it.Port} · latest at ${show.clock(it.LastTime)}`, it.Denied, calls.Since && `since ${show.clock(calls.Since)}`);
  const rows = [...Refusals.map(refused), ...denied.slice(0, DENIED_MAX).map(ofPolicy)];
  const others = Refused - Refusals.reduce((sum, it) => sum + it.Count, 0);
  return panel('Refusals', null, gaps(flows),
    rows.length ? h('ul.rows.reasons', rows) : nothing(flows, 'No connection was refused'),
    rows.length > 0 && flows.Message && empty(flows.Message),
    others > 0 && empty(`Other ports have refused ${show.plural(others, 'connection')}.`),
    denied.length > DENIED_MAX && empty(`The policy denies ${show.whole(denied.length - DENIED_MAX)} more. See the callers below.`));
}
