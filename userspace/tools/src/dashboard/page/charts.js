// Sparklines, bars, and the picture of a service's traffic.

import { h, s } from './dom.js';
import * as show from './format.js';

/** Nodes report every 10 s, so a longer gap between two points is an outage. */
const GAP_SECONDS = 25;

/** One figure of a history, from zero to its maximum. The line has a gap for each outage. */
export function sparkline(history, figure) {
  const [first, last] = [history[0]?.Seconds, history.at(-1)?.Seconds];
  const top = Math.max(...history.map((it) => it[figure])) || 1;
  const x = (it) => (((it.Seconds - first) / (last - first)) * 100).toFixed(2);
  const line = (run) => `M${run.map((it) => `${x(it)},${(29 - (it[figure] / top) * 26).toFixed(2)}`).join('L')}`;
  const area = (run) => `${line(run)}V30H${x(run[0])}Z`;
  const runs = [];
  history.forEach((it, index) => {
    if (it.Seconds - history[index - 1]?.Seconds <= GAP_SECONDS) runs.at(-1).push(it);
    else runs.push([it]);
  });
  return s('svg.sparkline', { viewBox: '0 0 100 30', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    s('path.area', { d: last > first ? runs.map(area).join('') : 'M0,29H100' }),
    s('path.line', { d: last > first ? runs.map(line).join('') : 'M0,29H100' }));
}

/** Parts of a whole, side by side: `[[fraction, class], ...]`. */
export function bar(parts) {
  let x = 0;
  const part = ([fraction, kind]) => {
    const width = Math.min(100 - x, (fraction || 0) * 100);
    x += width;
    return s('rect', { class: kind, x: x - width, width, height: 1 });
  };
  return s('svg.bar', { viewBox: '0 0 100 1', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, parts.map(part));
}

/** One side of the fan: a band from each row to the middle, as wide as the row's share. */
function bands(rows, height, side) {
  const [row, trunk] = [100 / height, Math.min(36, 60 / Math.sqrt(height))];
  const total = rows.reduce((sum, it) => sum + (it.weight ?? 0), 0) || 1;
  let inner = 50 - trunk / 2;
  const band = ({ weight, tone }, index) => {
    const y = 50 + (index - (rows.length - 1) / 2) * row;
    if (!weight) return s('path.idle', { d: `M0,${y}C50,${y} 50,50 100,50` });
    const share = (weight / total) * trunk;
    const half = Math.min(share, row * 0.6) / 2;
    const [top, bottom] = [inner, (inner += share)];
    return s('path.band', { class: tone,
      d: `M0,${y - half}C50,${y - half} 50,${top} 100,${top}V${bottom}C50,${bottom} 50,${y + half} 0,${y + half}Z` });
  };
  return s('svg.bands', { class: side, viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    rows.map(band));
}

/**
 * Ingress nodes, the service, and its tasks. A row is `{ key, name, note, figure, weight, tone }`.
 * Every node balances over all tasks, so the bands meet in the middle.
 */
export function fan(sources, service, sinks) {
  const height = Math.max(sources.length, sinks.length, 2);
  const end = (it) =>
    h('li', { class: it.tone, 'data-key': it.key },
      h('span.name', it.name), h('span.figure', it.figure), h('span.note', it.note));
  return h('div.fan', { class: show.hue(service.Name) },
    h('ul', { 'aria-label': 'Ingress' }, sources.map(end)),
    bands(sources, height, 'in'),
    h('div.hub', h('strong', service.Name), h('span', show.rate(service.Usage?.Rate))),
    bands(sinks, height, 'out'),
    h('ul', { 'aria-label': 'Tasks' }, sinks.map(end)));
}
