// @ts-check
// The backups in the store, and their schedule.
import { html } from './preact.js';
import { address, call, may, useAnswer } from './data.js';
import { Badge, Loaded, Rows, Section, Time, ask, bytes, number, orForce } from './parts.js';
import { Restorable, restoreBackup } from './restore.js';

/** @typedef {import('./restore.js').Cluster} Cluster */
/**
 * @typedef {object} Backup
 * @property {string} id
 * @property {'running' | 'complete' | 'failed' | 'deleted' | 'damaged' | 'unverified'} state
 * @property {number} begun_ms
 * @property {number} ended_ms
 * @property {string} error
 * @property {string | null} store_error
 * @property {number} keys
 * @property {number} stored_bytes
 * @property {number} done_bytes
 * @property {number} total_bytes
 */
/**
 * @typedef {object} Plan
 * @property {string} schedule Empty: off.
 * @property {number} keep_days
 * @property {number} keep_weeks
 * @property {number} keep_months
 * @property {number} log_interval_seconds
 * @property {boolean} has_store
 * @property {number | null} next_ms
 */

const KINDS = { running: 'warn', complete: 'good', failed: 'bad', deleted: '', damaged: 'bad', unverified: 'warn' };

/** @param {Plan} plan */
function describe(plan) {
  if (!plan.has_store) return html`<p class="notice warn">No backups are made: no node’s configuration names a store (<code>[backup]</code>).</p>`;
  return html`
    <p>${plan.schedule
      ? html`Daily at ${plan.schedule}. Next run: <${Time} ms=${plan.next_ms} />, your local time.`
      : html`<${Badge} kind="warn">off<//> No backups are scheduled.`}</p>
    <p class="quiet">
      Scheduled backups are kept for ${plan.keep_days} days; the first of a week for ${plan.keep_weeks} weeks, the first of a month for ${plan.keep_months} months.
      ${plan.log_interval_seconds ? ` The log is archived every ${plan.log_interval_seconds} s.` : ' The log is not archived.'}
    </p>`;
}

/** @param {{ cluster: Cluster }} props */
function Schedule({ cluster }) {
  const answer = useAnswer('backups/schedule', 5000);
  const change = (/** @type {Plan} */ plan) => ask({
    title: 'Backup schedule',
    fields: [
      { name: 'backup-schedule', label: 'Daily at', value: plan.schedule || 'off', help: 'A time and a zone such as 01:00 Europe/Berlin, or off' },
      { name: 'backup-keep-days', label: 'Days to keep', value: plan.keep_days },
      { name: 'backup-keep-weeks', label: 'Weeks to keep', value: plan.keep_weeks },
      { name: 'backup-keep-months', label: 'Months to keep', value: plan.keep_months },
    ],
    action: 'Change',
    run: async (/** @type {Record<string, string>} */ values) => {
      await call('POST', 'parameters', values);
      answer.again();
    },
  });
  const button = answer.value && may(cluster.me, 'dba-operator') && html`<button onClick=${() => change(answer.value)}>Change schedule …</button>`;
  return html`<${Section} title="Schedule" aside=${button}><${Loaded} answer=${answer}>${describe}<//><//>`;
}

/** @param {Backup} backup */
function state(backup) {
  const part = backup.total_bytes ? ` ${Math.round((100 * backup.done_bytes) / backup.total_bytes)} %` : '';
  const reason = backup.state === 'unverified' ? `The store cannot be listed: ${backup.store_error}` : backup.error;
  return html`<${Badge} kind=${KINDS[backup.state]}>${backup.state}${part}<//> ${reason}`;
}

/** @param {{ cluster: Cluster }} props */
export function Backups({ cluster }) {
  const answer = useAnswer('backups', 4000);
  const changes = may(cluster.me, 'dba-operator');
  const create = () => ask({
    title: 'Back up now',
    text: 'A checkpoint of each shard goes into the backup store. Clients notice nothing.',
    action: 'Begin',
    run: async () => {
      await call('POST', 'backups', {});
      answer.again();
    },
  });
  const remove = (/** @type {string} */ id) => ask({
    title: `Delete backup ${id}`,
    text: 'It is removed from the store for good.',
    action: 'Delete',
    danger: true,
    run: () => orForce(`Delete backup ${id}`, async (/** @type {string} */ query) => {
      await call('DELETE', `backups/${encodeURIComponent(id)}${query}`);
      answer.again();
    }),
  });
  const actions = (/** @type {Backup} */ { id, state }) => changes && html`
    ${state === 'complete' && html`
      <a class="button" download href=${address(`backups/${encodeURIComponent(id)}/rdb`)} aria-label="Download ${id}" title="One unencrypted RDB file">Download</a>
      <button aria-label="Restore ${id}" onClick=${() => restoreBackup(cluster, id)}>Restore</button>`}
    ${['complete', 'damaged'].includes(state) && html`<button aria-label="Delete ${id}" onClick=${() => remove(id)}>Delete</button>`}`;
  /** @type {[string, (backup: Backup) => unknown, string][]} */
  const columns = [
    ['Started', (backup) => html`<${Time} ms=${backup.begun_ms} />`, 'time'],
    ['Name', (backup) => html`<code>${backup.id}</code>`, 'time'],
    ['State', state, 'wide'],
    ['Keys', (backup) => number(backup.keys), 'number'],
    ['Stored', (backup) => (backup.state === 'deleted' ? '–' : bytes(backup.stored_bytes)), 'number'],
    ['', actions, 'actions'],
  ];
  /** @type {Backup[]} */
  const backups = answer.value ?? [];
  const moments = backups.filter((backup) => ['complete', 'unverified'].includes(backup.state)).map((backup) => backup.ended_ms);
  return html`
    <${Schedule} cluster=${cluster} />
    <${Restorable} cluster=${cluster} moments=${moments} />
    <${Section} title="Backups" aside=${changes && html`<button class="main" onClick=${create}>Back up now …</button>`}>
      <${Loaded} answer=${answer}>${() => html`
        <${Rows} rows=${backups} id=${(/** @type {Backup} */ backup) => backup.id} empty="There is no backup yet." columns=${columns} />`}<//>
    <//>`;
}
