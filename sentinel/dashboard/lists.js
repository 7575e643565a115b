// Slow log, backups and settings.
import { html, useState } from '/preact.js';
import { call, may, useAnswer } from '/data.js';
import { Badge, Loaded, Rows, Secret, Section, Time, ask, bytes, milliseconds, number } from '/parts.js';

export function SlowLog({ cluster }) {
  const answer = useAnswer('slowlog?last=200', 10_000);
  const reset = () => ask({
    title: 'Empty the slow log',
    text: 'All entries are deleted, on all shards.',
    action: 'Empty it',
    danger: true,
    run: async () => {
      await call('DELETE', 'slowlog');
      answer.again();
    },
  });
  const whole = may(cluster.me, 'dba-operator');
  return html`
    <${Section} title="Slow commands" aside=${whole && html`<button onClick=${reset}>Empty …</button>`}>
      <${Loaded} answer=${answer}>${(entries) => html`
        <${Rows} rows=${entries} id=${(entry) => `${entry.time_ms} ${entry.id} ${entry.duration_us}`} empty="No command was slow." columns=${[
          ['Time', (entry) => html`<${Time} ms=${entry.time_ms} />`, 'time'],
          ['Took', (entry) => milliseconds(entry.duration_us / 1000), 'number'],
          ['Command', (entry) => html`<code class="command">${entry.command.join(' ')}</code>${!whole && entry.arguments > 0 && html` <span class="quiet">and ${entry.arguments} arguments</span>`}`, 'wide'],
          ['Client', (entry) => entry.client_name || entry.client, 'value'],
        ]} />`}<//>
    <//>`;
}

// Sentinels do not have the key of the backups, so restoring is the command line's.
const restore = (cluster, ms) => ask({
  title: 'Restore',
  text: 'It takes the key of the backups, which the dashboard does not have. This writes the command for you.',
  fields: [
    { name: 'at', label: 'Moment', value: new Date(ms).toISOString() },
    { name: 'into', label: 'Into', options: [['--cluster NEW-CLUSTER --from URL --key-file backup.key', 'Another, empty cluster'], [`--replace ${cluster.status.cluster_id.slice(0, 8)}`, 'This cluster, in place of all its data']] },
  ],
  action: 'Show the command',
  run: ({ at, into }) => html`<${Secret} label="Run" value="holdfast restore --at ${new Date(at).toISOString()} ${into}" />`,
});

function Restorable({ cluster, backups }) {
  const moments = backups.filter((backup) => backup.ended_ms && !backup.error).map((backup) => backup.ended_ms);
  if (!moments.length) return null;
  const [first, archived] = [Math.min(...moments), cluster.status.log_until_ms ?? 0];
  const last = Math.max(...moments, archived);
  const place = (ms) => `${(100 * Math.max(0, ms - first)) / (Math.max(cluster.status.time_ms, last) - first + 1)}%`;
  return html`
    <${Section} title="Restorable time" aside=${may(cluster.me, 'dba-operator') && html`<button onClick=${() => restore(cluster, last)}>Restore …</button>`}>
      <div class="restorable" role="img" aria-label="Backups and the archived log, up to now">
        <span style=${{ width: place(archived) }}></span>
        ${moments.map((ms) => html`<i key=${ms} style=${{ left: place(ms) }}></i>`)}
      </div>
      <p class="quiet">
        Backups (dots) and archived log from <${Time} ms=${first} /> to <${Time} ms=${last} />, as they were written.
        What the store still holds: <code>holdfast backup list</code>
      </p>
    <//>`;
}

export function Backups({ cluster }) {
  const answer = useAnswer('backups', 2000);
  const create = () => ask({
    title: 'Back up now',
    text: 'Copies of all shards go into the cluster’s store. Clients notice nothing.',
    action: 'Begin',
    run: async () => {
      await call('POST', 'backups', {});
      answer.again();
    },
  });
  const state = (backup) => {
    if (!backup.ended_ms) {
      const part = backup.total_bytes ? ` ${Math.round((100 * backup.done_bytes) / backup.total_bytes)} %` : '';
      return html`<${Badge} kind="warn">under way${part}<//>`;
    }
    return backup.error ? html`<${Badge} kind="bad">failed<//> ${backup.error}` : html`<${Badge} kind="good">complete<//>`;
  };
  return html`
    <${Section} title="Backups" aside=${may(cluster.me, 'dba-operator') && html`<button class="main" onClick=${create}>Back up now …</button>`}>
      <${Loaded} answer=${answer}>${(backups) => html`
        <${Rows} rows=${backups} id=${(backup) => backup.id} empty="There is no backup yet." columns=${[
          ['Begun', (backup) => html`<${Time} ms=${backup.begun_ms} />`, 'time'],
          ['Name', (backup) => html`<code>${backup.id}</code>`, 'time'],
          ['State', state, 'wide'],
          ['Keys', (backup) => number(backup.keys), 'number'],
          ['Stored', (backup) => bytes(backup.stored_bytes), 'number'],
        ]} />`}<//>
    <//>
    <${Restorable} cluster=${cluster} backups=${answer.value ?? []} />`;
}

export function Settings({ cluster }) {
  const answer = useAnswer('parameters', 2000);
  const [wanted, setWanted] = useState('');
  const change = ({ name, value, values, default: initial }) => ask({
    title: name,
    text: 'It holds for the whole cluster, at once.',
    fields: [{ name: 'value', label: 'Value', value, required: false, options: values.length ? values.map((word) => [word, word]) : undefined, help: `Default: ${initial || '(empty)'}` }],
    action: 'Change',
    run: async ({ value }) => {
      const set = async (query) => {
        await call('POST', 'parameters' + query, { [name]: value });
        answer.again();
      };
      return set('').catch((error) => {
        if (error.status !== 428) throw error;
        return { next: { title: name, text: `Careful: ${error.message}.`, action: 'Force', danger: true, run: () => set('?force=1') } };
      });
    },
  });
  const search = html`<input type="search" aria-label="Find a setting" placeholder="Find a setting" value=${wanted} onInput=${(event) => setWanted(event.target.value)} />`;
  const fits = (parameter) => parameter.name.includes(wanted.trim().toLowerCase());
  return html`
    <${Section} title="Settings" aside=${search}>
      <${Loaded} answer=${answer}>${(parameters) => html`
        <${Rows} rows=${parameters.filter(fits)} id=${(parameter) => parameter.name} empty="No setting is called so." columns=${[
          ['Name', (parameter) => html`<code>${parameter.name}</code>`, 'wide'],
          ['Value', (parameter) => html`<span class=${parameter.changed ? 'changed' : ''}>${parameter.value || html`<span class="quiet">(empty)</span>`}</span>`, 'value'],
          ['', (parameter) => may(cluster.me, 'dba-operator') && parameter.name !== 'colocation-rules' && html`<button aria-label="Change ${parameter.name}" onClick=${() => change(parameter)}>Change</button>`, 'actions'],
        ]} />`}<//>
    <//>`;
}
