// The largest keys. The search goes on for as long as the page is open.
import { html, useEffect, useState } from '/preact.js';
import { call, may } from '/data.js';
import { Rows, Section, bytes, number } from '/parts.js';

const SHOWN = 20;
const id = (key) => `${key.database} ${key.key}`;

async function* search(databases) {
  let [keys, largest] = [0, []];
  for (let database = 0; database < databases; database += 1) {
    let cursor = '0';
    do {
      const step = await call('GET', `bigkeys?database=${database}&cursor=${cursor}`);
      // SCAN may name a key twice.
      const all = new Map([...largest, ...step.largest.map((key) => ({ ...key, database }))].map((key) => [id(key), key]));
      largest = [...all.values()].sort((a, b) => b.bytes - a.bytes).slice(0, SHOWN);
      keys += step.keys;
      cursor = step.cursor;
      yield { keys, largest };
    } while (cursor !== '0');
  }
}

export function BigKeys({ cluster }) {
  const [running, setRunning] = useState(false);
  const [found, setFound] = useState(null);
  useEffect(() => {
    if (!running) return undefined;
    let wanted = true;
    (async () => {
      try {
        for await (const step of search(cluster.status.spec.databases)) {
          if (!wanted) return;
          setFound(step);
        }
      } catch (error) {
        setFound({ error: error.message });
      }
      setRunning(false);
    })();
    return () => { wanted = false; };
  }, [running]);
  if (!may(cluster.me, 'dba-operator')) return null;
  return html`
    <${Section} title="Largest keys" aside=${html`<button onClick=${() => setRunning(!running)}>${running ? 'Stop' : 'Search'}</button>`}>
      ${!found && html`<p class="quiet">A search looks at every key, some hundred at a time. Clients are not blocked.</p>`}
      ${found?.error && html`<p class="notice bad" role="alert">${found.error}</p>`}
      ${found?.largest && html`
        <${Rows} rows=${found.largest} id=${id} empty="No key." columns=${[
          ['Key', (key) => html`<code class="key">${key.key}</code>`, 'wide'],
          ['Type', (key) => key.type],
          ['Database', (key) => key.database, 'number'],
          ['Size', (key) => bytes(key.bytes), 'number'],
        ]} />
        <p class="quiet">Of ${number(found.keys)} keys looked at.</p>`}
    <//>`;
}
