// All 16,384 slots as a map: whose they are, and which ones hold most keys.
import { html, useEffect, useRef, useState } from '/preact.js';
import { useAnswer } from '/data.js';
import { Loaded, Rows, Section, number } from '/parts.js';

const SLOTS = 16384;
const SIDE = 128;

// The slot of a key, as Redis Cluster counts: CRC-16 (XMODEM) of what is between the first { and the next }.
export function slotOf(key) {
  let bytes = new TextEncoder().encode(key);
  const open = bytes.indexOf(123);
  const close = open < 0 ? -1 : bytes.indexOf(125, open + 1);
  if (close > open + 1) bytes = bytes.subarray(open + 1, close);
  let crc = 0;
  for (const byte of bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc % SLOTS;
}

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

export function Slots({ cluster }) {
  const answer = useAnswer('slots', 10_000);
  const [chosen, setChosen] = useState(null);
  const [key, setKey] = useState('');
  const { shards } = cluster.status;
  const owner = owners(shards);
  const transfers = cluster.status.resharding?.transfers ?? [];
  const target = transfers.find(({ first, last }) => first <= chosen && chosen <= last)?.to;
  const find = (text) => {
    setKey(text);
    setChosen(text ? slotOf(text) : null);
  };
  return html`
    <${Section} title="Slots">
      <${Loaded} answer=${answer}>${({ keys }) => html`
        <div class="slots">
          <${SlotMap} owner=${owner} keys=${keys} transfers=${transfers} chosen=${chosen} choose=${setChosen} />
          <div>
            <label>Where is a key?<input value=${key} placeholder="user:1000" onInput=${(event) => find(event.target.value)} spellcheck=${false} /></label>
            <p class="chosen" aria-live="polite">${chosen == null
              ? html`<span class="quiet">The stronger its colour, the more keys a slot has.</span>`
              : html`Slot <b>${chosen}</b>: shard <b>${owner[chosen] ?? 'none'}</b>, ${number(keys[chosen] ?? 0)} keys${target && `; moves to shard ${target}`}`}</p>
            <${Rows} rows=${shards} id=${(shard) => shard.id} columns=${[
              ['Shard', (shard) => html`<span class="swatch" style=${{ background: colour(shard.id) }}></span>${shard.id}`],
              ['Slots', (shard) => number(owner.filter((id) => id === shard.id).length), 'number'],
              ['Keys', (shard) => number(keys.reduce((sum, count, slot) => sum + (owner[slot] === shard.id ? count : 0), 0)), 'number'],
              ['Fullest slot', (shard) => number(keys.reduce((most, count, slot) => (owner[slot] === shard.id && count > most ? count : most), 0)), 'number'],
            ]} />
          </div>
        </div>`}<//>
    <//>`;
}
