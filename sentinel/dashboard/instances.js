// @ts-check
// The instances of the installation: the list, and creating, cloning, resizing and deleting one.
import { html } from './preact.js';
import { INSTANCE, call, mayAll, pageOf, useAnswer } from './data.js';
import { Badge, Loaded, Meter, Rows, Secret, Section, Time, ask, bytes, number, orForce, rehearse } from './parts.js';

/** @typedef {{ me: import('./restore.js').Cluster['me'], missing: boolean, look: () => void }} Cluster */
/**
 * @typedef {object} Instance
 * @property {string} name
 * @property {string} id
 * @property {'healthy' | 'degraded' | 'down' | 'filling' | 'deleting'} health
 * @property {string | null} progress
 * @property {string | null} not_deleted Why the last attempt has failed.
 * @property {string | null} plan
 * @property {number} shards
 * @property {number} replicas
 * @property {number | null} keys
 * @property {number | null} used_memory
 * @property {number} maxmemory 0: no limit.
 */
/** @typedef {{ name: string, id: string, deleted_ms: number, kept_until_ms: number, last_backup: string | null, error: string | null }} Deleted */
/** @typedef {{ instances: Instance[], deleted: Deleted[], free_bytes: number | null }} List */
/** @typedef {Record<string, string>} Values What was entered in a dialog. */

const KINDS = { healthy: 'good', degraded: 'warn', filling: 'warn', deleting: 'warn', down: 'bad' };
const PLANS = [
  ['hobbyist', 'hobbyist: 1 replica, the latest backup'],
  ['startup', 'startup: 1 replica, backups of 1 day'],
  ['business', 'business: 2 replicas, backups of 3 days'],
  ['premium', 'premium: 3 replicas, backups of 13 days'],
  ['', 'As many replicas as default has'],
];

/**
 * Opens the same page of another instance.
 * @param {{ cluster: Cluster }} props
 */
export function Switcher({ cluster }) {
  const names = cluster.me.instances.map(({ name }) => name).toSorted((a, b) => Number(b === 'default') - Number(a === 'default') || a.localeCompare(b));
  const open = (/** @type {{ target: HTMLSelectElement }} */ { target }) => {
    const chosen = target.value;
    // The browser's Back button may bring this page up again as it is left.
    target.value = INSTANCE;
    location.assign(pageOf(chosen, location.hash === '#/instances' ? '#/' : location.hash));
  };
  return html`
    <select aria-label="Instance" onChange=${open}>
      ${cluster.missing && html`<option value=${INSTANCE} selected disabled>Choose one</option>`}
      ${names.map((name) => html`<option key=${name} value=${name} selected=${name === INSTANCE}>${name}</option>`)}
    </select>`;
}

/** @param {Instance} instance */
const countReplicas = ({ replicas }) => `${replicas} ${replicas === 1 ? 'replica' : 'replicas'}`;

/** @param {List} list */
function describeFree({ instances, free_bytes: free }) {
  const replicas = countReplicas(instances[0]);
  return free ? `${bytes(free)} are free for an instance with ${replicas}.` : `No memory is free for an instance with ${replicas}: resize one to make room.`;
}

/**
 * What a dialog does that creates an instance.
 * @param {object} order
 * @param {() => void} changed
 */
function creation(order, changed) {
  // If an answer is lost, pressing the button again gives the same instance.
  const nonce = Math.floor(Math.random() * Number.MAX_SAFE_INTEGER);
  const run = async (/** @type {Values} */ { name, plan, memory }) => {
    /** @type {{ name: string, uris: string[], job?: string }} */
    const made = await call('POST', 'instances', { ...order, name: name.trim(), plan, memory: memory.trim() || null, nonce });
    changed();
    return html`
      ${made.job
        ? html`<p>${made.name} is being filled, and admits clients once <a href="#/instances">the list</a> shows it as healthy.</p>`
        : html`<p><a href=${pageOf(made.name)}>${made.name}</a> is created. Its Access page shows these again.</p>`}
      ${made.uris.map((uri) => html`<${Secret} key=${uri} label="URI" value=${uri} />`)}`;
  };
  return { action: 'Create', once: true, run };
}

const NAME = { name: 'name', label: 'Name', help: 'Lower-case letters, digits and hyphens' };

/**
 * @param {List} list
 * @param {() => void} changed
 */
const create = (list, changed) => ask({
  title: 'New instance',
  text: `A cache with its own URI, memory, users, settings and backups. ${describeFree(list)}`,
  fields: [
    NAME,
    { name: 'plan', label: 'Plan', value: '', options: PLANS },
    { name: 'memory', label: 'Size', help: 'The memory that it reserves for data, such as 512mb or 2gb' },
  ],
  ...creation({}, changed),
});

/**
 * The question that makes a new instance with the keys of another.
 * @param {string} title
 * @param {{ name: string, id: string }} source
 * @param {object} state Of the API's request: which backup or moment.
 * @param {() => void} changed
 */
export const fillFrom = (title, source, state, changed) => ({
  title,
  text: `The new instance gets the keys, shape and settings of ${source.name}, and a password of its own.`,
  fields: [NAME, { name: 'memory', label: 'Size', required: false, help: `Such as 512mb or 2gb. Empty: that of ${source.name}` }],
  ...creation({ from: source.id, ...state }, changed),
});

/**
 * @param {Instance} instance
 * @param {() => void} changed
 */
const resize = ({ name, maxmemory, used_memory: used }, changed) => ask({
  title: `Resize ${name}`,
  text: `It uses ${bytes(used)}, and ${maxmemory ? `reserves ${bytes(maxmemory)}` : 'has no limit'}.`,
  fields: [{ name: 'memory', label: 'Size', help: 'Such as 512mb or 2gb' }],
  action: 'Preview',
  run: (/** @type {Values} */ order) => rehearse({ look: changed }, `Resize ${name}`, 'POST', `plan?instance=${name}`, order),
});

/**
 * @param {Instance} instance
 * @param {() => void} changed
 */
const remove = ({ name, id }, changed) => ask({
  title: `Delete ${name}`,
  text: 'Its keys, users and settings are deleted for good. Its backups stay for the days of its plan.',
  fields: [{ name: 'backup', label: 'Last backup', options: [[1, 'Take one once its clients are disconnected'], [0, 'Take none']] }],
  action: 'Delete',
  danger: true,
  run: (/** @type {Values} */ { backup }) => orForce(`Delete ${name}`, async (/** @type {string} */ query) => {
    const path = `instances/${name}${query ? `${query}&` : '?'}${new URLSearchParams({ id, backup })}`;
    await call('DELETE', path);
    changed();
  }),
});

/** @param {Instance} instance */
const memory = ({ used_memory: used, maxmemory }) => html`
  ${bytes(used)}${maxmemory ? ` of ${bytes(maxmemory)}` : ', no limit'}
  ${maxmemory > 0 && html`<${Meter} part=${(used ?? 0) / maxmemory} label="Memory used" />`}`;

/** @param {{ cluster: Cluster }} props */
export function Instances({ cluster }) {
  const answer = useAnswer('instances', 3000);
  const changed = () => {
    answer.again();
    cluster.look();
  };
  const changes = mayAll(cluster.me, 'cluster-admin');
  const actions = (/** @type {Instance} */ instance) => changes && html`
    ${!instance.progress && html`<button aria-label="Clone ${instance.name}" onClick=${() => ask(fillFrom(`Clone ${instance.name}`, instance, {}, changed))}>Clone</button>`}
    <button aria-label="Resize ${instance.name}" onClick=${() => resize(instance, changed)}>Resize</button>
    ${instance.name !== 'default' && html`<button aria-label="Delete ${instance.name}" onClick=${() => remove(instance, changed)}>Delete</button>`}`;
  /** @type {[string, (instance: Instance) => unknown, string?][]} */
  const columns = [
    ['Name', ({ name }) => html`<a href=${pageOf(name)}><b>${name}</b></a>`, 'name'],
    ['Health', ({ health, progress, not_deleted: kept }) => html`<${Badge} kind=${KINDS[health]}>${health}<//>
      <small>${progress ?? (kept && `Not deleted, as its last backup has failed: ${kept}`)}</small>`],
    ['Plan', (instance) => instance.plan ?? countReplicas(instance), 'value'],
    ['Shards', ({ shards }) => shards, 'number'],
    ['Keys', ({ keys }) => number(keys), 'number'],
    ['Memory', memory, 'value memory'],
    ['', actions, 'actions'],
  ];
  const button = changes && answer.value && html`<button class="main" onClick=${() => create(answer.value, changed)}>New instance …</button>`;
  return html`
    <${Section} title="Instances" aside=${button}>
      <${Loaded} answer=${answer}>${(/** @type {List} */ list) => html`
        <${Rows} rows=${list.instances} id=${(/** @type {Instance} */ instance) => instance.id} empty="You may use no instance." columns=${columns} />
        ${list.free_bytes !== null && list.instances.length > 0 && html`<p class="quiet">${describeFree(list)}</p>`}`}<//>
    <//>
    ${answer.value?.deleted.length > 0 && html`<${DeletedOnes} rows=${answer.value.deleted} changed=${changes && changed} />`}`;
}

/** @param {{ rows: Deleted[], changed: false | (() => void) }} props `changed` is false if the operator may change nothing. */
function DeletedOnes({ rows, changed }) {
  /** @type {[string, (deleted: Deleted) => unknown, string?][]} */
  const columns = [
    ['Name', ({ name }) => html`<b>${name}</b>`, 'name'],
    ['Deleted', ({ deleted_ms: ms }) => html`<${Time} ms=${ms} />`],
    ['Backups', ({ error, kept_until_ms: ms }) => (error ? `It could not be filled: ${error}` : html`Until <${Time} ms=${ms} />`)],
    ['', (deleted) => changed && !deleted.error && html`
      <button aria-label="Restore ${deleted.name}" onClick=${() => ask(fillFrom(`Restore ${deleted.name}`, deleted, {}, changed))}>Restore</button>`, 'actions'],
  ];
  return html`<${Section} title="Deleted"><${Rows} rows=${rows} id=${(/** @type {Deleted} */ deleted) => deleted.id} empty="" columns=${columns} /><//>`;
}
