// The service map: a box for each service, and an arrow for its calls to another on all ports.

import { KINDS, byName, endKey, sorted } from './calls.js';
import { h, s } from './dom.js';
import * as show from './format.js';
import { BOX_HEIGHT, layout } from './layout.js';
import { link } from './parts.js';

/** A larger map cannot be read. */
const [BOXES_MAX, ARROWS_MAX] = [24, 30];
/** More ends of one kind than this, such as the addresses of a scan, share one box. */
const STRANGERS_MAX = 4;
const CROWDS = { external: 'addresses', container: 'containers', unknown: 'callers' };
/** The characters of a name, and the pixels that one takes. */
const [NAME_MAX, CHARACTER_WIDTH] = [24, 7.8];
/** A wider map scrolls, because its text would become too small. */
const SHRINKS_UP_TO = 1600;

const sum = (records, figure) => records.reduce((total, it) => total + it[figure], 0);

/** Joins the records that have the same ends. */
function arrowsOf(records) {
  const ends = Map.groupBy(records.flatMap((it) => [it.From, it.To]), (it) => it.Kind);
  const counts = new Map([...ends].map(([kind, all]) => [kind, new Set(all.map(endKey)).size]));
  const box = (end) =>
    end.Kind === 'service' || counts.get(end.Kind) <= STRANGERS_MAX ? { ...end, key: endKey(end) }
      : { Name: `${show.whole(counts.get(end.Kind))} ${CROWDS[end.Kind]}`, Kind: end.Kind, key: end.Kind };
  const groups = Map.groupBy(sorted(records), (it) => `${box(it.From).key} ${box(it.To).key}`);
  return [...groups].map(([key, all]) => ({ key, all, from: box(all[0].From), to: box(all[0].To), tone: all[0].Tone }));
}

/**
 * The arrows that fit: those with denials, and then the busiest. Totals count by their order of
 * magnitude, so that the choice rarely changes.
 */
function chosen(arrows) {
  const weight = ({ tone, all }) => ({ bad: 200, warn: 100 }[tone] ?? String(sum(all, 'Accepted')).length);
  const [kept, boxes] = [[], new Map()];
  for (const arrow of arrows.toSorted((a, b) => weight(b) - weight(a) || byName(a.key, b.key))) {
    const added = new Set([arrow.from.key, arrow.to.key]).difference(boxes);
    if (kept.length === ARROWS_MAX || boxes.size + added.size > BOXES_MAX) continue;
    boxes.set(arrow.from.key, arrow.from).set(arrow.to.key, arrow.to);
    kept.push(arrow);
  }
  return [kept, [...boxes.values()]].map((all) => all.sort((a, b) => byName(a.key, b.key)));
}

/** An arrow's first port, which is one with denials if it has any, and the number of its others. */
function ports({ all }) {
  const [first, ...others] = new Set(all.map((it) => it.Port));
  return others.length ? `${first} +${others.length}` : first;
}

function figure({ all, tone }) {
  const rate = sum(all, 'Rate');
  if (!tone) return rate ? show.rate(rate) : 'idle';
  const violations = tone === 'bad' ? `${show.count(sum(all, 'Denied'))} denied` : `${show.count(sum(all, 'Logged'))} logged`;
  return rate ? `${show.rate(rate)} · ${violations}` : violations;
}

function drawArrow(arrow, { path, tip: [tipX, tipY, direction], label: [x, y] }, index) {
  const rate = sum(arrow.all, 'Rate') + sum(arrow.all, 'DenialRate');
  return s('g.arrow', { id: `arrow-${index}`, class: arrow.tone, 'data-key': arrow.key },
    s('title', `${arrow.from.Name} → ${arrow.to.Name}`),
    s('path.shaft', { d: path, 'stroke-width': (1.2 + Math.min(2.4, Math.log10(1 + rate) * 0.8)).toFixed(1) }),
    s('path.tip', { d: `M${tipX},${tipY}l${-9 * direction},-5v10Z` }),
    s('text', { x, y: y - 6 }, ports(arrow)),
    s('text.amount', { x, y: y + 14 }, figure(arrow)));
}

/** The names of a stack's services begin alike, so the middle of a long one is left out. */
const shortened = (name) => (name.length > NAME_MAX ? `${name.slice(0, 9)}…${name.slice(10 - NAME_MAX)}` : name);

/** The second line of a box, and its tone. The calls among a service's own tasks get no arrow. */
function note(box, arrows) {
  const own = arrows.find((it) => it.from.key === box.key && it.to.key === box.key);
  return own ? [`↻ ${ports(own)} · ${figure(own)}`, own.tone] : [KINDS[box.Kind]];
}

/** The room for the second line is fixed, because a width that followed its figures would move the map. */
function widthOf(box, arrows) {
  const least = box.Kind !== 'service' ? 14 : note(box, arrows)[0] ? 19 : 9;
  return Math.round(20 + CHARACTER_WIDTH * Math.max(least, shortened(box.Name).length));
}

function drawBox(box, [x, y, width], [text, tone], lines) {
  const isService = box.Kind === 'service';
  const touches = ({ from, to }) => from.key === box.key || to.key === box.key;
  return s('g', { 'data-key': box.key },
    s(isService ? 'a.box' : 'g.box.stranger', { class: isService && show.hue(box.Name), href: isService && link({ service: box.Name }) },
      s('title', box.Name),
      s('rect', { x, y, width, height: BOX_HEIGHT, rx: 8 }),
      s('text.name', { x: x + width / 2, y: y + (text ? 19 : 27) }, shortened(box.Name)),
      text && s('text.amount', { class: tone, x: x + width / 2, y: y + 35 }, text)),
    // Copies of its arrows, which stand out while the box has the pointer or the focus.
    s('g.own', lines.map((it, index) => touches(it) && s('use', { href: `#arrow-${index}` }))));
}

function legend() {
  const entry = (tone, text) =>
    h('li', s('svg', { width: 24, height: 8, 'aria-hidden': 'true' },
      s('g.arrow', { class: tone }, s('path.shaft', { d: 'M0,4H24', 'stroke-width': 2 }))), text);
  return h('ul.legend', entry(null, 'Accepted, in new connections per second'), entry('bad', 'Denied by a policy, in packets'),
    entry('warn', 'Logged: a policy would deny it'));
}

/** Draws one or more records. */
export function map(records) {
  const all = arrowsOf(records);
  const [arrows, boxes] = chosen(all);
  const lines = arrows.filter((it) => it.from.key !== it.to.key);
  const placed = layout(boxes.map((it) => [it.key, widthOf(it, arrows)]), lines.map((it) => [it.from.key, it.to.key]));
  const { width, height } = placed;
  // The Tab key follows the columns.
  const inOrder = boxes.map((box, at) => [box, placed.boxes[at]]).sort(([, a], [, b]) => a[0] - b[0] || a[1] - b[1]);
  return [
    arrows.length < all.length && h('p.caveat',
      `The map shows ${arrows.length} of ${show.whole(all.length)} pairs of caller and destination: first those with denials, then the busiest. Use the filter or the table to see the others.`),
    h('div.scroll.canvas', { tabindex: 0, role: 'group', 'aria-label': 'Diagram of the calls in the table below' },
      s('svg.map', { class: width <= SHRINKS_UP_TO && 'shrinks', width, height, viewBox: `0 0 ${width} ${height}` },
        s('g.arrows', { 'aria-hidden': 'true' }, lines.map((it, at) => drawArrow(it, placed.arrows[at], at))),
        inOrder.map(([box, place]) => drawBox(box, place, note(box, arrows), lines)))),
    legend(),
  ];
}
