// All 16,384 slots as a map: whose they are, and which ones hold most keys.
import { html, useEffect, useRef, useState } from '/preact.js';
import { get, useAnswer } from '/data.js';
import { Badge, Rows, Section, number } from '/parts.js';

const SLOTS = 16384;
const SIDE = 128;
const NO_COUNTS = [];

// `0-100,200-300` of each shard as one list of shards by slot.
function owners(shards) {
  const owner = new Array(SLOTS).fill(null);
  for (const shard of shards) {
    for (const range of shard.slots.split(',').filter(Boolean)) {
      const [first, last = first] = range.split('-').map(Number);
      owner.fill(shard.id, first, last + 1);
    }
  }
  return owner;
}

// Neighbours in number are far apart in colour.
export const colour = (shard) => `hsl(${(212 + (shard - 1) * 222.5) % 360} 55% 48%)`;

function SlotMap({ owner, keys, transfers, chosen, choose }) {
  const canvas = useRef();
  const most = Math.max(...keys, 1);
  useEffect(() => {
    const paper = canvas.current.getContext('2d');
    paper.clearRect(0, 0, SIDE, SIDE);
    for (let slot = 0; slot < SLOTS; slot++) {
      if (owner[slot] == null) continue;
      // A slot without keys is still seen to be somebody's.
      paper.globalAlpha = 0.12 + 0.88 * Math.sqrt((keys[slot] ?? 0) / most);
      paper.fillStyle = colour(owner[slot]);
      paper.fillRect(slot % SIDE, Math.floor(slot / SIDE), 1, 1);
    }
    // Slots that are to move get stripes in the colour of their target.
    paper.globalAlpha = 1;
    for (const { first, last, to } of transfers) {
      paper.fillStyle = colour(to);
      for (let slot = first; slot <= last; slot++) {
        const [column, row] = [slot % SIDE, Math.floor(slot / SIDE)];
        if ((column + row) % 6 < 2) paper.fillRect(column, row, 1, 1);
      }
    }
  }, [owner.join(), keys, JSON.stringify(transfers)]);
  const at = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const column = Math.min(SIDE - 1, Math.max(0, Math.floor((SIDE * (event.clientX - box.left)) / box.width)));
    const row = Math.min(SIDE - 1, Math.max(0, Math.floor((SIDE * (event.clientY - box.top)) / box.height)));
    choose(row * SIDE + column);
  };
  const step = (event) => {
    const by = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -SIDE, ArrowDown: SIDE }[event.key];
    if (!by) return;
    event.preventDefault();
    choose(((chosen ?? 0) + by + SLOTS) % SLOTS);
  };
  return html`
    <div class="map" tabindex="0" role="application" aria-label="Map of the slots; arrow keys choose one" onPointerMove=${at} onPointerDown=${at} onKeyDown=${step}>
      <canvas ref=${canvas} width=${SIDE} height=${SIDE}></canvas>
      ${chosen != null && html`<span class="mark" style=${{ left: `${(100 * (chosen % SIDE)) / SIDE}%`, top: `${(100 * Math.floor(chosen / SIDE)) / SIDE}%` }}></span>`}
    </div>`;
}

// The sentinel is asked, since co-location rules can put a key elsewhere than its hash does.
function useKeySlot(key, database, found) {
  const [state, setState] = useState({});
  useEffect(() => {
    let wanted = true;
    const settle = (answer) => {
      if (!wanted) return;
      setState(answer);
      found(answer.slot);
    };
    settle({});
    if (key) get(`keyslot?${new URLSearchParams({ key, database: Number(database) })}`).then(settle, (error) => settle({ error: error.message }));
    return () => { wanted = false; };
  }, [key, database]);
  return state;
}

function ShardRows({ shards, owner, keys }) {
  const rows = shards.map((shard) => {
    const counts = owner.flatMap((id, slot) => (id === shard.id ? [keys[slot]] : []));
    const isKnown = counts.every((count) => count != null);
    return { ...shard, slots: counts.length, counts: isKnown ? counts : null };
  });
  const counted = (fold) => (row) => (row.counts ? number(row.counts.reduce(fold, 0)) : 'unknown');
  return html`
    <${Rows} rows=${rows} id=${(row) => row.id} columns=${[
      ['Shard', (row) => html`<span class="swatch" style=${{ background: colour(row.id) }}></span>${row.id} ${row.keys == null && html`<${Badge} kind="bad">no primary<//>`}`, 'value'],
      ['Slots', (row) => number(row.slots), 'number'],
      ['Keys', counted((sum, count) => sum + count), 'number'],
      ['Fullest slot', counted((most, count) => Math.max(most, count)), 'number'],
    ]} />`;
}

export function Slots({ cluster }) {
  const answer = useAnswer('slots', 10_000);
  const [chosen, setChosen] = useState(null);
  const [key, setKey] = useState('');
  const [database, setDatabase] = useState('0');
  const located = useKeySlot(key, database, setChosen);
  const { shards, spec } = cluster.status;
  // The counts change when a shard goes down or comes back.
  const serving = shards.filter((shard) => shard.keys != null).map((shard) => shard.id).join();
  useEffect(() => { if (answer.value || answer.error) answer.again(); }, [serving]);
  const keys = (!answer.error && answer.value?.keys) || NO_COUNTS;
  const owner = owners(shards);
  const job = cluster.status.resharding;
  const transfers = job && job.rules == null ? job.transfers : [];
  const target = transfers.find(({ first, last }) => first <= chosen && chosen <= last)?.to;
  if (!answer.value && !answer.error) return html`<${Section} title="Slots"><p class="quiet">…</p><//>`;
  return html`
    <${Section} title="Slots">
      <div class="slots">
        <${SlotMap} owner=${owner} keys=${keys} transfers=${transfers} chosen=${chosen} choose=${setChosen} />
        <div>
          <div class="find">
            <label>Where is a key?<input value=${key} placeholder="user:1000" onInput=${(event) => setKey(event.target.value)} spellcheck=${false} autocapitalize="off" /></label>
            <label>Database<input type="number" min="0" max=${spec.databases - 1} value=${database} onInput=${(event) => setDatabase(event.target.value)} /></label>
          </div>
          ${located.error && html`<p class="notice bad" role="alert">${located.error}</p>`}
          <p class="chosen" aria-live="polite">${chosen == null
            ? html`<span class="quiet">The stronger its colour, the more keys a slot has.</span>`
            : html`Slot <b>${chosen}</b>${located.colocated && located.slot === chosen && ' (by a co-location rule)'}: shard <b>${owner[chosen] ?? 'none'}</b>, ${keys[chosen] == null ? 'key count unknown' : `${number(keys[chosen])} keys in database 0`}${target && `; moves to shard ${target}`}`}</p>
          ${answer.error && html`<p class="notice warn" role="alert">Keys cannot be counted now: ${answer.error}</p>`}
          <${ShardRows} shards=${shards} owner=${owner} keys=${keys} />
          <p class="quiet">Keys are those of database 0.</p>
        </div>
      </div>
    <//>`;
}
