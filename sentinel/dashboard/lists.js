// Slow log and settings.
import { html, useState } from '/preact.js';
import { INSTANCE, call, hasInstances, may, useAnswer } from '/data.js';
import { Loaded, Rows, Section, Time, ask, milliseconds, orForce } from '/parts.js';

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

export function Settings({ cluster }) {
  const answer = useAnswer('parameters', 2000);
  const [wanted, setWanted] = useState('');
  const shown = ({ name, value }) => (name === 'backup-schedule' ? value || 'off' : value);
  const change = ({ name, value, values, default: initial }) => ask({
    title: name,
    text: `It applies to ${hasInstances(cluster.me) ? `the instance ${INSTANCE}` : 'the whole cluster'}, at once.`,
    fields: [{ name: 'value', label: 'Value', value: shown({ name, value }), required: false, options: values.length ? values.map((word) => [word, word]) : undefined, help: `Default: ${initial || '(empty)'}` }],
    action: 'Change',
    run: ({ value }) => orForce(name, async (query) => {
      await call('POST', 'parameters' + query, { [name]: value });
      answer.again();
    }),
  });
  const search = html`<input type="search" aria-label="Find a setting" placeholder="Find a setting" value=${wanted} onInput=${(event) => setWanted(event.target.value)} />`;
  const fits = (parameter) => parameter.name.includes(wanted.trim().toLowerCase());
  return html`
    <${Section} title="Settings" aside=${search}>
      <${Loaded} answer=${answer}>${(parameters) => html`
        <${Rows} rows=${parameters.filter(fits)} id=${(parameter) => parameter.name} empty="No setting has this name." columns=${[
          ['Name', (parameter) => html`<code>${parameter.name}</code>`, 'wide'],
          ['Value', (parameter) => html`<span class=${parameter.changed ? 'changed' : ''}>${shown(parameter) || html`<span class="quiet">(empty)</span>`}</span>`, 'value'],
          ['', (parameter) => may(cluster.me, 'dba-operator') && parameter.name !== 'colocation-rules' && html`<button aria-label="Change ${parameter.name}" onClick=${() => change(parameter)}>Change</button>`, 'actions'],
        ]} />`}<//>
    <//>`;
}
