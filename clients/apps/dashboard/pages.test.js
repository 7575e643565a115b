// The dashboard in a real browser, as people use it. DASHBOARD is the address of a sentinel's dashboard,
// ADMIN and VIEWER tokens, SENTINELS the processes that may be paused, PICTURES a folder for pictures, if they are wanted.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { chromium } from 'playwright-core';

const { DASHBOARD, ADMIN, VIEWER, SENTINELS, PICTURES, CHROMIUM } = process.env;
const PAGES = ['', 'topology', 'slots', 'events', 'slowlog', 'backups', 'access', 'settings'];
// However busy the machine is.
const PATIENCE_MS = 60_000;

let browser;
before(async () => {
  const quiet = ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--disable-quic', '--disable-gpu'];
  browser = await chromium.launch({ executablePath: CHROMIUM, args: quiet });
});
after(() => browser.close());

// A signed-in page; whatever it complains about fails the test.
async function open(token = ADMIN, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  page.complaints = [];
  page.on('pageerror', (error) => page.complaints.push(error.message));
  page.on('console', (message) => ['error', 'warning'].includes(message.type()) && page.complaints.push(message.text()));
  await page.goto(`${DASHBOARD}/#${token}`);
  await page.locator('nav').waitFor();
  return page;
}

async function close(page) {
  assert.deepEqual(page.complaints, []);
  await page.context().close();
}

async function go(page, path) {
  await page.goto(`${DASHBOARD}/#/${path}`);
  await page.locator(`nav a[aria-current][href="#/${path}"]`).waitFor();
}

const api = (page, path) => page.evaluate(async (path) => (await fetch('/api/v1/' + path)).json(), path);

// A dialog is hidden a moment before it is gone.
const noDialog = (page) => page.locator('dialog').waitFor({ state: 'detached' });

async function until(what, check) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await new Promise((done) => setTimeout(done, 100))) {
    if (await check()) return;
  }
  assert.fail(`never ${what}`);
}

test('somebody without a token sees nothing, and the address with one signs in', async () => {
  const page = await (await browser.newContext()).newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  await page.goto(DASHBOARD);
  await page.getByLabel('Token').fill('0'.repeat(64));
  await page.getByRole('button', { name: 'Sign in' }).click();
  await page.getByRole('alert').getByText('nobody has this token').waitFor();
  assert.equal(await page.locator('nav').count(), 0);
  await page.getByLabel('Token').fill(ADMIN);
  await page.getByRole('button', { name: 'Sign in' }).click();
  await page.locator('nav').waitFor();
  const cookies = await page.context().cookies();
  assert.ok(cookies[0].httpOnly && cookies[0].sameSite === 'Strict');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Token').waitFor();
  assert.deepEqual(await page.context().cookies(), []);
  await page.context().close();

  const signed = await open();
  assert.ok(!signed.url().includes(ADMIN), 'the token does not stay in the address');
  await close(signed);
});

test('the overview says how it is, with the last minutes drawn at once', async () => {
  const page = await open();
  await page.getByRole('heading', { level: 1 }).getByText(/^All 3 shards serve/).waitFor();
  await until('drawn', async () => /L/.test(await page.locator('.chart .line-0.line').first().getAttribute('d')));
  assert.equal(await page.locator('figure.chart').count(), 4);
  await close(page);
});

for (const [width, height] of [[1280, 900], [390, 844]]) {
  for (const colorScheme of ['light', 'dark']) {
    test(`every page fits ${width} pixels, ${colorScheme}`, async () => {
      const page = await open(ADMIN, { viewport: { width, height }, colorScheme });
      for (const path of PAGES) {
        await go(page, path);
        await page.locator('main section').first().waitFor();
        await until('loaded', async () => (await page.locator('main p.quiet', { hasText: /^…$/ }).count()) === 0);
        const excess = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
        assert.ok(excess <= 0, `${path || 'overview'} is ${excess} pixels too wide`);
        assert.equal(await page.getByRole('alert').count(), 0, await page.locator('main').innerText());
        if (PICTURES) await page.screenshot({ path: `${PICTURES}/${path || 'overview'}-${width}-${colorScheme}.png`, fullPage: true });
      }
      const ground = await page.evaluate(() => getComputedStyle(document.body).backgroundColor);
      const [red] = ground.match(/\d+/g).map(Number);
      assert.equal(red > 128, colorScheme === 'light');
      await close(page);
    });
  }
}

test('a shard is handed over by hand, and the events name who did it', async () => {
  const page = await open();
  await go(page, 'topology');
  await until('healthy', async () => (await api(page, 'status')).condition === 'healthy');
  await page.getByLabel('Hand over shard 1').click();
  await page.getByRole('dialog').getByRole('button', { name: 'Hand over' }).click();
  await page.getByRole('dialog').getByText('is the primary since').waitFor();
  await page.getByRole('button', { name: 'Done' }).click();
  await go(page, 'events');
  // On a busy machine there may be other failovers.
  await page.getByLabel('Which events').selectOption('orders');
  const order = page.locator('tbody tr', { hasText: 'planned-failover' }).filter({ hasText: 'browser-admin' }).first();
  await order.getByText('Shard 1').waitFor();
  await order.locator('.failover').waitFor();
  await close(page);
});

test('a setting is found, changed after a question, and refused with the reason', async () => {
  const page = await open();
  await go(page, 'settings');
  await page.getByLabel('Find a setting').fill('slowlog-max');
  await page.getByLabel('Change slowlog-max-len').click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Value').fill('many');
  await dialog.getByRole('button', { name: 'Change' }).click();
  await dialog.getByRole('alert').getByText('whole number').waitFor();
  await dialog.getByLabel('Value').fill('200');
  // What is typed outlasts news of the cluster; the first are drawn when the second come.
  await page.waitForResponse('**/status');
  await page.waitForResponse('**/status');
  assert.equal(await dialog.getByLabel('Value').inputValue(), '200');
  await dialog.getByRole('button', { name: 'Change' }).click();
  await page.locator('td .changed', { hasText: '200' }).waitFor();
  // The refusal was asked for.
  assert.equal(page.complaints.length, 1);
  page.complaints.length = 0;
  await close(page);
});

test('users, credentials and operators are made and deleted', async () => {
  const page = await open();
  await go(page, 'access');
  const dialog = page.getByRole('dialog');
  const remove = async (name) => {
    const button = page.getByRole('button', { name: `Delete ${name}` });
    await noDialog(page);
    await button.click();
    await dialog.getByRole('button', { name: 'Delete' }).click();
    await button.waitFor({ state: 'detached' });
  };

  await noDialog(page);
  await page.getByRole('button', { name: 'New user' }).click();
  await dialog.getByLabel('Name').fill('shop');
  await dialog.getByRole('button', { name: 'Create' }).click();
  await noDialog(page);
  await page.getByLabel('New password for shop').click();
  await dialog.getByRole('button', { name: 'Make one' }).click();
  assert.match(await dialog.locator('code').first().innerText(), /^[0-9a-f]{64}$/);
  await dialog.getByRole('button', { name: 'Done' }).click();
  await until('a password', async () => (await api(page, 'users')).find((user) => user.name === 'shop').passwords === 1);
  await noDialog(page);
  await page.getByRole('button', { name: 'New group' }).click();
  await dialog.getByLabel('Name').fill('readers');
  await dialog.getByLabel('Members').fill('shop');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await page.locator('tr', { hasText: 'readers' }).getByText('shop').waitFor();
  await until('known to this sentinel', async () => (await api(page, 'users')).find((user) => user.name === 'shop').rules.includes('~*'));
  await remove('shop');
  await remove('readers');

  await noDialog(page);
  await page.getByRole('button', { name: 'New credential' }).click();
  await dialog.getByLabel('Name').fill('till');
  await dialog.getByRole('button', { name: 'Create' }).click();
  await dialog.getByText('rediss://default:').first().waitFor();
  await dialog.getByRole('button', { name: 'Done' }).click();
  await remove('till');

  await noDialog(page);
  await page.getByRole('button', { name: 'New operator' }).click();
  await dialog.getByRole('textbox', { name: 'Name' }).fill('guest');
  await dialog.getByRole('button', { name: 'Create' }).click();
  await dialog.getByText(`${DASHBOARD}/#`).waitFor();
  await dialog.getByRole('button', { name: 'Done' }).click();
  await remove('guest');
  await close(page);
});

test('a backup is made and comes to its end', async () => {
  const page = await open();
  await go(page, 'backups');
  await page.getByRole('button', { name: 'Back up now' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Begin' }).click();
  await page.locator('tbody tr').first().getByText('complete').waitFor();
  await noDialog(page);
  await page.locator('tbody tr').first().getByRole('button', { name: 'Restore' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Continue' }).click();
  await page.getByRole('dialog').getByText(/holdfast restore \S+ --replace/).waitFor();
  await close(page);
});

test('a node is drained after a preview and resumes; a plan that cannot be is refused', async () => {
  const page = await open();
  await go(page, 'topology');
  const press = (name) => page.getByRole('dialog').getByRole('button', { name }).click();
  await until('healthy', async () => (await api(page, 'status')).condition === 'healthy');
  await page.getByRole('button', { name: 'Drain' }).first().click();
  await press('Preview');
  await press('Confirm');
  await noDialog(page);
  await page.getByRole('button', { name: 'Resume' }).click();
  await press('Resume');
  await page.getByText('is about to restart').waitFor({ state: 'detached' });
  await noDialog(page);
  await page.getByRole('button', { name: 'Change plan' }).click();
  await page.getByLabel('Replicas of each shard').selectOption('5');
  await press('Preview');
  await page.getByRole('dialog').getByRole('alert').getByText('nodes').waitFor();
  await page.context().close();
});

test('the largest key is found, and its name is no markup', async () => {
  const page = await open();
  await go(page, 'slots');
  await page.getByRole('button', { name: 'Search' }).click();
  await page.locator('tr', { hasText: '<b>large</b>' }).getByText('MiB').waitFor();
  await close(page);
});

test('who only looks is offered nothing else', async () => {
  const page = await open(VIEWER);
  for (const path of ['topology', 'slowlog', 'backups', 'settings']) {
    await go(page, path);
    await page.locator('main section').first().waitFor();
    await until('loaded', async () => (await page.locator('main p.quiet', { hasText: /^…$/ }).count()) === 0);
    assert.equal(await page.locator('main button').count(), 0, path);
  }
  await go(page, 'access');
  await page.getByText('needs the role connector').waitFor();
  const refused = await page.evaluate(async () => {
    const answer = await fetch('/api/v1/failovers', { method: 'POST', body: '{"shard":1}' });
    return [answer.status, (await answer.json()).error];
  });
  assert.equal(refused[0], 403);
  assert.match(refused[1], /dba-operator/);
  await page.context().close();
});

test('the keyboard is enough', async () => {
  const page = await open();
  await page.keyboard.press('2');
  await page.getByText('Proxies').waitFor();
  await page.getByLabel('Hand over shard 1').press('Enter');
  await page.getByRole('dialog').waitFor();
  await page.keyboard.press('Escape');
  await page.getByRole('dialog').waitFor({ state: 'detached' });
  await page.keyboard.press('3');
  // 12739 is the slot of 123456789 in Redis Cluster's specification.
  await page.getByLabel('Where is a key?').fill('{123456789}.x');
  await page.locator('.chosen', { hasText: 'Slot 12739' }).waitFor();
  await close(page);
});

test('slots that move are shown, paused and left where they are', async () => {
  const page = await open();
  await go(page, 'slots');
  const press = (name) => page.getByRole('dialog').getByRole('button', { name }).click();
  await until('healthy', async () => (await api(page, 'status')).condition === 'healthy');
  // At a byte a second it does not end by itself.
  await page.route('**/reshardings', (route) => route.continue({ postData: { ...route.request().postDataJSON(), bytes_per_second: 1 } }));
  await page.getByRole('button', { name: 'Move slots' }).click();
  await page.getByLabel('What for').selectOption({ label: 'Remove shard 3' });
  await press('Preview');
  await press('Confirm');
  await page.getByRole('button', { name: 'Pause' }).click();
  await press('Pause');
  await page.getByText('paused', { exact: true }).waitFor();
  await noDialog(page);
  await page.getByLabel('Where is a key?').fill('a');
  await page.locator('.chosen', { hasText: 'moves to shard' }).waitFor();
  if (PICTURES) await page.screenshot({ path: `${PICTURES}/moves.png`, fullPage: true });
  await page.getByRole('button', { name: 'Abort' }).click();
  await press('Abort');
  await page.getByText('No slots are moving').waitFor();
  await close(page);
});

test('an allow-list without this browser is asked for again', async () => {
  const page = await open();
  await go(page, 'settings');
  await page.getByLabel('Change allow-list').click();
  const dialog = page.getByRole('dialog');
  await dialog.getByLabel('Value').fill('10.0.0.0/8');
  await dialog.getByRole('button', { name: 'Change' }).click();
  await dialog.getByText('your address (127.0.0.1)').waitFor();
  await dialog.getByRole('button', { name: 'Force' }).click();
  await page.locator('td .changed', { hasText: '10.0.0.0/8' }).waitFor();
  await page.context().close();
});

test('without a majority of the sentinels it shows what is known', { skip: !SENTINELS }, async () => {
  const page = await open();
  await page.getByRole('heading', { level: 1 }).waitFor();
  const paused = SENTINELS.split(' ').map(Number);
  paused.forEach((pid) => process.kill(pid, 'SIGSTOP'));
  try {
    await page.getByRole('alert').waitFor();
    await page.getByRole('heading', { level: 1 }).getByText('3 shards serve').waitFor();
    await page.getByRole('alert').getByText('no leader').waitFor();
  } finally {
    paused.forEach((pid) => process.kill(pid, 'SIGCONT'));
  }
  await page.getByRole('alert').waitFor({ state: 'detached' });
  await page.context().close();
});
