// The frame: who is signed in, which page is open, how old the data are.
import { html, render, useEffect, useState } from '/preact.js';
import { INSTANCE, call, endSession, hasInstances, mayAll, useCluster } from '/data.js';
import { Dialog, span } from '/parts.js';
import { Overview } from '/overview.js';
import { Topology } from '/topology.js';
import { Crossings } from '/crossings.js';
import { Slots } from '/slots.js';
import { Moves } from '/moves.js';
import { Events } from '/events.js';
import { Settings, SlowLog } from '/lists.js';
import { Backups } from '/backups.js';
import { BigKeys } from '/keys.js';
import { Access } from '/access.js';
import { Instances, Switcher } from '/instances.js';

const PAGES = [
  ['', 'Overview', Overview],
  ['topology', 'Topology', Topology],
  ['slots', 'Slots', (page) => html`<${Slots} ...${page} /><${Moves} ...${page} /><${Crossings} ...${page} /><${BigKeys} ...${page} />`],
  ['events', 'Events', Events],
  ['slowlog', 'Slow log', SlowLog],
  ['backups', 'Backups', Backups],
  ['access', 'Access', Access],
  ['settings', 'Settings', Settings],
];
// About all instances, so it stands apart from the others.
const INSTANCES = ['instances', 'Instances', Instances];

// Dark or light, as the system says until somebody chooses.
const themes = ['', 'light', 'dark'];
function showTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
}
showTheme(localStorage.theme);

function useTheme() {
  const [theme, setTheme] = useState(localStorage.theme ?? '');
  const next = () => {
    const chosen = themes[(themes.indexOf(theme) + 1) % themes.length];
    localStorage.theme = chosen;
    showTheme(chosen);
    setTheme(chosen);
  };
  return [{ '': 'Theme: system', light: 'Theme: light', dark: 'Theme: dark' }[theme], next];
}

function usePage() {
  const read = () => [...PAGES, INSTANCES].find(([path]) => `#/${path}` === location.hash) ?? PAGES[0];
  const [page, setPage] = useState(read);
  useEffect(() => {
    const changed = () => {
      setPage(read());
      scrollTo(0, 0);
    };
    // 1 to 8 open the pages, unless somebody writes.
    const key = (event) => {
      const writes = event.target.closest('input, textarea, select, dialog');
      const page = PAGES[Number(event.key) - 1];
      if (page && !writes && !event.ctrlKey && !event.metaKey && !event.altKey) location.hash = `#/${page[0]}`;
    };
    addEventListener('hashchange', changed);
    addEventListener('keydown', key);
    return () => {
      removeEventListener('hashchange', changed);
      removeEventListener('keydown', key);
    };
  }, []);
  return page;
}

function SignIn({ done }) {
  const [error, setError] = useState('');
  const submit = async (event) => {
    event.preventDefault();
    try {
      await call('POST', 'session', { token: new FormData(event.target).get('token').trim() });
      done();
    } catch (refused) {
      setError(refused.message);
    }
  };
  return html`
    <main class="sign-in">
      <form onSubmit=${submit}>
        <img src="/icon.svg" alt="" width="40" height="40" />
        <h1>Holdfast</h1>
        <label>Token<input name="token" type="password" required autocomplete="current-password" autofocus /></label>
        ${error && html`<p class="notice bad" role="alert">${error}</p>`}
        <button class="main">Sign in</button>
        <p class="quiet">Whoever operates the cluster makes one: <code>holdfast operators create NAME</code></p>
      </form>
    </main>`;
}

// What is known stays on the page when nobody answers; then its age matters, and where else to look.
function Stale({ cluster }) {
  const [, turn] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => turn((count) => count + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  const others = cluster.me?.other_dashboards ?? [];
  return html`
    <div class="notice bad" role="alert">
      <p>Nothing new for ${span(Date.now() - cluster.heard)}: ${cluster.trouble}. This page shows what was known then.</p>
      ${others.length > 0 && html`<p>Try another sentinel:${others.map((url) => html` <a href="${url.replace(/\/$/, '')}/${location.search}${location.hash}">${url}</a>`)}</p>`}
    </div>`;
}

function Freshness({ cluster }) {
  if (cluster.stale) return html`<${Stale} cluster=${cluster} />`;
  if (cluster.missing) return html`<p class="notice warn" role="alert">There is no instance “${INSTANCE}”${cluster.me.limited ? ' that you may use' : ''}.</p>`;
  if (cluster.status.sentinel_leader) return null;
  const served = cluster.status.condition === 'down' ? 'Not all data can be reached.' : 'Clients are served.';
  return html`<p class="notice warn" role="alert">The sentinels have no leader: this is what one of them sees alone, and nothing can be changed now. ${served}</p>`;
}

function useSignOut(cluster) {
  const [state, setState] = useState({ busy: false, error: '' });
  const run = async () => {
    setState({ busy: true, error: '' });
    try {
      await endSession();
      cluster.signedOut();
      setState({ busy: false, error: '' });
    } catch (error) {
      setState({ busy: false, error: error.message });
    }
  };
  return { ...state, run };
}

function App() {
  const cluster = useCluster();
  const opened = usePage();
  const [path, name, Page] = cluster.missing ? INSTANCES : opened;
  const title = INSTANCE === 'default' || path === 'instances' ? name : `${name} – ${INSTANCE}`;
  const [theme, nextTheme] = useTheme();
  const signOut = useSignOut(cluster);
  const condition = cluster.stale ? 'unknown' : cluster.status?.condition;
  useEffect(() => {
    document.title = condition && condition !== 'healthy' ? `${condition}: ${title} – Holdfast` : `${title} – Holdfast`;
  }, [title, condition]);
  if (cluster.me === false) return html`<${SignIn} done=${cluster.signedIn} />`;
  if (!cluster.status && !cluster.missing) return html`<main class="sign-in"><p class=${cluster.trouble ? 'notice bad' : 'quiet'}>${cluster.trouble || '…'}</p></main>`;
  const link = (to, text, more) => html`<li><a href="#/${to}" aria-current=${to === path ? 'page' : undefined} ...${more}>${text}</a></li>`;
  const showsInstances = hasInstances(cluster.me) || cluster.missing;
  return html`
    <nav aria-label="Pages"><div>
      <a class="brand" href="#/"><img src="/icon.svg" alt="" width="24" height="24" />Holdfast</a>
      ${showsInstances && html`<ul class="instances">${link('instances', 'Instances')}<li><${Switcher} cluster=${cluster} /></li></ul>`}
      <ul>
        ${!cluster.missing && PAGES.map(([to, text], at) => link(to, html`${text}${to === '' && html`<span class="dot ${condition}"></span>`}`, { title: `Key ${at + 1}` }))}
        ${!showsInstances && mayAll(cluster.me, 'cluster-admin') && link('instances', 'Add an instance', { class: 'quiet' })}
      </ul>
      <div class="self">
        <span title="Your role: ${cluster.me.role}">${cluster.me.name}</span>
        <button onClick=${nextTheme}>${theme}</button>
        <button onClick=${signOut.run} disabled=${signOut.busy}>${signOut.busy ? 'Signing out …' : 'Sign out'}</button>
      </div>
    </div></nav>
    <main class=${cluster.stale ? 'stale' : undefined}>
      ${signOut.error && html`<p class="notice bad" role="alert">You are still signed in: ${signOut.error}. Try again, or delete this site’s cookies.</p>`}
      <${Freshness} cluster=${cluster} />
      <${Page} cluster=${cluster} />
      <footer class="quiet">${cluster.status && `Cluster ${cluster.status.cluster_id.slice(0, 8)}, `}Holdfast ${cluster.me.version}</footer>
    </main>
    <${Dialog} />`;
}

render(html`<${App} />`, document.getElementById('app'));
