// What runs where: zones, their nodes, and on each node its replicas of shards.
import { html } from '/preact.js';
import { call, may, mayAll } from '/data.js';
import { Badge, Meter, Rows, Section, ask, bytes, number, orForce, rehearse, span } from '/parts.js';

const SILENT_MS = 5000;
const DUTY = { restarts: 'is about to restart', drained: 'drained' };
const HEALTH = { up: ['good', 'up'], unknown: ['warn', 'not seen yet'], 'subjectively down': ['warn', 'silent'], 'objectively down': ['bad', 'down'] };

function handOver(cluster, shard, node) {
  const others = shard.replicas.filter((replica) => replica.role === 'replica');
  ask({
    title: `Hand over shard ${shard.id}`,
    text: 'Another node becomes its primary. Clients wait some milliseconds and notice nothing else.',
    fields: [{ name: 'node', label: 'New primary', value: node ?? 0, options: [[0, 'The best one'], ...others.map((replica) => [replica.node, replica.name])] }],
    action: 'Hand over',
    run: async ({ node }) => {
      const done = await call('POST', 'failovers', { shard: shard.id, node: Number(node) });
      cluster.look();
      const to = shard.replicas.find((replica) => replica.node === done.to_node)?.name ?? `node with id ${done.to_node}`;
      return html`<p>${to} is the primary since ${done.elected_ms.toFixed(1)} ms after the request.</p>`;
    },
  });
}

const restart = (cluster, shard, replica) => ask({
  title: `Restart shard ${shard.id} on ${replica.name}`,
  text: 'The replica is closed and opened again from its disk. The others serve meanwhile.',
  action: 'Restart',
  run: async () => {
    await call('POST', 'restarts', { shard: shard.id, node: replica.node });
    cluster.look();
  },
});

const remove = (cluster, node) => ask({
  title: `Remove ${node.name}`,
  text: node.spare
    ? 'It has no replicas. It leaves the cluster for good: stop its process afterwards, and delete its data directory.'
    : 'For a node that will never start again. Its replicas are rebuilt on other nodes, and its data directory cannot be used any more.',
  action: 'Remove for good',
  danger: true,
  run: () => orForce(`Remove ${node.name}`, async (query) => {
    await call('DELETE', `nodes/${node.id}${query}`);
    cluster.look();
  }),
});

const drain = (cluster, node) => ask({
  title: `Drain ${node.name}`,
  fields: [{ name: 'duty', label: 'What for', options: [['restarts', 'A restart: its replicas stay, other nodes lead'], ['drained', 'For good: its replicas move to other nodes']] }],
  action: 'Preview',
  run: (order) => rehearse(cluster, `Drain ${node.name}`, 'PUT', `nodes/${node.id}/duty`, order),
});

const resume = (cluster, node) => ask({
  title: `Resume ${node.name}`,
  text: 'It takes replicas and leads shards again.',
  action: 'Resume',
  run: async () => {
    await call('PUT', `nodes/${node.id}/duty`, { duty: 'serves' });
    cluster.look();
  },
});

function Plan({ cluster }) {
  const { plan, replicas, maxmemory, databases, backup_days: days, persistence } = cluster.status.spec;
  const backups = days === null ? 'no scheduled backups' : days ? `backups of ${days} ${days === 1 ? 'day' : 'days'}` : 'only the latest day’s backups';
  const choices = (...values) => [...new Set(values)].map((value) => [value, value]);
  const change = () => ask({
    title: 'Change the plan',
    fields: [
      { name: 'name', label: 'Plan', options: [['', 'by the fields below'], ...choices('hobbyist', 'startup', 'business', 'premium')], help: 'A name decides replicas and backups, and what is left empty.' },
      { name: 'replicas', label: 'Replicas of each shard', options: [['', `As the plan has it, or as it is (${replicas})`], ...choices(1, 2, 3, 5)], help: 'The primary is one of them.' },
      { name: 'memory', label: 'Memory for data', required: false, help: 'Such as 512mb or 8gb. Empty: as the plan has it, or as it is.' },
      { name: 'count', label: 'Databases', type: 'number', min: 1, required: false, help: 'Empty: likewise.' },
      { name: 'persistence', label: 'Persistence', value: persistence, options: choices('none', 'rdb', 'aof-everysec', 'aof-always') },
    ],
    action: 'Preview',
    run: ({ name, replicas, memory, count, persistence }) => rehearse(cluster, 'Change the plan', 'POST', 'plan', { name, replicas: Number(replicas), databases: Math.min(Number(count), 2 ** 32 - 1), memory: memory.trim() || null, persistence }),
  });
  return html`
    <${Section} title="Plan" aside=${may(cluster.me, 'cluster-admin') && html`<button onClick=${change}>Change plan …</button>`}>
      <p>${plan ? `${plan}: ` : ''}${replicas} ${replicas === 1 ? 'replica' : 'replicas'} of each shard, ${maxmemory ? bytes(maxmemory) : 'no limit'} for data, ${databases} databases, ${backups}, persistence ${persistence}.</p>
    <//>`;
}

function Copy({ cluster, shard, replica, up }) {
  const primary = replica.node === shard.primary_node;
  const newest = Math.max(...shard.replicas.map((other) => other.last_index ?? 0));
  const behind = replica.applied_index == null ? null : newest - replica.applied_index;
  const seen = up && replica.applied_index != null;
  return html`
    <li class=${primary ? 'copy primary' : 'copy'}>
      <span class="name">Shard ${shard.id}</span>
      <${Badge} kind=${!up || !primary ? '' : replica.serving ? 'good' : 'bad'}>${up ? replica.role : `was ${replica.role.split(' ')[0]}`}<//>
      <span class="quiet">${seen ? `${number(replica.keys)} keys` : 'not seen now'}${seen && behind > 100 ? `, ${number(behind)} entries behind` : ''}</span>
      ${up && may(cluster.me, 'dba-operator') && html`
        <span class="actions">
          ${primary
            ? shard.replicas.length > 1 && html`<button onClick=${() => handOver(cluster, shard)} aria-label="Hand over shard ${shard.id}">Hand over</button>`
            : replica.role === 'replica' && html`<button onClick=${() => handOver(cluster, shard, replica.node)} aria-label="Make ${replica.name} the primary of shard ${shard.id}">Make primary</button>`}
          <button onClick=${() => restart(cluster, shard, replica)} aria-label="Restart shard ${shard.id} on ${replica.name}">Restart</button>
        </span>`}
    </li>`;
}

function Node({ cluster, node }) {
  const copies = cluster.status.shards.flatMap((shard) => shard.replicas.filter((replica) => replica.node === node.id).map((replica) => [shard, replica]));
  const up = node.health === 'up';
  const isDrained = node.duty === 'drained' && node.spare;
  const [kind, health] = HEALTH[node.health] ?? ['warn', node.health];
  return html`
    <article class="node ${up ? '' : 'down'}">
      <header>
        <h3>${node.name}</h3>
        <${Badge} kind=${kind}>${health}<//>
        ${DUTY[node.duty] && html`<${Badge} kind="warn">${node.duty === 'drained' && !node.spare ? 'draining' : DUTY[node.duty]}<//>`}
        ${!up && node.last_seen_ms_ago != null && html`<span class="quiet">seen ${span(node.last_seen_ms_ago)} ago</span>`}
        ${up && mayAll(cluster.me, 'cluster-admin') && (node.duty === 'serves'
          ? html`<button onClick=${() => drain(cluster, node)} aria-label="Drain ${node.name}">Drain …</button>`
          : html`<button onClick=${() => resume(cluster, node)} aria-label="Resume ${node.name}">Resume …</button>`)}
        ${(!up || isDrained) && mayAll(cluster.me, 'cluster-admin') && html`<button class="danger" onClick=${() => remove(cluster, node)} aria-label="Remove ${node.name}">Remove …</button>`}
      </header>
      ${node.memory > 0 && html`
        <p class="quiet">
          Data: ${bytes(node.used_memory)} of ${bytes(node.memory)}
          <${Meter} part=${(node.used_memory ?? 0) / node.memory} label="Memory used by data" />
        </p>`}
      ${node.clock_ahead_ms !== 0 && html`<p class="notice warn">Its clock is ${span(Math.abs(node.clock_ahead_ms))} ${node.clock_ahead_ms > 0 ? 'ahead' : 'behind'}.</p>`}
      <ul>${copies.map(([shard, replica]) => html`<${Copy} key=${shard.id} cluster=${cluster} shard=${shard} replica=${replica} up=${up} />`)}</ul>
      ${!copies.length && html`<p class="quiet">${node.spare ? `No replicas: ${isDrained ? 'it can be removed' : 'it is a spare'}.` : 'It has only replicas of other instances.'}</p>`}
    </article>`;
}

export function Topology({ cluster }) {
  const { status } = cluster;
  const nodes = status.nodes.filter((node) => !node.gone);
  const zones = [...new Set(nodes.map((node) => node.zone))].sort();
  return html`
    <div class="zones">
      ${zones.map((zone) => html`
        <section class="zone" key=${zone}>
          <header><h2>${zone ? `Zone ${zone}` : 'Nodes'}</h2></header>
          <div class="nodes">${nodes.filter((node) => node.zone === zone).map((node) => html`<${Node} key=${node.id} cluster=${cluster} node=${node} />`)}</div>
        </section>`)}
    </div>
    <${Plan} cluster=${cluster} />
    <div class="pair">
      <${Section} title="Proxies">
        <${Rows} rows=${status.proxies} id=${(proxy) => proxy.id} empty="No proxy is registered: clients cannot connect." columns=${[
          ['Address', (proxy) => proxy.address, 'wide'],
          ['Clients speak', (proxy) => (proxy.tls ? 'TLS' : 'plain text')],
          ['State', (proxy) => proxy.last_seen_ms_ago > SILENT_MS
            ? html`<${Badge} kind="warn">silent for ${span(proxy.last_seen_ms_ago)}<//>`
            : html`<${Badge} kind=${proxy.last_seen_ms_ago == null ? '' : 'good'}>${proxy.last_seen_ms_ago == null ? 'not known' : 'up'}<//>`],
        ]} />
      <//>
      <${Section} title="Sentinels">
        <${Rows} rows=${status.sentinels} id=${(sentinel) => sentinel.id} columns=${[
          ['Address', (sentinel) => sentinel.address, 'wide'],
          ['State', (sentinel) => html`
            <${Badge} kind=${{ silent: 'bad', waits: 'warn' }[sentinel.state] ?? 'good'}>${sentinel.state}<//>
            ${sentinel.waits_for && html` <span class="quiet">for ${sentinel.waits_for}</span>`}`],
        ]} />
      <//>
    </div>`;
}
