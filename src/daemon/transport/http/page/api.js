// Sends requests to the daemon that has served the page.

/** @import { Change } from './types.js' */

/** Longer than the daemon waits for a member that hangs. */
const QUERY_TIMEOUT_MS = 15_000;

/** An error that the daemon has sent. After any other error, the outcome of a change is unknown. */
export class ApiError extends Error {
  /** Whether the same change with `force` would be accepted, with the harm that the message names. */
  needsForce = false;
}

/** @type {(path: string, options: RequestInit) => Promise<Response>} */
async function send(path, options) {
  // `fetch` refuses a URL that inherits a password from the page's address.
  const response = await fetch(new URL(path, location.origin + location.pathname), options);
  if (response.ok) return response;
  if (response.headers.get('Content-Type') !== 'application/json') throw new ApiError(await response.text());
  const { message, next, harms } = (await response.json()).error;
  const error = new ApiError(next ? `${message}\nNext: shimai ${next}` : message);
  error.needsForce = Boolean(harms);
  throw error;
}

/** @type {(...segments: string[]) => string} */
export const volumePath = (...segments) => ['v1', 'volumes', ...segments].map(encodeURIComponent).join('/');

/** @type {(path: string, timeoutMs?: number) => Promise<unknown>} */
export const query = async (path, timeoutMs = QUERY_TIMEOUT_MS) => (await send(path, { signal: AbortSignal.timeout(timeoutMs) })).json();

/**
 * Makes a change, waits for its end, and returns what the command would print.
 * @type {(method: string, path: string, body?: object) => Promise<string>}
 */
export async function change(method, path, body) {
  const response = await send(path, { method, headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
  /** @type {Change} */
  const { notes, warnings } = await response.json();
  return [...notes, ...warnings].map(line => line.message).join('\n');
}

/**
 * Runs one of the commands that /actions lists.
 * @type {(name: string, target: string) => Promise<string>}
 */
export async function runAction(name, target) {
  const options = { method: 'POST', headers: { 'Shimai-Confirm': target } };
  return (await send(`actions/${name}?${new URLSearchParams({ target })}`, options)).text();
}
