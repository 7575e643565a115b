// What happened. A failover is a line in time: milliseconds from the last sign of life to the first reply.
import { html, useState } from '/preact.js';
import { Failover } from '/charts.js';
import { Rows, Section, Time } from '/parts.js';

const KINDS = [
  ['', 'Everything'],
  ['failovers', 'Failovers'],
  ['orders', 'By operators'],
];

const fits = (kind) => (event) => kind === '' || (kind === 'failovers' ? event.failover : event.author);

// The times of a failover are in the picture below it.
function text({ text, failover, shard }, status) {
  const name = (id) => status.nodes.find((node) => node.id === id)?.name ?? `node with id ${id}`;
  return failover ? `Shard ${shard}: ${name(failover.new_node)} took over as primary from ${name(failover.old_node)} (term ${failover.term}).` : text;
}

export const EventRows = ({ events, status }) => html`
  <${Rows} rows=${events} id=${(event) => event.id} empty="Nothing happened yet." columns=${[
    ['Time', (event) => html`<${Time} ms=${event.time_ms} />`, 'time'],
    ['Event', (event) => event.kind],
    ['What happened', (event) => html`${text(event, status)}${event.failover && html`<${Failover} report=${event.failover} />`}`, 'wide'],
    ['By', (event) => event.author, 'value'],
  ]} />`;

export function Events({ cluster }) {
  const [kind, setKind] = useState('');
  const [count, setCount] = useState(50);
  const events = cluster.events.filter(fits(kind)).reverse();
  const choice = html`
    <select aria-label="Which events" value=${kind} onChange=${(event) => setKind(event.target.value)}>
      ${KINDS.map(([key, name]) => html`<option value=${key}>${name}</option>`)}
    </select>`;
  return html`
    <${Section} title="Events" aside=${choice}>
      <${EventRows} status=${cluster.status} events=${events.slice(0, count)} />
      ${events.length > count && html`<button onClick=${() => setCount(count + 200)}>Older events</button>`}
    <//>`;
}
