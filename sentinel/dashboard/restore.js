// @ts-check
// Finds the moment to go back to, and restores it into a new instance, or writes the command line for another target.
import { html } from './preact.js';
import { INSTANCE, call, hasInstances, may, mayAll } from './data.js';
import { fillFrom } from './instances.js';
import { Secret, Section, Time, ask, localTime } from './parts.js';

/**
 * @typedef {object} Cluster
 * @property {{ role: string, limited: boolean, instances: { name: string, id: string }[] }} me
 * @property {() => void} look
 * @property {{ cluster_id: string, time_ms: number, log_until_ms: number | null }} status
 */
/** @typedef {{ entry: string, time_ms: number, database: number, command: string, user: string | null }} Logged */
/** @typedef {Record<string, string>} Values What was entered in a dialog. */

const COMMANDS = [['flushall flushdb', 'FLUSHALL and FLUSHDB'], ['flushall flushdb del unlink', 'These, DEL and UNLINK']];
const REACH = [[1, 'The last hour'], [24, 'The last day'], [168, 'The last week'], ['', 'The whole archive']];
// A busy cluster's archive takes long to read.
const SEARCH_TIMEOUT_MS = 600_000;

/**
 * The last question of each way to restore.
 * @param {Cluster} cluster
 * @param {{ title: string, text?: unknown, fields?: object[], state: (values: Values) => [string, object] }} what
 *   `state` says what is restored: as arguments of `holdfast restore`, and as fields of a request for a new instance.
 */
function question({ me, status, look }, { title, text, fields = [], state }) {
  const id = me.instances.find(({ name }) => name === INSTANCE)?.id ?? INSTANCE;
  const targets = [
    INSTANCE === 'default'
      ? [`--replace ${status.cluster_id.slice(0, 8)}`, `${hasInstances(me) ? 'The instance default' : 'This cluster'}, replacing all its data (backed up first)`]
      : [`--instance ${INSTANCE} --replace ${INSTANCE}`, `The instance ${INSTANCE}, replacing all its data (backed up first)`],
    [`--cluster NEW-CLUSTER --from STORE-URL --key-file backup.key --of ${id}`, 'Another, empty cluster'],
    ...(mayAll(me, 'cluster-admin') ? [['', 'A new instance']] : []),
  ];
  return {
    title,
    text,
    fields: [...fields, { name: 'into', label: 'Into', options: targets }],
    action: 'Continue',
    run: (/** @type {Values} */ values) => {
      const [words, order] = state(values);
      if (!values.into) return { next: fillFrom(title, { name: INSTANCE, id }, order, look) };
      return html`
        <p>Nothing is restored yet. Run this where you run <code>holdfast status</code>:</p>
        <${Secret} label="Command" value="holdfast restore ${words} ${values.into}" />`;
    },
  };
}

/**
 * @param {Cluster} cluster
 * @param {string} id
 */
export const restoreBackup = (cluster, id) => ask(question(cluster, { title: `Restore backup ${id}`, state: () => [id, { backup: id }] }));

/**
 * The browser's own picker gives year, month and day unambiguously. Nothing is preset: after a mistake the newest moment has it.
 * @param {Cluster} cluster
 * @param {number} firstMs
 */
function restoreTime(cluster, firstMs) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  /** @type {(values: Values) => [string, object]} */
  const state = ({ at }) => {
    const ms = new Date(at).getTime();
    if (!(ms >= firstMs && ms <= Date.now())) throw new Error(`Choose a time from ${localTime(firstMs + 999)} until now.`);
    return [`--at ${new Date(ms).toISOString()}`, { at_ms: ms }];
  };
  const fields = [{ name: 'at', label: `Time (${zone})`, type: 'datetime-local', step: 1 }];
  ask(question(cluster, { title: 'Restore to a point in time', fields, state }));
}

/** @param {Logged} found */
function describe({ time_ms: ms, command, database, user }) {
  const where = command.startsWith('FLUSHALL') ? '' : ` in database ${database}`;
  return `${localTime(ms)}: ${command}${where}${user ? ` by ${user}` : ''}`;
}

/** @param {Cluster} cluster */
const undo = (cluster) => ask({
  title: 'Undo a command',
  text: 'Searches the archived log, so that you can restore to just before the command.',
  fields: [
    { name: 'commands', label: 'Commands', options: COMMANDS },
    { name: 'key', label: 'Keys', required: false, help: 'A pattern such as user:*. Empty: any key.' },
    { name: 'hours', label: 'Within', value: 24, options: REACH },
  ],
  action: 'Search',
  onlyReads: true,
  run: async (/** @type {Values} */ { commands, key, hours }) => {
    const search = { commands: commands.split(' '), key: key.trim() || null, hours: hours ? Number(hours) : null };
    /** @type {{ found: Logged[], archived_until_ms: number }} */
    const { found, archived_until_ms: untilMs } = await call('POST', 'log-searches', search, SEARCH_TIMEOUT_MS);
    const reach = untilMs
      ? `The log is archived until ${localTime(untilMs)}; later commands show when it is archived again.`
      : 'No log is being archived now.';
    if (!found.length) throw new Error(`No such command was found. ${reach}`);
    const fields = [{ name: 'entry', label: 'Restore to just before', options: found.toReversed().map((one) => [one.entry, describe(one)]) }];
    const text = `${reach} Writes after the command are not restored.`;
    return { next: question(cluster, { title: 'Undo a command', text, fields, state: ({ entry }) => [`--before ${entry}`, { before: entry }] }) };
  },
});

/** @param {{ cluster: Cluster, moments: number[] }} props `moments`: when the backups in the store ended. */
export function Restorable({ cluster, moments }) {
  const archived = cluster.status.log_until_ms ?? 0;
  if (!moments.length && !archived) return null;
  // Before the first backup, the log leads from the cluster's start.
  const [first, last] = [moments.length ? Math.min(...moments) : 0, Math.max(...moments, archived)];
  const place = (/** @type {number} */ ms) => `${(100 * Math.max(0, ms - first)) / (Math.max(cluster.status.time_ms, last) - first + 1)}%`;
  const actions = archived > 0 && may(cluster.me, 'dba-operator') && html`
    <button onClick=${() => undo(cluster)}>Undo a command …</button>
    <button onClick=${() => restoreTime(cluster, first)}>Restore to a time …</button>`;
  return html`
    <${Section} title="Point-in-time restore" aside=${actions}>
      <div class="restorable" role="img" aria-label="Backups and the archived log, up to now">
        <span style=${{ width: place(archived) }}></span>
        ${moments.map((ms) => html`<i key=${ms} style=${{ left: place(ms) }}></i>`)}
      </div>
      <p class="quiet">
        Backups (dots) and archived log from ${first ? html`<${Time} ms=${first} />` : 'the cluster’s start'} to <${Time} ms=${last} />.
      </p>
    <//>`;
}
