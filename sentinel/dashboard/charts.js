// Lines over the last ten minutes, in SVG: sharp at every size, and coloured by the style sheet.
import { html, useState } from '/preact.js';

const REACH_MS = 600_000;
// Points further apart are not connected: nobody knows what was between them.
const GAP_MS = 13_000;
const WIDTH = 600;
const HEIGHT = 100;

// How high a value is drawn, 0 to 1, and the values that get a line of their own.
function even(greatest, unit) {
  // Bytes are round in powers of 1024.
  const whole = unit ** Math.floor(Math.log(greatest) / Math.log(unit));
  const size = whole * 10 ** Math.floor(Math.log10(greatest / whole));
  const top = [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((step) => step * size >= greatest * 0.999) * size;
  return { high: (value) => value / top, marks: [top / 2, top] };
}

// Each line is ten times the one below: what is usual can be seen beside what is a thousand times as much.
function tenfold(least, greatest) {
  const from = Math.floor(Math.log10(least));
  const steps = Math.max(1, Math.ceil(Math.log10(greatest) - 1e-9) - from);
  const marks = Array.from({ length: steps }, (_, step) => 10 ** (from + step + 1));
  return { high: (value) => Math.max(0, (Math.log10(value) - from) / steps), marks };
}

const clock = (ms) => new Date(ms).toLocaleTimeString('sv');

function path(points, of, end, high) {
  let text = '';
  let before = -Infinity;
  for (const point of points) {
    const value = of(point);
    if (value == null) continue;
    const x = WIDTH * (1 - (end - point.time_ms) / REACH_MS);
    const y = HEIGHT * (1 - Math.min(1, high(value)));
    text += `${point.time_ms - before > GAP_MS ? 'M' : 'L'}${x.toFixed(1)} ${y.toFixed(1)}`;
    before = point.time_ms;
  }
  return text;
}

// `lines`: name and what of a point. `top` is the scale's end if the values do not decide it; `limit` is drawn as a
// line of its own. `stale`: the last point is not the present.
export function Chart({ title, points, lines, show, top, limit, wide, stale, unit = 1000 }) {
  const [at, setAt] = useState(null);
  const end = points.at(-1)?.time_ms ?? 0;
  const values = points.flatMap((point) => lines.map(([, of]) => of(point))).filter((value) => value > 0);
  const greatest = top ?? (values.length ? Math.max(...values) : 1);
  const { high, marks } = wide ? tenfold(Math.min(...values, greatest), greatest) : even(greatest, unit);
  const shown = at == null ? points.at(-1) : points[at];
  const move = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    const time = end - REACH_MS * (1 - (event.clientX - box.left) / box.width);
    const near = points.findIndex((point) => point.time_ms >= time);
    setAt(near < 0 ? points.length - 1 : near);
  };
  const said = lines.map(([name, of]) => `${name} ${show(shown && of(shown))}`).join(', ');
  return html`
    <figure class="chart">
      <figcaption>
        <span>${title}</span>
        <span class="values">
          ${lines.map(([name, of], line) => html`<span class="line-${line}">${lines.length > 1 && html`<i>${name}</i>`} <b>${show(shown && of(shown))}</b></span>`)}
        </span>
      </figcaption>
      <div class="plot" onPointerMove=${move} onPointerLeave=${() => setAt(null)}>
        <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" role="img" aria-label="${title}: ${said}">
          <path class="grid" d=${[0, ...marks.map(high)].map((part) => `M0 ${HEIGHT * (1 - part)}H${WIDTH}`).join('')} />
          ${limit > 0 && high(limit) <= 1 && html`<path class="limit" d="M0 ${HEIGHT * (1 - high(limit))}H${WIDTH}" />`}
          ${lines.map(([, of], line) => html`<path class="line line-${line}" d=${path(points, of, end, high)} />`)}
          ${at != null && shown && html`<path class="cursor" d="M${WIDTH * (1 - (end - shown.time_ms) / REACH_MS)} 0V${HEIGHT}" />`}
        </svg>
        ${marks.map((mark) => html`<span class="scale" style=${{ top: `${100 * (1 - high(mark))}%` }}>${show(mark)}</span>`)}
      </div>
      <div class="axis"><span>${stale && shown ? clock(end - REACH_MS) : '10 min ago'}</span><span>${at == null && !stale ? 'now' : shown && clock(shown.time_ms)}</span></div>
    </figure>`;
}

// What a failover took: milliseconds since the old primary was last alive.
export function Failover({ report }) {
  const steps = [
    ['detected', report.detected_ms],
    ['elected', report.elected_ms],
    ['first reply', report.first_reply_ms],
  ].filter(([, ms]) => ms > 0);
  const end = Math.max(...steps.map(([, ms]) => ms), 1);
  let before = 0;
  return html`
    <div class="failover" role="img" aria-label=${steps.map(([name, ms]) => `${name} after ${Math.round(ms)} ms`).join(', ')}>
      <div class="bar">
        ${steps.map(([name, ms]) => {
          const width = (100 * Math.max(0, ms - before)) / end;
          before = Math.max(before, ms);
          return html`<span class=${name.replace(' ', '-')} style=${{ width: `${width}%` }}></span>`;
        })}
      </div>
      <ul>
        ${steps.map(([name, ms]) => html`<li class=${name.replace(' ', '-')}>${name} <b>${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms</b></li>`)}
        ${report.requests_held > 0 && html`<li>${report.requests_held.toLocaleString('en')} requests held</li>`}
        ${report.requests_failed > 0 && html`<li class="bad">${report.requests_failed.toLocaleString('en')} requests failed</li>`}
      </ul>
    </div>`;
}
