// Each view says what it asks the server for, and draws the response.

import * as calls from './calls.js';
import { bar, fan, sparkline } from './charts.js';
import { h } from './dom.js';
import * as flows from './flows.js';
import * as show from './format.js';
import { map } from './map.js';
import * as part from './parts.js';

const { CARDS, ROWS, badge, code, empty, link, panel } = part;
/** Rows on each side of a service's fan. */
const ENDS = 8;
/** Failed tasks that a service's page shows. */
const FAILURES = 5;
const TONES = { running: 'good', lost: 'bad' };

/** The query for the list that the route sorts and filters. */
function listed(list, { sort = '', reverse = '', filter = '', offset = 0 }) {
  return { [list]: ROWS, [`${list}.sort`]: sort, [`${list}.reverse`]: reverse,
    [`${list}.filter`]: filter, [`${list}.offset`]: offset };
}

function replicas({ RunningTasks, DesiredTasks, Backends, Mode, Update, Autoscale, Options }) {
  const isShort = RunningTasks < DesiredTasks && !Mode.endsWith('job');
  const isCanary = Update?.Canary && Update.State === 'updating';
  const state = isCanary ? `canary ${Options.canary}` : Update?.State.replace('_', ' ');
  return [
    h('span.count', { class: isShort && (RunningTasks ? 'warn' : 'bad') },
      `${show.whole(RunningTasks)}/${show.whole(DesiredTasks)}`),
    Backends && badge(`${Backends.Ready}/${Backends.Total} external`, Backends.Ready < Backends.Total ? 'bad' : undefined),
    Update?.Unfinished && badge(state, state.endsWith('paused') ? 'bad' : 'accent'),
    Autoscale && badge(Update?.Unfinished && !Update.Canary ? 'auto on hold' : `auto ${Autoscale.Min}–${Autoscale.Max}`),
  ];
}

/** Why a list is empty although it has no filter, or has matches. */
function noRows(route, noun, matching) {
  if (matching) return empty('The list has fewer pages now. ', h('a', { href: link({ ...route, offset: 0 }) }, 'Go to the first page.'));
  return empty(route.filter ? `No ${noun} matches the filter.` : `No ${noun}s.`);
}

/** The event of the last failure in each slot of a service, the newest first. */
function failures(data) {
  const isOwn = ({ Action, Actor }) => Action === 'fail' && Actor.Attributes['service.id'] === data.Services[0]?.ID;
  return data.Events.filter(isOwn).slice(0, FAILURES);
}

/** The tasks whose output a service's page shows. */
function logged(data) {
  const failed = failures(data).map(({ Actor }) => ({ ID: Actor.ID, Name: `${Actor.Attributes.name} (failed)` }));
  return [...failed, ...data.Tasks.filter((it) => it.NodeID && it.State !== 'lost')];
}

function services(route, data) {
  const name = (it) =>
    h('span.what', { class: show.hue(it.Name) },
      h('a.name.swatch', { href: link({ service: it.ID }) }, it.Name),
      h('span.note', show.about(it)));
  const trend = (it) => h('span', { class: show.hue(it.Name) }, sparkline(it.History, 'Rate'));
  if (!data.Counts.Services) {
    return panel('Services', null, empty('No services yet. Create one: ',
      code('shoal service create --name web --replicas 3 --publish 8080:80 nginx')));
  }
  return panel('Services', [part.pager(route, 'offset', ROWS, data.Matching.Services), part.filter(route, 'services')],
    data.Services.length
      ? part.table(route, data.Services, [['Name', '', name], ['Tasks', 'tasks', replicas], ['', 'trend', trend]])
      : noRows(route, 'service', data.Matching.Services));
}

function tasks(route, data) {
  const name = (it) =>
    h('span.what', h('a.name.swatch', { class: show.hue(it.Service), href: link({ service: it.ServiceID }) }, it.Name),
      h('span.note', it.Error));
  const state = (it) => [badge(it.State, TONES[it.State] ?? 'warn'), it.Outdated && badge('old'),
    it.Canary && badge('canary', 'accent'), it.Traffic && badge(it.Traffic, 'warn')];
  const node = (it) => it.NodeID && h('a', { href: link({ node: it.NodeID }) }, it.Node);
  return panel('Tasks', [part.pager(route, 'offset', ROWS, data.Matching.Tasks), part.filter(route, 'tasks')],
    data.Tasks.length
      ? part.table(route, data.Tasks, [['Name', '', name], ['State', 'tasks', state], ['Node', '', node]])
      : noRows(route, 'task', data.Matching.Tasks));
}

function traffic(service, data) {
  const ingress = data.Nodes.filter((it) => it.IngressPackets > 0);
  ingress.sort((a, b) => a.Name.localeCompare(b.Name, 'en', { numeric: true }));
  const sources = ingress.map((it) => ({ key: it.ID, name: it.Name, weight: it.IngressPackets,
    figure: show.bits(it.IngressBytes), note: `${show.count(it.IngressPackets)} packets/s` }));
  if (!sources.length) {
    sources.push(service.Ports ? { name: service.Ports, note: 'no traffic to tasks' }
      : { name: 'Overlay networks', note: 'no published port', weight: service.Usage?.Rate });
  }
  const sinks = data.Tasks.slice(0, ENDS).map(({ ID, Name, Node, State, Usage, Outdated }) => ({
    key: ID, name: Name, figure: show.rate(Usage?.Rate),
    note: [Node, State !== 'running' && State, Outdated && 'old'].filter(Boolean).join(' · '),
    // Long connections have bytes and no rate.
    weight: Usage && (service.Usage?.Rate ? Usage.Rate + Usage.Refused : Usage.ReceivedBytes + Usage.SentBytes),
    tone: State === 'lost' || Usage?.Failures > 0 ? 'bad' : Outdated && 'old',
  }));
  if (!data.Matching.Tasks) sinks.push({ name: 'No task' });
  const isCut = ingress.length === ENDS || data.Matching.Tasks > ENDS;
  return panel('Traffic', h('span.note', isCut ? `The ${ENDS} busiest ingress nodes, and the first ${ENDS} tasks of the table`
    : 'From ingress nodes to tasks'), fan(sources, service, sinks));
}

function update(service, data) {
  const { Message, OutdatedTasks: old } = service.Update;
  const [fresh, all] = [Math.max(0, service.RunningTasks - old), Math.max(service.RunningTasks, service.DesiredTasks)];
  const side = (title, image, running, isOld) =>
    h('div', h('h3', title, h('span.note', `${show.whole(running)} running`)), code(show.image(image)),
      h('div.chips', { class: isOld && 'old' },
        data.Tasks.filter((it) => it.Outdated === isOld).map((it) => part.chip(it, false))));
  return panel('Update', h('span.note', [Message, data.Changes?.length && `changes ${data.Changes.join(', ')}`].filter(Boolean).join(' · ')),
    h('div.update', { class: show.hue(service.Name) },
      bar([[old / all, 'old'], [fresh / all, 'new']]),
      side('Old', service.PreviousImage, old, true), side('New', service.Image, fresh, false)));
}

function details({ Usage, Autoscale, Options, Labels, Mode, Update }, changes) {
  const last = Autoscale?.LastScaling;
  const rows = [
    ['Mode', Mode],
    Update && !Update.Unfinished && ['Last update', Update.Message],
    changes?.length && ['Last changed', changes.join(', ')],
    ['Refused', show.rate(Usage?.Refused)],
    ['Reset by tasks', show.rate(Usage?.TaskResets)],
    ['Reset by clients', show.rate(Usage?.ClientResets)],
    ['Retransmitted', show.percent(Usage?.RetransmitRatio)],
    Autoscale && ['Scales on', Autoscale.Targets.join(', ')],
    last && ['Last scaled', `${show.clock(last.Time)}, ${last.From} → ${last.To}: ${last.Reason}`],
    ...Object.entries(Options).map(([flag, value]) => [code(`--${flag}`), value]),
    ...Object.entries(Labels).map(([key, value]) => [code(key), value]),
  ];
  return panel('Details', null, h('dl.details', rows.filter(Boolean).map(([key, value]) => [h('dt', key), h('dd', value)])));
}

function gone(noun) {
  return h('div.notice', h('h1', `There is no such ${noun}`),
    h('p', 'It may have been removed. ', h('a', { href: '#' }, 'Go to the overview.')));
}

const overview = {
  query: (route) => ({ ...listed('services', route), nodes: CARDS, 'nodes.offset': route.nodes ?? 0 }),
  draw: (route, data) => [
    part.tiles(data.Usage, data.History),
    services(route, data),
    panel('Nodes', part.pager(route, 'nodes', CARDS, data.Matching.Nodes), h('div.nodes', data.Nodes.map(part.nodeCard))),
    h('div.pair',
      panel('Events', h('a', { href: link({ view: 'events' }) }, 'All events'), part.events(data.Events.slice(0, 5))),
      panel('Dropped packets', null, part.drops(data.Drops))),
  ],
};

const service = {
  query: (route) => ({ service: route.service, services: 1, nodes: ENDS, 'nodes.sort': 'ingress', calls: true,
    ...listed('tasks', route) }),
  extra: (data) => `logs?tasks=${logged(data).map((it) => it.ID)}`,
  draw(route, data, logs) {
    const [it] = data.Services;
    if (!it || !data.Flows) return gone('service');
    const concerns = ({ Actor }) => Actor.ID === it.ID || Object.values(Actor.Attributes).includes(it.ID);
    return [
      h('div.title', h('h1.swatch', { class: show.hue(it.Name) }, it.Name), replicas(it),
        h('span.note', show.about(it))),
      part.tiles(data.Usage, data.History),
      it.Update?.Unfinished && update(it, data),
      traffic(it, data),
      h('div.pair', flows.refusals(data.Flows, data.Calls, it.Name), it.Ports && flows.clients(data.Flows)),
      calls.neighbours(data.Calls, it.Name),
      calls.policy(data.Policy),
      tasks(route, data),
      failures(data).length > 0 && panel('Failed tasks', null, part.events(failures(data))),
      h('div.pair', details(it, data.Changes), panel('Events', null, part.events(data.Events.filter(concerns).slice(0, 6)))),
      panel('Logs', null, part.logs(logs, logged(data))),
    ];
  },
};

const node = {
  query: (route) => ({ node: route.node, nodes: 1, ...listed('tasks', route) }),
  draw(route, data) {
    const [it] = data.Nodes;
    if (!it) return gone('node');
    return [
      h('div.title', h('h1', it.Name),
        h('span.note', `${show.plural(it.CPUs, 'CPU')} · ${show.bytes(it.MemoryBytes)} · ${it.ID}`)),
      h('div.pair', part.nodeCard(it),
        panel('Dropped packets', null, it.Host ? part.drops(data.Drops) : empty('This node reports no figures.'))),
      tasks(route, data),
    ];
  },
};

const serviceMap = {
  query: ({ filter = '', denied = '' }) => ({ calls: true, 'calls.filter': filter, 'calls.denied': denied }),
  draw(route, { Calls }) {
    if (!Calls) return panel('Service map', null, calls.tooOld());
    const { Records } = Calls;
    const toggle = h('a.toggle', { href: link({ ...route, denied: !route.denied, offset: 0 }), 'aria-current': Boolean(route.denied) && 'true' },
      'Only denials');
    const none = route.filter ? 'No call matches the filter.' : route.denied ? 'No call has been denied or logged.'
      : 'No service has called another on an overlay network yet.';
    const isPastEnd = route.offset >= Records.length;
    return [
      panel('Service map', [h('span.note', calls.since(Calls)), toggle, part.filter(route, 'by name')],
        calls.gaps(Calls), Records.length ? map(Records) : empty(none)),
      Records.length > 0 && (isPastEnd ? panel('Calls', null, noRows(route, 'call', Records.length)) : calls.table(route, Calls)),
    ];
  },
};

const events = {
  query: () => ({}),
  draw: (_, data) => panel('Events', null, part.events(data.Events)),
};

const health = {
  query: () => ({}),
  extra: () => 'findings',
  draw: (_, data, findings) => h('div.pair',
    panel('Findings', code('shoal doctor'), part.findings(findings)),
    panel('Dropped packets', null, part.drops(data.Drops)),
    findings?.Encryption && panel('WireGuard peers of this node', code('shoal info'), part.peers(findings.Encryption))),
};

export const TABS = new Map([['overview', overview], ['map', serviceMap], ['events', events], ['health', health]]);

export function viewOf(route) {
  return route.service ? service : route.node ? node : TABS.get(route.view) ?? overview;
}
