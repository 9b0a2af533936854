// What an operator can do with a node.

import { simple } from './actions.js';
import { change } from './api.js';

/** @import { Action } from './dialog.js' */
/** @import { Operation } from './types.js' */

/** @type {(node: string, ...segments: string[]) => string} */
export const nodePath = (node, ...segments) => ['v1', 'nodes', node, ...segments].map(encodeURIComponent).join('/');

export const endStandby = simple('End standby', 'node', 'unstandby');

/** @type {(node: string) => Action} */
export const standby = node => ({
  ...simple('Standby', 'node', 'standby')(node),
  effect: 'Its services move away, and its copies receive no writes. A volume that needs this node stops.',
  confirmation: node,
});

/**
 * Starts moving the copies of a node. That can take hours, so the request does not wait.
 * @type {(path: string, body: object) => Promise<string>}
 */
const startMoves = (path, body) => change('POST', `${path}?no-wait=true`, body);

/** @type {(node: string) => Action} */
export const evacuate = node => ({
  verb: 'Evacuate',
  title: `Evacuate ${node}`,
  effect: 'Its copies move to other nodes, each with a full resync. The volumes stay in use.',
  confirmation: node,
  command: () => ['node', 'evacuate', node],
  run: (_, force) => startMoves(nodePath(node, 'evacuate'), { force }),
});

/** @type {(node: string) => Action} */
export const declareGone = node => ({
  verb: 'Declare gone',
  title: `Declare gone: ${node}`,
  effect: 'Do this only if the machine does not return. Its copies are given up, and rebuilt on other nodes. Data that only this node has is lost.',
  confirmation: node,
  command: () => ['node', 'state', node, 'gone'],
  run: () => startMoves(nodePath(node, 'state'), { state: 'gone' }),
});

/** @type {(node: string) => Action} */
export const storeAgain = node => ({
  verb: 'Store copies again',
  title: `Store copies again: ${node}`,
  effect: 'The node keeps the copies that it still has, and can get new ones.',
  command: () => ['node', 'state', node, 'storing'],
  run: () => change('POST', nodePath(node, 'state'), { state: 'storing' }),
});

/** @type {(operation: Operation) => Action} */
export const cancel = ({ id, command }) => ({
  verb: 'Cancel operation',
  title: `Cancel operation: ${command}`,
  command: () => ['operation', 'cancel', id],
  run: () => change('POST', `v1/operations/${id}/cancel`, {}),
});
