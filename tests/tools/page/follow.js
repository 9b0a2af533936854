// follow.js MODULES CHROMIUM URL: watches bravo's page, which is loaded once. What it prints, the test does to the cluster.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const [modules, executablePath, url] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const browser = await require('playwright-core').chromium.launch({ executablePath, args: ['--disable-gpu'] });
const httpCredentials = { username: 'otto', password: 'may-also-do-things' };
const page = await browser.newPage({ httpCredentials, viewport: { width: 1120, height: 700 } });
page.setDefaultTimeout(120_000);
page.on('pageerror', error => assert.fail(error));
page.on('request', request => assert(request.url().startsWith(url), request.url()));

const shows = (region, text) => page.getByRole('region', { name: region }).getByText(text).first().waitFor();
const says = text => page.getByRole('status').getByText(text).waitFor();

async function inspect(colorScheme) {
  await page.emulateMedia({ colorScheme });
  const { violations } = await page.evaluate(`${require('axe-core').source}; axe.run()`);
  assert.deepEqual(violations.map(it => `${it.id}: ${it.nodes[0].html}`), []);
  const folder = process.env.SHIMAI_SCREENSHOTS;
  if (folder) await page.screenshot({ path: `${folder}/page-${colorScheme}.png`, fullPage: true });
  return page.evaluate(() => getComputedStyle(document.body).backgroundColor);
}

// By the keyboard alone.
async function press(text) {
  for (let tabs = 0; !await page.evaluate(it => document.activeElement.textContent.startsWith(it), text); tabs++) {
    assert(tabs < 40, `${text} cannot be reached`);
    await page.keyboard.press('Tab');
  }
  await page.keyboard.press('Enter');
}

await page.goto(url);
await shows('Resource data', 'alpha: Primary');
console.log(await page.evaluate(() => {
  const loads = [...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')];
  const bytes = loads.filter(it => it.initiatorType !== 'fetch').reduce((sum, it) => sum + it.transferSize, 0);
  return `the page has ${bytes} bytes, and its first picture within ${performance.now().toFixed()} ms`;
}));
await says('All is well');
await shows('Timeline', 'resource create spare');
assert(!(await page.content()).includes('hunter2'));

console.log('lose alpha');
await shows('Resource data', 'bravo: Primary');
await shows('Timeline', 'because: Node alpha is lost');
await shows('Warnings', 'it is unreachable');
console.log('write');
await shows('Resource data', /1\d\.\d MiB out of sync/);
await shows('Resource data', /peak [\d.]+ MiB\/s/);
await shows('Resource data', /peak [1-9][\d.]* (µs|ms)/);
await page.getByRole('img', { name: /Out of sync in [1-9]/ }).waitFor();
await press('alpha: it is unreachable');
await shows('Warnings', 'Why: its vote is missing');

console.log('bring alpha back, with a slow resync');
await shows('Resource data', /SyncSource: [\d.]+ % at [1-9][\d.]* KiB\/s, [\d.]+ (s|min|h) left/);
console.log('hold the resync');
assert.match(await page.getByText(/PausedSyncS: /).textContent(), / % at 0 B\/s$/);
const dark = await inspect('dark');
await press('Resume resync of data');
await page.keyboard.type('dat');
assert(await page.getByRole('button', { name: 'Confirm' }).isDisabled());
await page.keyboard.type('a\n');
await says('All is well');
assert.notEqual(await inspect('light'), dark);

console.log('lose bravo');
await says('No answer since');
await browser.close();
