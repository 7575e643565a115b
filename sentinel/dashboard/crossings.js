// @ts-check
// Which commands need several shards, and why.
import { html } from './preact.js';
import { Rows, Section, number } from './parts.js';

/** @typedef {{ command: string, database: number, prefixes: string[], count: number }} Cause */
/** @typedef {{ share: number, commands: number, causes: Cause[] }} CrossShard */

/** @param {Cause} cause */
const keys = (cause) => cause.prefixes.map((prefix) => `${prefix}*`).join(', ') || 'various';

/** @param {{ cluster: { status: { shards: unknown[], cross_shard: CrossShard | null } } }} page */
export function Crossings({ cluster }) {
  const { shards, cross_shard: crossing } = cluster.status;
  if (shards.length < 2 || !crossing) return null;
  /** @type {[string, (cause: Cause) => unknown, string][]} */
  const columns = [
    ['Command', (cause) => cause.command, 'value'],
    ['Keys', keys, 'wide'],
    ['Database', (cause) => cause.database, 'number'],
    ['Times', (cause) => number(cause.count), 'number'],
  ];
  /** @param {Cause} cause */
  const id = (cause) => `${cause.command} ${cause.database} ${keys(cause)}`;
  return html`
    <${Section} title="Commands over several shards">
      <p><b>${(100 * crossing.share).toFixed(1)} %</b> of the last minute’s commands needed several shards, and were slower for it.</p>
      ${crossing.causes.length > 0 && html`<${Rows} rows=${crossing.causes} id=${id} columns=${columns} />`}
    <//>`;
}
