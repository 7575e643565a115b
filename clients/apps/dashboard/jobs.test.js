// Operators' jobs in a real browser, and their slips. DASHBOARD is a sentinel's dashboard, ADMIN a token, HOLDFAST the program,
// HOLDFAST_CLUSTER the data directory of its `up`, PLAIN_PORT a proxy's port, PICTURES a directory for screenshots, if wanted.
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { readFile, readdir } from 'node:fs/promises';
import { connect } from 'node:net';
import process from 'node:process';
import { after, afterEach, before, beforeEach, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { promisify } from 'node:util';
import { chromium } from 'playwright-core';

const { DASHBOARD, ADMIN, HOLDFAST, HOLDFAST_CLUSTER, PLAIN_PORT, PICTURES, CHROMIUM } = process.env;
// However busy the machine is.
const PATIENCE_MS = 60_000;

let browser, page, dialog, complaints;
before(async () => {
  const quiet = ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--disable-quic', '--disable-gpu'];
  browser = await chromium.launch({ executablePath: CHROMIUM, args: quiet });
});
after(() => browser.close());

beforeEach(async () => {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, locale: 'de-DE', timezoneId: 'Europe/Berlin' });
  context.setDefaultTimeout(PATIENCE_MS);
  page = await context.newPage();
  dialog = page.getByRole('dialog');
  complaints = [];
  page.on('pageerror', (error) => complaints.push(error.message));
  await page.goto(`${DASHBOARD}/#${ADMIN}`);
  await page.locator('nav').waitFor();
});
afterEach(async () => {
  await page.context().close();
  assert.deepEqual(complaints, []);
});

const holdfast = async (...words) => JSON.parse((await promisify(execFile)(HOLDFAST, [...words, '--json'])).stdout || 'null');
const api = async (path) => (await page.request.get(`${DASHBOARD}/api/v1/${path}`)).json();
const go = (path) => page.goto(`${DASHBOARD}/#/${path}`);
const press = (name) => dialog.getByRole('button', { name }).click();
const refusal = () => dialog.getByRole('alert').innerText();
const closed = () => page.locator('dialog').waitFor({ state: 'detached' });
const picture = (name) => PICTURES && page.screenshot({ path: `${PICTURES}/jobs-${name}.png`, fullPage: true });

async function open(name) {
  await closed();
  await page.getByRole('button', { name }).click();
}

async function until(what, check) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await pause(100)) {
    if (await check()) return;
  }
  assert.fail(`never ${what}`);
}

// The one-line reply to an inline command.
async function redis(command, uri) {
  const { username, password } = new URL(uri ?? (await api('connection')).uris[0]);
  const socket = connect(Number(PLAIN_PORT), '127.0.0.1').setEncoding('utf8');
  socket.write(`AUTH ${username} ${password}\r\n${command}\r\n`);
  let replies = '';
  while (replies.split('\r\n').length < 3) replies += (await once(socket, 'data'))[0];
  socket.destroy();
  return replies.split('\r\n')[1];
}

const fill = () => redis(`MSET ${Array.from({ length: 100 }, (_, number) => `user:${number} value-${number}`).join(' ')}`);

test('a new user or group does not replace one, and commas separate members', async () => {
  await holdfast('users', 'set', 'shop', '~shop:* +get');
  await holdfast('groups', 'set', 'readers', '~docs:* +get');
  const before = await Promise.all([holdfast('users', 'list'), holdfast('groups', 'list')]);
  await go('access');
  await page.getByLabel('Change shop').waitFor();
  for (const [kind, name, action] of [['user', 'shop', 'Create'], ['user', 'default', 'Create'], ['group', 'readers', 'Save']]) {
    await open(`New ${kind}`);
    await dialog.getByLabel('Name').fill(name);
    await press(action);
    assert.match(await refusal(), /already/);
    await press('Cancel');
  }
  assert.deepEqual(await Promise.all([holdfast('users', 'list'), holdfast('groups', 'list')]), before);
  await open('Change readers');
  await dialog.getByLabel('Members').fill('ann, bob');
  await press('Save');
  await closed();
  assert.deepEqual((await api('groups')).find((group) => group.name === 'readers').users, ['ann', 'bob']);
});

test('a credential is of the user of its name, and one made elsewhere shows', async () => {
  await holdfast('users', 'set', 'till', '~till:* +get');
  await go('access');
  await page.getByLabel('Change till').waitFor();
  await open('New credential');
  await dialog.getByLabel('Name').fill('till');
  await press('Create');
  assert.match(await dialog.getByText('rediss://').first().innerText(), /^rediss:\/\/till:/);
  await press('Done');
  await holdfast('credentials', 'create', 'elsewhere', '--user', 'till');
  await page.getByLabel('Delete elsewhere').waitFor();
});

test('a rotation that was sent shows its password, and the page follows', async () => {
  await go('access');
  const released = Promise.withResolvers();
  await page.route('**/password', (route) => released.promise.then(() => route.continue()));
  await open('New password for default');
  await press('Make one');
  await dialog.getByRole('button', { name: 'Wait' }).waitFor();
  assert.ok(await dialog.getByRole('button', { name: 'Cancel' }).isDisabled());
  for (let times = 0; times < 3; times += 1) await page.keyboard.press('Escape');
  released.resolve();
  const password = await dialog.locator('code').first().innerText();
  assert.match(password, /^[0-9a-f]{64}$/);
  await press('Done');
  await closed();
  await page.getByText(`default:${password}@`).first().waitFor();
  await page.locator('tr', { hasText: 'old-' }).filter({ hasText: 'default' }).waitFor();
  await picture('access');
});

test('a size without its unit and an empty schedule are refused with what would do', async () => {
  await go('settings');
  for (const [name, typed, reason] of [['maxmemory', '8', /8mb or 8gb/], ['maxmemory', 'lots', /such as 512mb/], ['backup-schedule', '', /'off'/]]) {
    await closed();
    await page.getByLabel(`Change ${name}`, { exact: true }).click();
    await dialog.getByLabel('Value').fill(typed);
    await press('Change');
    assert.match(await refusal(), reason);
    await press('Cancel');
  }
});

test('the schedule and the next run are shown and changed', async () => {
  await go('backups');
  await page.getByText('Daily at 01:00 UTC').waitFor();
  await open('Change schedule');
  await dialog.getByLabel('Daily at').fill('03:30 Europe/Berlin');
  await press('Change');
  await page.getByText(/Daily at 03:30 Europe\/Berlin. Next run: \d{4}-\d\d-\d\d 03:30:00/).waitFor();
});

test('a backup is downloaded and deleted, and one deleted elsewhere is not complete', async () => {
  await fill();
  const [first, second] = [(await holdfast('backup', 'create')).id, (await holdfast('backup', 'create')).id];
  await go('backups');
  const state = (id, text) => page.locator('tr', { has: page.getByText(id, { exact: true }) }).getByText(text, { exact: true }).waitFor();
  await state(first, 'complete');
  await holdfast('backup', 'delete', first);
  await state(first, 'deleted');
  await picture('backups');

  const [download] = await Promise.all([page.waitForEvent('download'), page.getByLabel(`Download ${second}`).click()]);
  assert.equal(download.suggestedFilename(), `${second}.rdb`);
  const { file, keys } = await holdfast('backup', 'download', second, '--output', `${HOLDFAST_CLUSTER}/compared.rdb`);
  assert.equal(keys, 100);
  assert.deepEqual(await readFile(await download.path()), await readFile(file));
  assert.equal((await page.request.get(`${DASHBOARD}/api/v1/backups/..%2F${second}/rdb`)).status(), 404);

  await open(`Delete ${second}`);
  await press('Delete');
  await dialog.getByText('the only finished backup').waitFor();
  await press('Force');
  await state(second, 'deleted');
  assert.deepEqual(await holdfast('backup', 'list'), []);
});

test('a FLUSHALL is found, and the proposed command brings back what it removed', async () => {
  await holdfast('parameters', 'set', 'backup-log-interval=1');
  await fill();
  await holdfast('backup', 'create');
  await redis('SET after-the-backup 1');
  assert.equal(await redis('FLUSHALL'), '+OK');
  const flushed = Date.now();
  await until('archived', async () => (await api('status')).log_until_ms > flushed);
  await go('backups');
  await open('Undo a command');
  await press('Search');
  assert.match(await dialog.getByLabel('Restore to just before').innerText(), /^[-\d]+ [:\d]+: FLUSHALL[^\n]*$/);
  await picture('undo');
  await press('Continue');
  const [, ...words] = (await dialog.locator('.secret code').innerText()).split(' ');
  await holdfast(...words);
  assert.equal(await redis('DBSIZE'), ':101');
  await press('Done');

  await open('Restore to a time');
  const time = dialog.getByLabel('Time (Europe/Berlin)');
  assert.equal(await time.getAttribute('type'), 'datetime-local');
  await time.fill('2099-01-08T12:00');
  await press('Continue');
  assert.match(await refusal(), /until now/);
  await picture('time');
  const second = Math.ceil(flushed / 1000) * 1000;
  await until('that second', () => Date.now() > second);
  await time.fill(new Date(second).toLocaleString('sv', { timeZone: 'Europe/Berlin' }).replace(' ', 'T').replace(/:00$/, ''));
  await press('Continue');
  await dialog.getByText(`restore --at ${new Date(second).toISOString()}`).waitFor();
});

const instanceRow = (name) => page.locator('tr', { has: page.getByRole('link', { name, exact: true }) });

async function createInstance(name, size) {
  await open('New instance');
  await dialog.getByLabel(/^Name/).fill(name);
  await dialog.getByLabel('Plan').selectOption('business');
  await dialog.getByLabel(/^Size/).fill(size);
  await press('Create');
}

test('room is made for an instance, and creating it ends in its URI', async () => {
  assert.equal(await page.getByLabel('Instance', { exact: true }).count(), 0);
  await picture('only-default');
  await page.getByRole('link', { name: 'Add an instance' }).click();
  await createInstance('store', '32mb');
  assert.match(await refusal(), /`default` reserves/);
  await picture('no-room');
  await press('Cancel');
  await open('Resize default');
  await dialog.getByLabel(/^Size/).fill('128mb');
  await press('Preview');
  await press('Confirm');
  await instanceRow('default').getByText('of 128 MiB').waitFor();
  await createInstance('My Store', '32mb');
  assert.match(await refusal(), /lower-case letters/);
  await dialog.getByLabel(/^Name/).fill('store');
  await press('Create');
  await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
  await dialog.getByRole('button', { name: 'Copy' }).first().click();
  await dialog.getByRole('button', { name: 'Copied' }).waitFor();
  const uri = await page.evaluate(() => navigator.clipboard.readText());
  assert.match(uri, /^rediss:\/\/store\.default:/);
  await picture('created');
  await press('Done');
  assert.equal(await redis('SET of-the-store 1', uri), '+OK');
  assert.equal(await redis('EXISTS of-the-store'), ':0');
  await instanceRow('store').getByText('healthy').waitFor();
  await picture('instances');
  await page.setViewportSize({ width: 320, height: 700 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  await picture('instances-narrow');
});

test('the pages are those of the chosen instance, also after a reload', async () => {
  await go('access');
  await page.getByLabel('Change till').waitFor();
  await page.getByLabel('Instance', { exact: true }).selectOption('store');
  await page.waitForURL(`${DASHBOARD}/?instance=store#/access`);
  await open('New user');
  await dialog.getByLabel('Name').fill('cashier');
  await press('Create');
  await closed();
  await page.reload();
  await page.getByLabel('Change cashier').waitFor();
  assert.equal(await page.getByLabel('Change till').count(), 0);
  assert.ok(!(await api('users')).some((user) => user.name === 'cashier'));
  for (const name of ['Topology', 'Slots', 'Events', 'Slow log', 'Backups', 'Settings', 'Overview']) {
    await page.locator('nav').getByRole('link', { name }).click();
    await until('opened', async () => (await page.title()).endsWith(`${name} – store – Holdfast`));
    await until('loaded', async () => (await page.locator('main p.quiet', { hasText: /^…$/ }).count()) === 0);
    assert.deepEqual(await page.getByRole('alert').allInnerTexts(), [], name);
    await picture(`store-${name}`);
  }
  assert.equal(await page.locator('.figures dt:text-is("Keys") + dd').innerText(), '1');
});

test('an operator who is limited to an instance lands there, and is offered nothing else', async () => {
  await go('access');
  await open('New operator');
  await dialog.getByLabel(/^Name/).fill('store-team');
  await dialog.getByLabel('Role').selectOption('cluster-admin');
  await dialog.getByLabel('Only these instances').fill('store');
  await press('Create');
  const address = await dialog.locator('code').last().innerText();
  await page.getByText('cluster-admin of store').waitFor();
  await page.goto('about:blank');
  await page.goto(address);
  await page.waitForURL(`${DASHBOARD}/?instance=store#/`);
  await page.locator('nav').getByRole('link', { name: 'Topology' }).click();
  await page.getByRole('button', { name: 'Change plan' }).waitFor();
  assert.equal(await page.getByRole('button', { name: 'Drain' }).count(), 0);
  await page.goto(`${DASHBOARD}/?instance=default#/access`);
  await page.getByRole('alert').getByText('no instance “default” that you may use').waitFor();
  await instanceRow('store').waitFor();
  assert.deepEqual([await page.locator('tbody tr').count(), await page.locator('main button').count()], [1, 0]);
  await picture('limited');
});

async function deleteAtOnce(name) {
  await open(`Delete ${name}`);
  await dialog.getByLabel('Last backup').selectOption('0');
  await press('Delete');
  await press('Force');
  await instanceRow(name).waitFor({ state: 'detached' });
}

/** Ends the dialog of an instance that is filled from `store`, and deletes it again. */
async function checkCopy(name, keys) {
  await dialog.getByLabel(/^Name/).fill(name);
  await press('Create');
  const uri = await dialog.locator('code').first().innerText();
  await press('Done');
  await go('instances');
  await instanceRow(name).getByText('healthy').waitFor();
  assert.equal(await redis('DBSIZE', uri), `:${keys}`);
  await deleteAtOnce(name);
}

test('an instance is cloned, and its backup is restored into a new one', async () => {
  await go('instances');
  await open('Clone store');
  await picture('clone');
  await checkCopy('store-test', 1);
  await page.goto(`${DASHBOARD}/?instance=store#/backups`);
  await page.locator('tbody tr').first().getByRole('button', { name: 'Restore' }).click();
  await dialog.getByLabel('Into').selectOption({ label: 'A new instance' });
  await press('Continue');
  await checkCopy('store-then', 1);
});

test('an instance is deleted from its own pages, after a warning and a last backup, and brought back', async () => {
  await page.goto(`${DASHBOARD}/?instance=store#/instances`);
  await open('Delete store');
  await press('Delete');
  await dialog.getByText('after a last backup').waitFor();
  await press('Force');
  await page.getByText('There is no instance “store”').waitFor();
  await page.getByLabel('Restore store', { exact: true }).waitFor();
  await picture('deleted');
  await page.getByLabel('Restore store', { exact: true }).click();
  await checkCopy('store-back', 1);
  await instanceRow('default').getByRole('link').click();
  await page.getByRole('link', { name: 'Add an instance' }).waitFor();
});

test('a plan says what it changes; a drained node stays so over a restart, and is removed', async () => {
  await go('topology');
  await until('healthy', async () => (await api('status')).condition === 'healthy');
  await open('Change plan');
  await dialog.getByLabel('Replicas of each shard').selectOption('2');
  await dialog.getByLabel('Memory for data').fill('64');
  await press('Preview');
  assert.match(await refusal(), /64mb or 64gb/);
  await dialog.getByLabel('Memory for data').fill('64 MB');
  await press('Preview');
  await dialog.getByText(/replicas of each shard: from 3 to 2\s*maxmemory: from .+ to 64 MiB/).waitFor();
  await picture('plan');
  await press('Confirm');
  await until('two replicas', async () => {
    const { shards, condition } = await api('status');
    return condition === 'healthy' && shards.every((shard) => shard.replicas.length === 2);
  });

  const node = (await api('status')).nodes.at(-1);
  await open(`Drain ${node.name}`);
  await dialog.getByLabel('What for').selectOption('drained');
  await press('Preview');
  await press('Confirm');
  await page.getByText('it can be removed').waitFor();
  process.kill(await processOf(node), 'SIGTERM');
  await until('restarted', async () => (await api('events')).some((event) => event.kind === 'node-started' && event.node === node.id));
  await until('drained and up', async () => (await api('status')).nodes.some((it) => it.id === node.id && it.duty === 'drained' && it.health === 'up'));
  await picture('drained');
  await open(`Remove ${node.name}`);
  await press('Remove for good');
  await page.getByRole('heading', { name: node.name, level: 3 }).waitFor({ state: 'detached' });
  await until('healthy', async () => (await api('status')).condition === 'healthy');
});

// The id of the process that `up` runs for a node.
async function processOf({ address }) {
  for (const pid of (await readdir('/proc')).filter((name) => /^\d+$/.test(name))) {
    const words = (await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')).split('\0');
    const config = words.find((word) => word.startsWith(`${HOLDFAST_CLUSTER}/conf/node-`));
    if (config && (await readFile(config, 'utf8')).includes(`link-listen = "${address}"`)) return Number(pid);
  }
  assert.fail(`no process listens at ${address}`);
}
