// Places the boxes and arrows of a directed graph, from left to right. It draws nothing.
//
// The result depends only on which arrows exist, so a map does not move when its figures change.
// Boxes are in the even layers. An arrow has a stop in each layer that it crosses, and its label is
// at the first one, so no arrow passes through a box and no two labels overlap.
//
// Source: Gansner et al., "A Technique for Drawing Directed Graphs", IEEE TSE, 1993.

export const BOX_HEIGHT = 44;
const LABEL_WIDTH = 104;
/** The width of the curve between two layers. */
const BEND = 44;
/** The height that each kind of item takes in its layer. */
const ROOM = { box: BOX_HEIGHT + 16, label: 48, stop: 12 };
const MARGIN = 4;
const SWEEPS = 6;

const mean = (values) => values.reduce((sum, it) => sum + it, 0) / values.length;

/** Sets `left` and `right` of each arrow. One that closes a cycle points from right to left. */
function orient(boxes, arrows) {
  const [open, finished] = [new Set(), new Set()];
  const visit = (box) => {
    if (finished.has(box)) return;
    open.add(box);
    for (const arrow of arrows.filter((it) => it.from === box)) {
      const isBack = open.has(arrow.to);
      [arrow.left, arrow.right] = isBack ? [arrow.to, box] : [box, arrow.to];
      if (!isBack) visit(arrow.to);
    }
    open.delete(box);
    finished.add(box);
  };
  const callers = (box) => arrows.filter((it) => it.to === box).length;
  boxes.toSorted((a, b) => callers(a) - callers(b)).forEach(visit);
  return [...finished].reverse();
}

/** Puts each box to the right of its callers, and a box without callers next to what it calls. */
function assignLayers(sorted, arrows) {
  for (const box of sorted) {
    box.layer = Math.max(0, ...arrows.filter((it) => it.right === box).map((it) => it.left.layer + 2));
  }
  for (const box of sorted.filter((it) => it.layer === 0)) {
    const called = arrows.filter((it) => it.left === box).map((it) => it.right.layer);
    if (called.length) box.layer = Math.min(...called) - 2;
  }
}

function addStops(arrow) {
  const stop = (_, index) =>
    ({ layer: arrow.left.layer + 1 + index, room: index ? ROOM.stop : ROOM.label, before: [], after: [] });
  arrow.stops = Array.from({ length: arrow.right.layer - arrow.left.layer - 1 }, stop);
  [...arrow.stops, arrow.right].reduce((last, next) => {
    last.after.push(next);
    next.before.push(last);
    return next;
  }, arrow.left);
}

/** Moves the items of a layer as near to their neighbours on one side as their heights allow. */
function settle(layer, side) {
  for (const it of layer) it.y = it[side].length ? mean(it[side].map(({ y }) => y)) : it.y;
  layer.sort((a, b) => a.y - b.y);
  // Items that would overlap form a block, which lies at the mean of what they want.
  const blocks = [];
  for (const item of layer) {
    let block = { items: [item], top: item.y - item.room / 2, height: item.room };
    while (blocks.length && blocks.at(-1).top + blocks.at(-1).height > block.top) {
      const above = blocks.pop();
      const items = [...above.items, ...block.items];
      const top = (above.top * above.items.length + (block.top - above.height) * block.items.length) / items.length;
      block = { items, top, height: above.height + block.height };
    }
    blocks.push(block);
  }
  for (let { items, top } of blocks) {
    for (const it of items) [it.y, top] = [top + it.room / 2, top + it.room];
  }
}

/** Places one connected part of the graph below `top`, and returns its bottom. */
function place(items, top) {
  const byLayer = Map.groupBy(items, (it) => it.layer);
  const layers = [...byLayer.keys()].sort((a, b) => a - b).map((it) => byLayer.get(it));
  for (const layer of layers) layer.forEach((it, index) => (it.y = index * ROOM.box));
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    for (const layer of layers) settle(layer, 'before');
    for (const layer of layers.toReversed()) settle(layer, 'after');
  }
  // The last sweep has left each box level with what it calls. Its callers count more.
  for (const layer of layers.filter(([it]) => it.layer % 2 === 0)) settle(layer, 'before');
  const shift = top - Math.min(...items.map((it) => it.y - it.room / 2));
  for (const it of items) it.y = Math.round(it.y + shift);
  return Math.max(...items.map((it) => it.y + it.room / 2));
}

/** Where the arrow to `stop` meets the side of a box, on which the arrows are spread out. */
function port(box, side, stop) {
  const stops = box[side].toSorted((a, b) => a.y - b.y);
  const step = Math.min(11, (BOX_HEIGHT - 14) / stops.length);
  return Math.round(box.y + (stops.indexOf(stop) - (stops.length - 1) / 2) * step);
}

/**
 * Takes boxes as `[key, least width]`, and arrows as pairs of different keys, both in a fixed order.
 *
 * Returns the size, each box as `[left, top, width]`, and for each arrow its path, the point and
 * direction of its tip, and the middle of its label.
 */
export function layout(sizes, pairs) {
  const byKey = new Map(sizes.map(([key, width]) => [key, { width, room: ROOM.box, before: [], after: [] }]));
  const boxes = [...byKey.values()];
  const arrows = pairs.map(([from, to]) => ({ from: byKey.get(from), to: byKey.get(to) }));
  assignLayers(orient(boxes, arrows), arrows);
  arrows.forEach(addStops);

  let height = 0;
  for (const box of boxes) {
    if (box.y != null) continue;
    const part = new Set([box]);
    for (const it of part) [...it.before, ...it.after].forEach((next) => part.add(next));
    height = place([...part], height);
  }

  const widths = Array.from({ length: Math.max(...boxes.map((it) => it.layer)) + 1 }, (_, layer) =>
    layer % 2 ? LABEL_WIDTH : Math.max(0, ...boxes.filter((it) => it.layer === layer).map((it) => it.width)));
  const x = ({ layer }) => widths.slice(0, layer).reduce((sum, it) => sum + it + BEND, MARGIN);
  const route = ({ from, left, right, stops }) => {
    const [start, end] = [[x(left) + widths[left.layer], port(left, 'after', stops[0])], [x(right), port(right, 'before', stops.at(-1))]];
    let [path, y] = [`M${start}`, start[1]];
    for (const [toX, toY, width] of [...stops.map((it) => [x(it), it.y, widths[it.layer]]), [...end, 0]]) {
      // The curves leave a straight piece at each end, for the tip.
      path += `h6C${toX - BEND / 2},${y} ${toX - BEND / 2},${toY} ${toX - 6},${toY}H${toX + width}`;
      y = toY;
    }
    return { path, tip: from === left ? [...end, 1] : [...start, -1], label: [x(stops[0]) + LABEL_WIDTH / 2, stops[0].y] };
  };
  return {
    width: Math.max(...boxes.map(x)) + widths.at(-1) + MARGIN,
    height,
    boxes: boxes.map((it) => [x(it), it.y - BOX_HEIGHT / 2, widths[it.layer]]),
    arrows: arrows.map(route),
  };
}
