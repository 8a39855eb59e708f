// Builds elements and brings the page in line with them. Strings only ever become text nodes.

const SVG = 'http://www.w3.org/2000/svg';

function fill(element, classes, rest) {
  const first = rest[0];
  const attributes = first?.constructor === Object ? rest.shift() : {};
  const all = [...classes, attributes.class].filter(Boolean).join(' ');
  for (const [name, value] of Object.entries({ ...attributes, class: all || null })) {
    if (value != null && value !== false) element.setAttribute(name, value);
  }
  element.append(...rest.flat(Infinity).filter((it) => it != null && it !== false && it !== ''));
  return element;
}

/** An HTML element: `h('a.card', { href }, 'text', child)`. */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split('.');
  return fill(document.createElement(tag), classes, rest);
}

/** The same in SVG. */
export function s(selector, ...rest) {
  const [tag, ...classes] = selector.split('.');
  return fill(document.createElementNS(SVG, tag), classes, rest);
}

const keyOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ''}`;

/** Changes only what differs, so that focus, selection and scroll positions stay. */
function morph(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  // Once the user has typed, the attribute no longer sets the text.
  if (old.nodeName === 'INPUT' && old.value !== next.value) old.value = next.value;
  const spare = new Map();
  for (const child of old.childNodes) {
    spare.get(keyOf(child))?.push(child) ?? spare.set(keyOf(child), [child]);
  }
  const children = [...next.childNodes].map((child) => {
    const kept = spare.get(keyOf(child))?.shift();
    if (kept) morph(kept, child);
    return kept ?? child;
  });
  for (const child of [...spare.values()].flat()) child.remove();
  children.forEach((child, index) => {
    if (old.childNodes[index] !== child) old.insertBefore(child, old.childNodes[index] ?? null);
  });
}

/** Where each `data-slot` element is, and in which `data-place`. */
function slots(root) {
  const entry = (element) => {
    const place = element.closest('[data-place]').dataset.place;
    return [element.dataset.slot, { element, place, box: element.getBoundingClientRect() }];
  };
  return new Map([...root.querySelectorAll('[data-slot]')].map(entry));
}

/** Makes `root` look like `next`. A slot that has changed its place glides there. */
export function render(root, next) {
  const [before, focused] = [slots(root), document.activeElement];
  const tails = [...root.querySelectorAll('[data-tail]')];
  const scrolledUp = tails.filter((it) => it.scrollHeight - it.scrollTop > it.clientHeight + 4);
  morph(root, next);
  // Moving a row takes its focus away.
  if (focused?.isConnected && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
  for (const tail of root.querySelectorAll('[data-tail]')) {
    if (!scrolledUp.includes(tail)) tail.scrollTop = tail.scrollHeight;
  }
  if (matchMedia('(prefers-reduced-motion)').matches) return;
  for (const [slot, { element, place, box }] of slots(root)) {
    const old = before.get(slot);
    if (!old || old.place === place) continue;
    const translate = `${old.box.x - box.x}px ${old.box.y - box.y}px`;
    element.animate([{ translate }, { translate: '0 0' }], { duration: 900, easing: 'ease-in-out' });
  }
}
