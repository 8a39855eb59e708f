// Figures as text. `null` means unknown, and is shown as a dash.

export const UNKNOWN = '–';

const known = (show) => (value) => (value == null ? UNKNOWN : show(value));

function scaled(value, base, units) {
  let step = 0;
  for (; value >= 999.5 && step < units.length - 1; step++) value /= base;
  const digits = value >= 99.95 || (step === 0 && Number.isInteger(value)) ? 0 : 1;
  return `${value.toFixed(digits)}${units[step]}`;
}

export const count = known((value) => scaled(value, 1000, ['', 'k', 'M', 'G']));
export const rate = known((value) => `${count(value)}/s`);
export const bytes = known((value) => scaled(value, 1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']));
export const bits = known((value) =>
  scaled(Math.round(value * 8), 1000, [' bit/s', ' kbit/s', ' Mbit/s', ' Gbit/s', ' Tbit/s']));
export const time = known((value) => scaled(Math.round(value * 1e6), 1000, [' µs', ' ms', ' s']));
export const percent = known((value) => `${(value * 100).toFixed(value >= 0.0005 && value < 0.1 ? 1 : 0)} %`);
export const cores = known((value) => value.toFixed(value < 10 ? 2 : 0));
export const whole = known((value) => value.toLocaleString('en'));
export const plural = (value, noun) => `${whole(value)} ${noun}${value === 1 ? '' : 's'}`;
export const span = (seconds) => (seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`);

/** A time of day, with its date unless that is today. */
export function clock(value) {
  const date = new Date(value);
  const day = date.toDateString() === new Date().toDateString() ? {} : { month: 'short', day: 'numeric' };
  return date.toLocaleTimeString([], { ...day, hour12: false });
}

/** An image without its digest. */
export const image = (reference) => reference.replace(/@sha256:.*/, '');

/** A service's image and ports. */
export const about = ({ Image, Ports }) => [image(Image), Ports.replaceAll('->', '→')].filter(Boolean).join(' · ');

/** A name with a node's ID in it, as global tasks have, with that ID shortened. */
export const name = (text) => text.replace(/(\.[a-z0-9]{6})[a-z0-9]{19}\b/, '$1');

/** A line of output without the escape sequences that colour it in a terminal. */
export const plain = (text) => text.replace(/\x1b\[[0-9;?]*[A-Za-z]/g, '');

const hues = new Map(JSON.parse(sessionStorage.getItem('hues')));

/** The class that gives a service its colour: the next of eight, so that neighbours differ. */
export function hue(name) {
  if (!hues.has(name)) {
    hues.set(name, `hue-${hues.size % 8}`);
    sessionStorage.setItem('hues', JSON.stringify([...hues]));
  }
  return hues.get(name);
}
