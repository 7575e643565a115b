// What the dashboard says while processes freeze, crash and restart. CLUSTER is the data directory of a running
// `holdfast up` with three nodes, as test_dashboard_states.py fills it; PICTURES a directory for screenshots, if wanted.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, readdirSync, renameSync } from 'node:fs';
import { connect } from 'node:net';
import { after, before, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { chromium } from 'playwright-core';

const { ADMIN, CHROMIUM, CLUSTER, HOLDFAST, PASSWORD, PICTURES, PLAIN_PORT } = process.env;
const DASHBOARDS = process.env.DASHBOARDS.split(' ');
// However busy the machine is.
const PATIENCE_MS = 60_000;
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 320, height: 700 };

let browser, page;
const errors = [];
before(async () => {
  browser = await chromium.launch({ executablePath: CHROMIUM, args: ['--disable-background-networking', '--disable-gpu'] });
  page = await browser.newPage({ viewport: DESKTOP });
  page.setDefaultTimeout(PATIENCE_MS);
  page.on('pageerror', (error) => errors.push(error.message));
  await page.goto(`${DASHBOARDS[0]}/#${ADMIN}`);
  await page.locator('nav').waitFor();
});
after(async () => {
  await browser.close();
  assert.deepEqual(errors, []);
});

async function go(path, viewport = DESKTOP) {
  await page.setViewportSize(viewport);
  await page.goto(`${DASHBOARDS[0]}/#/${path}`);
  await page.locator(`nav a[aria-current][href="#/${path}"]`).waitFor();
}

async function until(what, check) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await pause(100)) {
    const found = await check();
    if (found) return found;
  }
  return assert.fail(`never ${what}`);
}

const api = async (path) => (await fetch(`${DASHBOARDS[0]}/api/v1/${path}`, { headers: { authorization: `Bearer ${ADMIN}` } })).json();
const healthy = () => until('healthy', async () => (await api('status')).condition === 'healthy');
const holdfast = (...words) => execFileSync(HOLDFAST, [...words, '--cluster', CLUSTER], { encoding: 'utf8' });
const picture = (name) => PICTURES && page.screenshot({ path: `${PICTURES}/${name}.png`, fullPage: true });
const figure = (name) => page.locator(`.figures dt:text-is("${name}") + dd`).innerText();

// The process of this cluster that `up` calls so.
function pid(name) {
  const runs = (entry) => {
    try {
      return readFileSync(`/proc/${entry}/cmdline`, 'utf8').split('\0').includes(`${CLUSTER}/conf/${name}.toml`);
    } catch {
      return false;
    }
  };
  return Number(readdirSync('/proc').find(runs) ?? assert.fail(`${name} does not run`));
}

// The name of the process that has a node's address.
function processOf(node) {
  const listens = (name) => readFileSync(`${CLUSTER}/conf/${name}.toml`, 'utf8').includes(`link-listen = "${node.address}"`);
  return ['node-1', 'node-2', 'node-3'].find(listens);
}

async function frozen(names, meanwhile) {
  const pids = names.map(pid);
  pids.forEach((each) => process.kill(each, 'SIGSTOP'));
  try {
    await meanwhile();
  } finally {
    pids.forEach((each) => process.kill(each, 'SIGCONT'));
  }
}

// A connection to the first proxy that has had its answer to one command.
async function client(command) {
  const socket = connect(Number(PLAIN_PORT), '127.0.0.1').unref();
  for (const line of [`AUTH ${PASSWORD}`, command]) {
    socket.write(`${line}\r\n`);
    await once(socket, 'data');
  }
  return socket;
}

test('a key is found where the co-location rules put it', async () => {
  await go('slots');
  await page.getByLabel('Where is a key?').fill('bull:mail & more');
  await page.locator('.chosen', { hasText: 'Slot 77 (by a co-location rule): shard 1' }).waitFor();
  await page.getByLabel('Database').fill('3');
  await page.locator('.chosen', { hasText: 'Slot 16000 (by a co-location rule): shard 3' }).waitFor();
  await page.getByLabel('Database').fill('99');
  await page.getByRole('alert').getByText('no such database').waitFor();
  await page.getByLabel('Database').fill('0');
  await page.getByLabel('Where is a key?').fill('"\\x3123456789"');
  await page.locator('.chosen', { hasText: 'Slot 12739: shard 3' }).waitFor();
});

test('the largest keys stay apart though their names are not UTF-8', async () => {
  await go('slots');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.getByText('Of 3,003 keys').waitFor();
  const names = await page.locator('section', { hasText: 'Largest keys' }).locator('td code').allInnerTexts();
  await picture('slots');
  assert.deepEqual(names.slice(0, 2), ['"blob:\\xfe"', '"blob:\\xff"']);
  assert.deepEqual(JSON.parse(holdfast('bigkeys', '-n', '2', '--json')).largest.map(({ key }) => key), names.slice(0, 2));
});

test('long errors, long keys and moving slots fit a phone, upright or on its side', async () => {
  // Real answers with what takes long to bring about: a move that lasts, and a backup that has failed.
  const amend = (path, change) => page.route(`**/api/v1/${path}`, async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, json: change(await response.json()) });
  });
  const transfers = [{ first: 10922, last: 13948, from: 3, to: 2 }];
  const error = `create /var/backups/${'0a'.repeat(40)}: Not a directory`;
  await amend('status', (status) => ({ ...status, resharding: { purpose: 'remove shard 3', slots: 3027, slots_moved: 0, trouble: error, transfers } }));
  await amend('backups', (backups) => backups.map((backup) => ({ ...backup, state: 'failed', error })));
  const excess = [];
  for (const [path, loaded] of [['slots', 'Still to move'], ['backups', error]]) {
    await go(path);
    await page.getByText(loaded).first().waitFor();
    for (const width of [PHONE.width, 667, 870]) {
      await page.setViewportSize({ ...PHONE, width });
      await picture(`${path}-${width}`);
      const scrolled = await page.locator('html, section').evaluateAll((all) => Math.max(...all.map((it) => it.scrollWidth - it.clientWidth)));
      // Only a table may scroll, and not on an upright phone.
      const beyond = width === PHONE.width ? scrolled : await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
      if (beyond > 0) excess.push(`${path} at ${width}: ${beyond}`);
    }
  }
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  assert.deepEqual(excess, []);
});

test('no chart draws over its labels', async () => {
  for (const viewport of [DESKTOP, PHONE]) {
    await go('', viewport);
    await page.locator('.scale').first().waitFor();
    await picture(`overview-${viewport.width}`);
    const misplaced = await page.locator('.scale').evaluateAll((labels) => labels.filter((label) => {
      const [own, lines, chart] = [label, label.parentNode.querySelector('svg'), label.closest('figure')].map((it) => it.getBoundingClientRect());
      return own.right > lines.left || own.left < chart.left;
    }).map((label) => label.textContent));
    assert.deepEqual(misplaced, []);
  }
});

test('a restarted proxy is counted once', async () => {
  await go('');
  const ids = async () => (await api('status')).proxies.map(({ id }) => id).join();
  const former = await ids();
  process.kill(pid('proxy-1'), 'SIGKILL');
  await until('registered again', async () => (await ids()) !== former);
  const clients = await until('listening', () => Promise.all([1, 2, 3].map(() => client('PING'))).catch(() => null));
  const connected = (await api('status')).time_ms;
  const point = await until('measured', async () => (await api(`figures?after=${connected}`)).points[1]);
  assert.equal(point.clients, 3);
  await until('shown', async () => (await figure('Clients')) === '3');
  clients.forEach((each) => each.destroy());
});

test('a crash on a quiet cluster is one event, and its failover ends with the election', async () => {
  await go('events');
  await healthy();
  const { nodes, shards } = await api('status');
  const node = nodes.find(({ id }) => id === shards[0].primary_node);
  const since = (await api('events')).at(-1).id;
  const events = (kind) => api(`events?after=${since}`).then((all) => all.filter((event) => event.kind === kind && (event.failover || event.node === node.id)));
  process.kill(pid(processOf(node)), 'SIGKILL');
  await until('up again', async () => (await events('node-up')).length > 0);
  await healthy();
  // The proxy logs the end of the outage, and tells the sentinels with its next heartbeat.
  (await client('DBSIZE')).destroy();
  const asked = (await api('status')).time_ms;
  await until('two heartbeats later', async () => {
    const { time_ms: now, proxies } = await api('status');
    return proxies.every((proxy) => now - proxy.last_seen_ms_ago > asked + 1000);
  });
  await page.waitForResponse('**/events?*');
  await page.locator('.failover').first().waitFor();
  await picture('events');
  assert.deepEqual((await events('node-down')).map(({ text }) => text.split(':')[0]), [`${processOf(node)} is down`]);
  // A busy machine has other failovers in its history, with requests that did wait.
  const { failover } = (await events('failover')).find(({ shard }) => shard === shards[0].id);
  assert.deepEqual([failover.requests_held, failover.first_reply_ms], [0, 0]);
  const drawn = page.locator('tr', { hasText: `Shard ${shards[0].id}:` }).filter({ hasText: `(term ${failover.term})` });
  assert.match(await drawn.locator('.failover li').last().innerText(), /^elected/);
});

test('with its sentinel frozen the page says so, offers the others, and does not pretend to sign out', async () => {
  await go('');
  await page.locator('.health.healthy').waitFor();
  await frozen(['sentinel-1'], async () => {
    await page.getByRole('alert').getByText('this sentinel does not answer').waitFor();
    await page.getByRole('heading', { level: 1 }).getByText('unknown').waitFor();
    assert.equal(await page.getByText('now', { exact: true }).count(), 0);
    const offered = await page.getByRole('alert').getByRole('link').evaluateAll((links) => links.map((link) => link.origin));
    assert.deepEqual(offered, DASHBOARDS.slice(1));
    await page.getByRole('button', { name: 'Sign out' }).click();
    await page.getByRole('alert').getByText('still signed in').waitFor();
    await picture('frozen');
    await page.getByRole('alert').getByRole('link').first().click();
    await page.getByRole('heading', { level: 1 }).getByText('All 3 shards serve').waitFor();
  });
});

test('with shards down no keys are counted and no client is said to be served', async () => {
  await healthy();
  await go('slots');
  await frozen(['node-1', 'node-2'], async () => {
    await until('unknown', async () => (await page.locator('td[data-name="Keys"]').allInnerTexts()).join() === 'unknown,unknown,unknown');
    await until('down', async () => (await page.getByText('no primary').count()) === 3);
    await picture('slots-down');
    await go('');
    assert.equal(await figure('Keys'), '–');
    await frozen(['sentinel-2', 'sentinel-3'], async () => {
      const banner = await page.getByRole('alert').getByText('no leader').innerText();
      await picture('down');
      assert.doesNotMatch(banner, /Clients are served/);
    });
  });
  await until('counted', async () => (await figure('Keys')) === '3,003');
});

test('a node has the name of its process everywhere, also when its id is another', async () => {
  await healthy();
  assert.deepEqual((await api('status')).nodes.map((node) => [node.id, processOf(node)]), [[1, 'node-1'], [2, 'node-2'], [3, 'node-3']]);
  // With an empty data directory it registers anew.
  const second = pid('node-2');
  process.kill(second, 'SIGSTOP');
  renameSync(`${CLUSTER}/node-2`, `${CLUSTER}/lost`);
  process.kill(second, 'SIGKILL');
  const fourth = await until('registered', async () => (await api('status')).nodes.find(({ id }) => id === 4));
  assert.equal(fourth.name, 'node-2');
  await go('events');
  await page.getByText('node-2 (former, id 2) is gone: node-2 has its address').waitFor();
  assert.doesNotMatch(await page.locator('main').innerText() + holdfast('events', '-n', '200'), /node(\(s\))? \d+\b(?!\.)/);
  await go('topology');
  await until('named', async () => (await page.locator('.node h3').allInnerTexts()).sort().join() === 'node-1,node-2,node-3');
  await picture('topology');
});
