// The building blocks that all pages share.

import { h } from './dom.js';
import { date } from './format.js';

/** @import { Child, View } from './dom.js' */
/** @import { Feed } from './feeds.js' */
/** @import { Problem, TimelineEvent } from './types.js' */

const EVENTS_MAX = 12;

/** Any other state of a node, volume, copy, snapshot or service is a warning. */
const SEVERITIES = new Map(Object.entries({
  good: ['online', 'ready', 'in-sync', 'asynchronous', 'diskless', 'started', 'promoted', 'unpromoted'],
  bad: ['unreachable', 'offline', 'unclean', 'stopped', 'no-disk', 'split-brain', 'disconnected', 'lost'],
  faint: ['unknown'],
}).flatMap(([style, states]) => states.map(state => [state, style])));

/** @param {string} state The result is the CSS class for it. */
export const severity = state => SEVERITIES.get(state.split(' ')[0]) ?? 'warn';

/** @type {(state: string, text?: string) => View} */
export const badge = (state, text = state) => h('span', { class: `badge ${severity(state)}` }, text);

/** @type {(...content: Child[]) => View} */
export const note = (...content) => h('p', { class: 'faint' }, ...content);

/** @type {(title: string, tools: Child[], ...content: (Child | Child[])[]) => View} */
export const card = (title, tools, ...content) =>
  h('section', { key: title, 'aria-label': title }, h('div', { class: 'bar' }, h('h2', {}, title), tools), ...content);

/**
 * On a narrow screen, each row becomes a block whose cells carry their column's title.
 * @param {string[]} titles
 * @param {{key?: string, cells: (Child | Child[])[]}[]} rows
 */
export const table = (titles, rows) => h('table', {},
  h('thead', {}, h('tr', {}, titles.map(title => title ? h('th', { scope: 'col' }, title) : h('td')))),
  h('tbody', {}, rows.map(({ key, cells }) =>
    h('tr', { key }, cells.map((cell, column) => h('td', { 'data-title': titles[column] }, cell))))));

/** @param {Feed<unknown>} feed The result says why its data is missing or old, if it is. */
export function feedState({ at, error }) {
  if (error) return h('p', { class: 'bad' }, at ? `Not updated since ${date(at)}: ${error}` : error);
  return !at && note('Loading…');
}

/** @param {Problem} problem */
export const advice = ({ rule, command }) => [note(`Why: ${rule}`), command && h('p', {}, 'Next: ', h('code', {}, command))];

/** @type {(events: TimelineEvent[], isShown?: (event: TimelineEvent) => boolean) => Child} */
export function timeline(events, isShown = () => true) {
  const items = events.filter(isShown).slice(-EVENTS_MAX).reverse().map(({ number, at, message, cause }) => {
    const reason = events.find(other => other.number === cause)?.message;
    return h('li', { key: number }, h('time', {}, date(at)), h('span', {}, message, reason && h('small', {}, ` because: ${reason}`)));
  });
  return items.length > 0 && card('Timeline', [], h('ol', { class: 'events' }, items));
}
