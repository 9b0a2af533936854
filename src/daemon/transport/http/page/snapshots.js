// The snapshots of one volume, and its backups and schedules.

import { createSnapshot, deleteSnapshot, rollBack } from './actions.js';
import { button } from './dialog.js';
import { h } from './dom.js';
import { age, commandLine, date, duration, size } from './format.js';
import { badge, card, note, table } from './widgets.js';

/** @import { Schedule, Snapshot, Volume } from './types.js' */

/** @param {Snapshot} snapshot */
function stateOf(snapshot) {
  const isMissing = snapshot['missing-on'].length > 0;
  if (snapshot['is-ready']) return isMissing ? 'degraded' : 'ready';
  return isMissing ? 'lost' : 'copying';
}

/** @param {Volume} volume */
export function snapshots(volume) {
  const rows = volume.snapshots.map(snapshot => ({
    key: snapshot.id,
    cells: [
      h('b', {}, snapshot.name),
      badge(stateOf(snapshot)),
      date(snapshot.at),
      snapshot.used === undefined ? '–' : size(snapshot.used),
      snapshot.nodes.join(', '),
      [snapshot['is-ready'] && button(rollBack(volume, snapshot)), ' ', button(deleteSnapshot(volume, snapshot), 'danger')],
    ],
  }));
  return card('Snapshots', [button(createSnapshot(volume))],
    rows.length ? table(['Snapshot', 'State', 'Taken', 'In its pool', 'Nodes', ''], rows.reverse()) : note('There are no snapshots.'));
}

/** @param {Schedule} schedule */
const scheduleRow = schedule => ({
  cells: [
    [h('b', {}, schedule.job), ' ', h('small', {}, schedule.name)],
    `every ${duration(schedule['every-seconds'])}${schedule.at ? ` at ${schedule.at} UTC` : ''}`,
    `${schedule.keep ?? '–'}`,
    schedule.directory ?? '–',
    [
      schedule['last-success'] ? date(schedule['last-success']) : 'never',
      schedule['last-check'] !== undefined && note(`checked ${date(schedule['last-check'])}`),
      schedule['running-on'] && note(`running on ${schedule['running-on']}`),
      schedule['last-error'] && h('p', { class: 'bad' }, `The last run has failed: ${schedule['last-error']}`),
    ],
  ],
});

/**
 * @param {Volume} volume
 * @param {number | undefined} ageSeconds
 */
export function backups({ name, schedules, 'newest-backup': newest }, ageSeconds) {
  const targets = [...new Set(schedules.flatMap(schedule => schedule.directory ?? []))];
  const create = ['schedule', 'create', name, 'backup', '--every', '1d', '--keep', '7', '--to', 'DIR'];
  return card('Backups and schedules', [],
    h('p', {}, `Last good backup: ${age(ageSeconds)}`),
    newest && table(['Newest backup', 'Taken', 'Written by'], [{ cells: [newest.location, date(newest.at), newest.node] }]),
    schedules.length > 0 && table(['Job', 'Runs', 'Keeps', 'Target', 'Last success'], schedules.map(scheduleRow)),
    targets.length
      ? targets.map(target => note('To list the backups: ', h('code', {}, commandLine(['backups', target]))))
      : note('No backup is scheduled. On a node, run ', h('code', {}, commandLine(create))));
}
