// Asks for the values of an action, shows its command, runs it and reports the outcome.

import { ApiError } from './api.js';
import { h, render } from './dom.js';
import { follow, redraw, refresh } from './feeds.js';
import { commandLine } from './format.js';

/** @import { Attributes, Child } from './dom.js' */
/** @import { Feed } from './feeds.js' */

/**
 * @typedef {Record<string, string>} Values
 * @typedef {{name: string, label: string, choices?: string[], attributes?: Attributes}} Field
 */

/**
 * @typedef {object} Action
 * @property {string} verb The text of its buttons.
 * @property {string} title
 * @property {string} [effect]
 * @property {Field[]} [fields]
 * @property {string} [confirmation] The name that the operator must type.
 * @property {(values: Values) => string[]} command
 * @property {(values: Values, force: boolean) => Promise<string>} run `force` is set once the operator has seen the harm.
 */

/** @type {{text: string, hasFailed: boolean}[]} */
let outcomes = [];

export function isOperator() {
  /** @type {Feed<string[]>} */
  const allowed = follow('actions', 10);
  return Boolean(allowed.value?.length);
}

/** @type {(action: Action, style?: string) => Child} */
export const button = (action, style) => isOperator() &&
  h('button', { key: action.title, type: 'button', class: style, 'aria-label': action.title, onclick: () => open(action) }, action.verb);

/** The latest success, and each failure that came after its dialog was closed. */
export const outcomeList = () => h('div', { role: 'log', class: 'outcomes' }, outcomes.map(outcome => {
  const onclick = () => {
    outcomes = outcomes.filter(other => other !== outcome);
    redraw();
  };
  return h('div', { class: `banner bar ${outcome.hasFailed ? 'bad' : 'good'}` }, h('p', {}, outcome.text), h('button', { onclick }, 'Dismiss'));
}));

/** @type {(text: string, hasFailed: boolean) => void} */
function report(text, hasFailed) {
  outcomes = [...outcomes.filter(outcome => outcome.hasFailed), { text: text.trim(), hasFailed }];
  redraw();
}

/** @param {Field} field */
const input = ({ name, label, choices, attributes }) => h('label', {}, label, choices
  ? h('select', { name, required: true }, choices.map(choice => h('option', {}, choice)))
  : h('input', { name, required: true, autocomplete: 'off', autocapitalize: 'none', spellcheck: 'false', ...attributes }));

/** @param {Action} action */
function open({ verb, title, effect, fields = [], confirmation, command, run }) {
  const dialog = document.body.appendChild(document.createElement('dialog'));
  const form = dialog.appendChild(document.createElement('form'));
  const values = () => /** @type {Values} */ (Object.fromEntries(new FormData(form)));
  let isRunning = false;
  let failure = '';
  let force = false;
  const mayRun = () => !isRunning && values().confirmation === confirmation;

  const draw = () => render(form, [
    h('h2', {}, title),
    effect ? h('p', {}, effect) : '',
    ...fields.map(input),
    confirmation ? input({ name: 'confirmation', label: `To confirm, type ${confirmation}` }) : '',
    h('figure', {}, h('figcaption', {}, 'The same on the command line'), h('pre', {}, commandLine([...command(values()), ...force ? ['--force'] : []]))),
    h('p', { role: 'alert', class: isRunning ? 'faint' : 'bad' }, isRunning ? 'Running. It continues if you close this dialog.' : failure),
    h('div', { class: 'buttons' },
      h('button', { type: 'button', onclick: () => dialog.close() }, isRunning ? 'Close' : 'Cancel'),
      h('button', { class: confirmation || force ? 'main danger' : 'main', disabled: !mayRun() }, force ? `${verb} anyway` : verb)),
  ]);

  form.oninput = () => {
    // The operator has seen the harm of the earlier values only.
    force = false;
    draw();
  };
  form.onsubmit = async event => {
    event.preventDefault();
    if (!mayRun()) return;
    isRunning = true;
    draw();
    try {
      report(`${title}: ${await run(values(), force) || 'done'}`, false);
      dialog.close();
    } catch (error) {
      failure = error instanceof ApiError ? error.message : 'The node did not reply, so the outcome is unknown.\nNext: shimai operation list';
      force = error instanceof ApiError && error.needsForce;
      if (!dialog.open) report(`${title}: ${failure}`, true);
    }
    isRunning = false;
    draw();
    refresh();
  };
  dialog.setAttribute('aria-label', title);
  dialog.onclose = () => dialog.remove();
  // The command needs the fields' initial values.
  render(form, ['', '', ...fields.map(input)]);
  draw();
  dialog.showModal();
}
