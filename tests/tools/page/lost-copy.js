// Replaces a lost copy in the console. The volume `data` is on alpha and on bravo, which is offline.

import assert from 'node:assert/strict';
import { browser, inspect, page, pressButton, pressLink, shows } from './browser.js';

await pressLink('data');
await shows('Copies', 'offline');
await inspect('lost-copy');
await pressButton('Replace the copy on bravo');
assert.equal(await page.getByRole('dialog').locator('pre').textContent(), 'shimai volume replace-copy data bravo charlie');
await pressButton('Replace');
await page.getByRole('log').getByText('Replace the copy on bravo: ').waitFor();
await shows('Copies', 'charlie');
await browser.close();
