// Is it healthy? Then how much it does, how fast, and with how much memory.
import { html } from '/preact.js';
import { Chart } from '/charts.js';
import { EventRows } from '/events.js';
import { Section, bytes, milliseconds, number, percent, short, span } from '/parts.js';

// One sentence, whatever the state.
export function sentence(status) {
  const { condition, findings, shards } = status;
  const count = shards.length === 1 ? 'The shard serves' : `All ${shards.length} shards serve`;
  if (condition === 'healthy') return `${count}, and no replica is missing.`;
  if (condition === 'degraded') return `${count}, but something is missing.`;
  return findings.length === 1 ? `Down: ${findings[0]}.` : 'Down: part of the data cannot be reached.';
}

// When the last failover was, or since when nothing happened as far as the history goes.
function since(events, now) {
  const last = events.findLast((event) => event.failover && !event.failover.planned);
  if (last) return `Last failover ${span(Math.max(0, now - last.time_ms))} ago.`;
  return events.length ? 'No failover in the history.' : '';
}

export function Health({ status, events, stale }) {
  if (stale) {
    return html`
      <section class="health unknown" aria-live="polite">
        <h1>The cluster’s state is unknown.</h1>
        <p class="quiet">When this sentinel last answered, it was ${status.condition}.</p>
      </section>`;
  }
  return html`
    <section class="health ${status.condition}" aria-live="polite">
      <h1>${sentence(status)}</h1>
      ${status.findings.length > 0 && html`<ul>${status.findings.map((text) => html`<li>${text}</li>`)}</ul>`}
      <p class="quiet">${since(events, status.time_ms)}</p>
    </section>`;
}

const rate = (show, value) => (value == null ? '–' : `${show(value)}/s`);

export function Overview({ cluster }) {
  const { status, points, events, stale } = cluster;
  const now = points.at(-1) ?? {};
  const limit = status.spec.maxmemory;
  // A shard without a primary has no count, and then the cluster has none.
  const keys = status.shards.some((shard) => shard.keys == null) ? null : status.shards.reduce((sum, shard) => sum + shard.keys, 0);
  const memory = Math.max(...points.map((point) => point.memory ?? 0), 0);
  // The limit belongs into the picture once it is near.
  const memoryTop = limit && memory > limit / 3 ? limit : undefined;
  const figures = [
    ['Keys', number(keys)],
    ['Clients', number(now.clients)],
    ['From clients', rate(bytes, now.received)],
    ['To clients', rate(bytes, now.sent)],
    ['Evicted', rate(short, now.evicted)],
    ['Requests held', number(now.held)],
  ];
  return html`
    <${Health} status=${status} events=${events} stale=${stale} />
    <div class="charts">
      <${Chart} title="Commands per second" points=${points} stale=${stale} show=${short} lines=${[['commands', (p) => p.commands]]} />
      <${Chart} title="Latency" wide points=${points} stale=${stale} show=${milliseconds}
        lines=${[['median', (p) => p.latency_p50], ['99 %', (p) => p.latency_p99]]} />
      <${Chart} title=${limit ? `Memory, of ${bytes(limit)}` : 'Memory'} points=${points} stale=${stale} show=${bytes} unit=${1024} top=${memoryTop} limit=${limit}
        lines=${[['data', (p) => p.memory]]} />
      <${Chart} title="Hit ratio" points=${points} stale=${stale} show=${percent} top=${1} lines=${[['hits', (p) => p.hit_ratio]]} />
    </div>
    <dl class="figures">${figures.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>
    <${Section} title="Last events" aside=${html`<a href="#/events">All events</a>`}>
      <${EventRows} status=${status} events=${events.slice(-5).reverse()} />
    <//>`;
}
