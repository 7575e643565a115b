// Small parts that all pages are made of, and how figures are written.
import { html, useLayoutEffect, useRef, useState } from '/preact.js';
import { call } from '/data.js';

export const number = (value) => (value == null ? '–' : Math.round(value).toLocaleString('en'));

export function short(value) {
  if (value == null) return '–';
  for (const [from, size, unit] of [[1e9, 1e9, 'G'], [1e6, 1e6, 'M'], [1e4, 1e3, 'k']]) {
    if (value >= from) return `${Number((value / size).toPrecision(3))} ${unit}`;
  }
  return value >= 100 ? number(value) : String(Number(value.toPrecision(2)));
}

export function bytes(value) {
  if (value == null) return '–';
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let at = 0;
  while (value >= 1024 && at < units.length - 1) {
    value /= 1024;
    at += 1;
  }
  return `${at === 0 || value >= 100 ? Math.round(value) : value.toFixed(1)} ${units[at]}`;
}

export function milliseconds(value) {
  if (value == null) return '–';
  if (value >= 1000) return `${Number((value / 1000).toPrecision(3))} s`;
  return `${value >= 100 ? Math.round(value) : Number(value.toPrecision(2))} ms`;
}

export const percent = (part) => (part == null ? '–' : `${Number((part * 100).toFixed(part > 0.99 ? 2 : 1))} %`);

export function span(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 90) return `${seconds} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 129_600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

// Year first, in this machine's time zone.
export const localTime = (ms) => new Date(ms).toLocaleString('sv');

// In this machine's time zone; pointing at it shows UTC, which logs are in.
export function Time({ ms }) {
  if (!ms) return html`<span>–</span>`;
  const date = new Date(ms);
  if (Number.isNaN(date.getTime())) return html`<span>never</span>`;
  return html`<time datetime=${date.toISOString()} title=${date.toISOString()}>${localTime(ms)}</time>`;
}

// `kind`: good, warn, bad or none. The text says it too: not everybody sees colours.
export const Badge = ({ kind = '', children }) => html`<span class="badge ${kind}">${children}</span>`;

export const Meter = ({ part, label }) => html`
  <span class="meter" role="img" aria-label=${label}>
    <span class=${part > 0.9 ? 'bad' : part > 0.75 ? 'warn' : ''} style=${{ width: `${Math.min(100, part * 100)}%` }}></span>
  </span>`;

// `columns`: name, what of a row, and perhaps a class. On a narrow screen each row is a small card.
export function Rows({ columns, rows, id, empty = 'Nothing here.' }) {
  if (!rows.length) return html`<p class="quiet">${empty}</p>`;
  return html`
    <table>
      <thead><tr>${columns.map(([name, , kind]) => html`<th scope="col" class=${kind}>${name}</th>`)}</tr></thead>
      <tbody>
        ${rows.map((row) => html`
          <tr key=${id(row)}>
            ${columns.map(([name, cell, kind]) => html`<td class=${kind} data-name=${name}>${cell(row)}</td>`)}
          </tr>`)}
      </tbody>
    </table>`;
}

export const Section = ({ title, aside, children }) => html`
  <section>
    <header><h2>${title}</h2><div class="actions">${aside}</div></header>
    ${children}
  </section>`;

// What came of asking for a page's own data.
export function Loaded({ answer, children }) {
  if (answer.error && !answer.value) return html`<p class="notice bad" role="alert">${answer.error}</p>`;
  if (!answer.value) return html`<p class="quiet">…</p>`;
  return html`${answer.error && html`<p class="notice warn" role="alert">Not fresh: ${answer.error}</p>`}${children(answer.value)}`;
}

let present = () => {};

// Asks before something is done. `run` gets the fields' values; what it returns is shown until it is closed,
// or is `{ next }`, a further question. A request that was sent cannot be taken back, so nothing closes the dialog while `run`
// works, unless it `onlyReads`. A result that is shown `once` is closed by its button alone.
export const ask = (question) => present(question);

// Shows what a request would do, and asks before it is made.
export async function rehearse(cluster, title, method, path, order) {
  const { steps } = await call(method, path, { ...order, dry_run: true });
  const run = async () => {
    await call(method, path, order);
    cluster.look();
  };
  return { next: { title, text: steps.length ? steps.map((step) => html`${step}<br />`) : 'Nothing has to move.', action: 'Confirm', run } };
}

// Makes a request; if the API has a warning about it (428), asks whether to force it. `attempt` gets the query string.
export const orForce = (title, attempt) => attempt('').catch((error) => {
  if (error.status !== 428) throw error;
  return { next: { title, text: `Careful: ${error.message}.`, action: 'Force', danger: true, run: () => attempt('?force=1') } };
});

// Each question has an element of its own, so that the late end of one cannot touch the next.
export function Dialog() {
  const [question, setQuestion] = useState(null);
  present = setQuestion;
  const closed = () => setQuestion((shown) => (shown === question ? null : shown));
  return question && html`<${Question} key=${question} question=${question} closed=${closed} />`;
}

function Question({ question, closed }) {
  const [state, setState] = useState({ busy: false, error: '', result: null });
  const element = useRef();
  useLayoutEffect(() => element.current.showModal(), []);
  const isDone = useRef(false);
  const done = () => {
    isDone.current = true;
    element.current?.close();
  };
  const isLocked = state.busy ? !question.onlyReads : Boolean(state.result && question.once);
  // Browsers let a second Escape close a dialog whatever the page says.
  const onClose = () => (isLocked && !isDone.current ? element.current.showModal() : closed());
  const submit = async (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    const blank = question.fields?.find(({ name, required = true, options }) => required && !options && !values[name].trim());
    if (blank) return setState({ busy: false, error: `${blank.label} is empty.`, result: null });
    setState({ busy: true, error: '', result: null });
    try {
      const result = await question.run(values);
      if (!element.current) return;
      if (result?.next) present(result.next);
      else if (result) setState({ busy: false, error: '', result });
      else done();
    } catch (error) {
      setState({ busy: false, error: error.message, result: null });
    }
  };
  return html`
    <dialog ref=${element} onCancel=${(event) => isLocked && event.preventDefault()} onClose=${onClose} aria-labelledby="question">
      <form onSubmit=${submit}>
        <h2 id="question">${question.title}</h2>
        ${state.result ?? html`
          ${question.text && html`<p>${question.text}</p>`}
          ${question.fields?.map((field) => html`<${Field} key=${field.name} ...${field} />`)}`}
        ${state.error && html`<p class="notice bad" role="alert">${state.error}</p>`}
        <footer>
          ${state.result
            ? html`<button type="button" class="main" onClick=${done}>Done</button>`
            : html`
              <button type="button" disabled=${isLocked} onClick=${done}>Cancel</button>
              <button class=${question.danger ? 'danger' : 'main'} disabled=${state.busy}>${state.busy ? 'Wait …' : question.action}</button>`}
        </footer>
      </form>
    </dialog>`;
}

// `defaultValue`, since a `value` would replace what was typed whenever news of the cluster come.
function Field({ name, label, help, options, value = '', type = 'text', required = true, min, step }) {
  const control = options
    ? html`<select name=${name}>${options.map(([key, text]) => html`<option value=${key} selected=${String(key) === String(value)}>${text}</option>`)}</select>`
    : type === 'long'
      ? html`<textarea name=${name} rows="4" spellcheck=${false} required=${required}>${value}</textarea>`
      : html`<input name=${name} type=${type} min=${min} step=${step} defaultValue=${value} required=${required} autocomplete="off" spellcheck=${false} />`;
  return html`<label>${label}${control}${help && html`<small>${help}</small>`}</label>`;
}

// Something that is shown once.
export function Secret({ label, value }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(value);
    setCopied(true);
  };
  return html`
    <div class="secret">
      <span>${label}</span>
      <code>${value}</code>
      ${navigator.clipboard && html`<button type="button" onClick=${copy}>${copied ? 'Copied' : 'Copy'}</button>`}
    </div>`;
}
