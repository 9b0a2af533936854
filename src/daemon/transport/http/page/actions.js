// What an operator can do: each action's fields, its command and its request.
//
// A request carries the ids of the objects that the operator saw, so it cannot hit a later object of the same name.

import { change, runAction, volumePath } from './api.js';
import { SIZE_PATTERN, date, parseSize, size } from './format.js';

/** @import { Action } from './dialog.js' */
/** @import { Snapshot, Volume } from './types.js' */

export const NAME = { name: 'name', label: 'Name' };
const SIZE = { name: 'size', label: 'Size', attributes: { pattern: SIZE_PATTERN, placeholder: '10G', title: 'A number with the unit M, G or T' } };

/** @type {(volume: Volume, ...segments: string[]) => string} */
export const path = (volume, ...segments) => `${volumePath(volume.name, ...segments)}?volume-id=${volume.id}`;

/** @type {(volume: Volume, snapshot: Snapshot, ...segments: string[]) => string} */
const snapshotPath = (volume, snapshot, ...segments) => `${path(volume, 'snapshots', snapshot.name, ...segments)}&snapshot-id=${snapshot.id}`;

/** @type {(pools: string[], nodeCount: number) => Action} */
export const createVolume = (pools, nodeCount) => ({
  verb: 'Create volume',
  title: 'Create volume',
  fields: [
    NAME,
    SIZE,
    { name: 'copies', label: 'Copies', attributes: { type: 'number', min: 1, max: 5, value: Math.min(2, nodeCount) } },
    { name: 'pool', label: 'Pool', choices: pools },
  ],
  command: ({ name, size, copies, pool }) => ['volume', 'create', name || 'NAME', '--size', size || 'SIZE', '--copies', copies, '--pool', pool],
  run: ({ name, size, copies, pool }, force) => change('POST', volumePath(), { name, size: parseSize(size), copies: Number(copies), pool, force }),
});

/** @type {(volume: Volume) => Action} */
export const growVolume = volume => ({
  verb: 'Grow',
  title: `Grow ${volume.name}`,
  effect: `It has ${size(volume.size)} now, and stays in use. A volume cannot shrink.`,
  fields: [SIZE],
  command: ({ size }) => ['volume', 'grow', volume.name, '--size', size || 'SIZE'],
  run: ({ size }) => change('POST', path(volume, 'grow'), { size: parseSize(size) }),
});

/** @type {(volume: Volume, nodes: string[]) => Action} */
export const moveVolume = (volume, nodes) => ({
  verb: 'Move',
  title: `Move ${volume.name}`,
  effect: 'Its services stop, and start on the new Primary.',
  fields: [{ name: 'node', label: 'New Primary', choices: nodes }],
  command: ({ node }) => ['volume', 'move', volume.name, node],
  run: ({ node }, force) => change('POST', path(volume, 'move'), { node, force }),
});

/** @type {(volume: Volume, old: string, nodes: string[]) => Action} */
export const replaceCopy = (volume, old, nodes) => ({
  verb: 'Replace',
  title: `Replace the copy on ${old}`,
  effect: `The new node gets a full resync, and the volume stays in use. The copy on ${old} is removed.`,
  fields: [{ name: 'node', label: 'New node', choices: nodes }],
  command: ({ node }) => ['volume', 'replace-copy', volume.name, old, node],
  run: ({ node }, force) => change('POST', path(volume, 'copies'), { node, replaces: old, force }),
});

/** @type {(volume: Volume, node: string) => Action} */
export const replaceDisk = (volume, node) => ({
  verb: 'New disk',
  title: `New disk on ${node}`,
  effect: `This discards the volume's disk on ${node}, and fills a new one from the other copies.`,
  confirmation: node,
  command: () => ['volume', 'replace-disk', volume.name, node],
  run: (_, force) => change('POST', path(volume, 'copies', node, 'replace-disk'), { force }),
});

/** @type {(volume: Volume) => Action} */
export const deleteVolume = volume => ({
  verb: 'Delete',
  title: `Delete ${volume.name}`,
  effect: 'This deletes all copies of its data, and its snapshots. It cannot be undone.',
  confirmation: volume.name,
  command: () => ['volume', 'delete', volume.name],
  run: () => change('DELETE', path(volume)),
});

/** @type {(volume: Volume) => Action} */
export const createSnapshot = volume => ({
  verb: 'Take snapshot',
  title: `Take snapshot of ${volume.name}`,
  fields: [NAME],
  command: ({ name }) => ['snapshot', 'create', `${volume.name}@${name || 'NAME'}`],
  run: ({ name }) => change('POST', path(volume, 'snapshots'), { snapshot: name }),
});

/** @type {(volume: Volume, snapshot: Snapshot) => Action} */
export const rollBack = (volume, snapshot) => ({
  verb: 'Roll back',
  title: `Roll back ${volume.name} to ${snapshot.name}`,
  effect: `This stops its services, and returns its data to ${date(snapshot.at)}. The current data is kept as a new snapshot.`,
  confirmation: volume.name,
  command: () => ['snapshot', 'rollback', `${volume.name}@${snapshot.name}`],
  run: () => change('POST', snapshotPath(volume, snapshot, 'rollback'), {}),
});

/** @type {(volume: Volume, snapshot: Snapshot) => Action} */
export const deleteSnapshot = (volume, snapshot) => ({
  verb: 'Delete',
  title: `Delete snapshot ${snapshot.name}`,
  effect: 'This deletes the snapshot on every node. It cannot be undone.',
  confirmation: snapshot.name,
  command: () => ['snapshot', 'delete', `${volume.name}@${snapshot.name}`],
  run: () => change('DELETE', snapshotPath(volume, snapshot)),
});

/**
 * An action of the route /actions, which is named by the last word of its command.
 * @type {(verb: string, ...words: string[]) => (target: string) => Action}
 */
export const simple = (verb, ...words) => target => ({
  verb,
  title: `${verb}: ${target}`,
  command: () => [...words, target],
  run: () => runAction(words[words.length - 1], target),
});

export const verify = simple('Verify', 'verify');
export const pauseResync = simple('Pause resync', 'pause-sync');
export const resumeResync = simple('Resume resync', 'resume-sync');
export const clearFailures = simple('Clear failures', 'resource', 'cleanup');
