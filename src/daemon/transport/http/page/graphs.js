// The graphs of a volume's throughput and latency, computed from the counters of its hosts.

import { h } from './dom.js';
import { latency, speed, sum } from './format.js';
import { card, feedState, note } from './widgets.js';

/** @import { View } from './dom.js' */
/** @import { Feed } from './feeds.js' */
/** @import { Activity } from './types.js' */

/** The number of points in a full graph. */
export const POINTS = 60;

/**
 * The traffic between two replies. Each host is compared with itself, so a failover or a restart causes no spike.
 * @param {Activity} before
 * @param {Activity} after
 * @param {'reads' | 'writes'} direction
 */
function traffic(before, after, direction) {
  /** @param {'bytes' | 'requests' | 'waited-micros'} counter */
  const rate = counter => sum(after.hosts.map(host => {
    const earlier = before.hosts.find(other => other.node === host.node);
    if (!earlier || earlier['at-ms'] >= host['at-ms']) return 0;
    return Math.max(0, host[direction][counter] - earlier[direction][counter]) * 1000 / (host['at-ms'] - earlier['at-ms']);
  }));
  return { bytes: rate('bytes'), micros: rate('waited-micros') / (rate('requests') || 1) };
}

/** @type {(title: string, values: number[], format: (value: number) => string) => View} */
function graph(title, values, format) {
  const peak = Math.max(0, ...values);
  const start = POINTS - values.length;
  const points = values.map((value, place) => `${start + place},${97 - 90 * value / (peak || 1)}`).join(' ');
  return h('figure', {},
    h('figcaption', {}, title, h('p', {}, h('b', {}, format(values.at(-1) ?? 0)), ` peak ${format(peak)}`)),
    h('svg', { class: 'graph', role: 'img', 'aria-label': `${title} over time`, viewBox: `0 0 ${POINTS - 1} 100`, preserveAspectRatio: 'none' },
      h('polygon', { points: `${start},100 ${points} ${POINTS - 1},100` }), h('polyline', { points })));
}

/** @type {(activity: Feed<Activity>, primary: string | null) => View} */
export function graphs(activity, primary) {
  const { history, value } = activity;
  if (primary && value?.hosts.every(host => host.node !== primary)) {
    return card('Traffic', [], note(`The Primary, ${primary}, does not report its traffic to this node.`));
  }
  /** @type {(title: string, direction: 'reads' | 'writes') => View[]} */
  const pair = (title, direction) => {
    const steps = history.slice(1).map((reply, place) => traffic(history[place], reply, direction));
    return [graph(`${title}s`, steps.map(step => step.bytes), speed), graph(`${title} latency`, steps.map(step => step.micros), latency)];
  };
  return card('Traffic', [], h('div', { class: 'graphs' }, pair('Write', 'writes'), pair('Read', 'reads')), feedState(activity));
}
