// volumes.js MODULES CHROMIUM URL: checks the sections about volumes and pools on a node's status page.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const [modules, executablePath, url] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const browser = await require('playwright-core').chromium.launch({ executablePath, args: ['--disable-gpu'] });
const page = await browser.newPage({ ignoreHTTPSErrors: true, viewport: { width: 1120, height: 700 } });
page.setDefaultTimeout(120_000);
page.on('pageerror', error => assert.fail(error));

const shows = (region, text) => page.getByRole('region', { name: region }).getByText(text).first().waitFor();

await page.goto(url);
for (const text of ['4.0 MiB in default', 'ready', '(Primary)', '1, latest first', 'verify every 60 min']) await shows('Volumes', text);
await shows('Pools on this node', /iB of .*iB free/);
const { violations } = await page.evaluate(`${require('axe-core').source}; axe.run()`);
assert.deepEqual(violations.map(it => `${it.id}: ${it.nodes[0].html}`), []);
await browser.close();
