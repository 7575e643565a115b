// The resharding that is under way, and the orders that begin and steer one.
import { html } from '/preact.js';
import { call, may } from '/data.js';
import { Badge, Rows, Section, ask, bytes, number, rehearse, span } from '/parts.js';

const TRANSFERS_SHOWN = 6;

function begin(cluster) {
  const { shards } = cluster.status;
  const removals = shards.length > 1 ? shards.map(({ id }) => [{ remove: [id] }, `Remove shard ${id}`]) : [];
  const orders = [['rebalance', 'Even out the data'], [{ add: 1 }, 'Add a shard'], ...removals];
  ask({
    title: 'Move slots',
    text: 'Clients are not blocked. Transactions and scripts whose keys end up on different shards are slower then.',
    fields: [
      { name: 'order', label: 'What for', options: orders.map(([, text], at) => [at, text]) },
      { name: 'rate', label: 'MiB per second at most', type: 'number', required: false, help: 'Empty: slots move for two thirds of the time.' },
    ],
    action: 'Preview',
    run: ({ order, rate }) => rehearse(cluster, orders[order][1], 'POST', 'reshardings', { order: orders[order][0], bytes_per_second: rate * 2 ** 20 }),
  });
}

function Steering({ cluster, paused }) {
  const button = (action, text, method, body) => {
    const run = async () => {
      await call(method, 'resharding', body);
      cluster.look();
    };
    return html`<button onClick=${() => ask({ title: `${action} the resharding`, text, action, danger: method === 'DELETE', run })}>${action} …</button>`;
  };
  return [
    paused ? button('Resume', 'The remaining slots move.', 'PATCH', { paused: false }) : button('Pause', 'No further slots move for now.', 'PATCH', { paused: true }),
    button('Abort', 'Slots that have moved stay where they are.', 'DELETE'),
  ];
}

export function Moves({ cluster }) {
  const job = cluster.status.resharding;
  if (!job) {
    return html`
      <${Section} title="Moves" aside=${may(cluster.me, 'cluster-admin') && html`<button onClick=${() => begin(cluster)}>Move slots …</button>`}>
        <p class="quiet">No slots are moving.</p>
      <//>`;
  }
  const [kind, state] = job.paused ? ['warn', 'paused'] : job.trouble ? ['warn', 'stalled'] : ['good', 'moving'];
  const pace = job.seconds_left == null ? '' : `, ${bytes(job.bytes_per_second)}/s, ${span(job.seconds_left * 1000)} left`;
  const movesSlots = job.rules == null;
  const done = movesSlots ? `${number(job.slots_moved)} of ${number(job.slots)} slots, ${bytes(job.bytes_moved)} of ${bytes(job.bytes)}${pace}` : `The rules will be: ${job.rules || 'none'}`;
  return html`
    <${Section} title="Moves: ${job.purpose}" aside=${may(cluster.me, 'dba-operator') && html`<${Steering} cluster=${cluster} paused=${job.paused} />`}>
      <p>
        <${Badge} kind=${kind}>${state}<//> ${done}
        <span class="meter" aria-hidden="true"><span style=${{ width: `${(100 * job.slots_moved) / job.slots}%` }}></span></span>
      </p>
      ${job.trouble && !job.paused && html`<p class="notice warn">${job.trouble}</p>`}
      ${movesSlots && html`<${Rows} rows=${job.transfers.slice(0, TRANSFERS_SHOWN)} id=${(part) => part.last} empty="All have moved." columns=${[
        ['Still to move (striped on the map)', (part) => `${part.first}–${part.last}`, 'wide'],
        ['From shard', (part) => part.from, 'number'],
        ['To shard', (part) => part.to, 'number'],
      ]} />`}
      ${movesSlots && job.transfers.length > TRANSFERS_SHOWN && html`<p class="quiet">And ${job.transfers.length - TRANSFERS_SHOWN} more.</p>`}
    <//>`;
}
