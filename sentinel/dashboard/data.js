// What the pages know: the API's answers, asked for again every two seconds while somebody looks.
import { useEffect, useRef, useState } from '/preact.js';

const EVERY_MS = 2000;
// What the charts show.
const REACH_MS = 600_000;
const EVENTS_MAX = 1000;
// A frozen sentinel accepts connections and never answers. A working one gives up on a proxy after 4 s, on the other
// sentinels after 5 s and on a failover after 15 s, and may try several.
const READ_TIMEOUT_MS = 20_000;
const CHANGE_TIMEOUT_MS = 60_000;
// What a page shows is stale when its sentinel has given no news for this long after it was asked.
const STALE_MS = 5000;
const NO_ANSWER = 'this sentinel does not answer';

// The instance that all pages are about. Another one is another address, so the browser loads it anew and nothing of this one stays.
const CHOSEN = new URLSearchParams(location.search).get('instance');
export const INSTANCE = CHOSEN ?? 'default';
export const pageOf = (instance, hash = '#/') => `/${instance === 'default' ? '' : `?${new URLSearchParams({ instance })}`}${hash}`;

// The API's address for a path, which is about `INSTANCE` unless it names another.
export function address(path) {
  const url = new URL('/api/v1/' + path, location.origin);
  if (CHOSEN !== null && !url.searchParams.has('instance')) url.searchParams.set('instance', CHOSEN);
  return url.href;
}

export class Refused extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

// One request. An error's text is the API's own, which is for people.
export async function call(method, path, body, timeoutMs = method === 'GET' ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS) {
  const options = { method, headers: {}, signal: AbortSignal.timeout(timeoutMs) };
  if (body !== undefined) {
    options.headers['content-type'] = 'application/json';
    options.body = JSON.stringify(body);
  }
  let answer, text;
  try {
    answer = await fetch(address(path), options);
    text = await answer.text();
  } catch {
    const isChange = method !== 'GET' && path !== 'session';
    throw new Refused(0, isChange ? `${NO_ANSWER}; the request may still take effect: see Events` : NO_ANSWER);
  }
  // A gateway in front of the sentinel answers with a page of its own.
  const value = text && answer.headers.get('content-type')?.includes('json') ? JSON.parse(text) : null;
  if (!answer.ok) throw new Refused(answer.status, value?.error ?? `HTTP ${answer.status} ${answer.statusText}`);
  return value;
}

export const get = (path) => call('GET', path);

const ROLES = ['viewer', 'connector', 'dba-operator', 'cluster-admin'];
export const may = (me, role) => ROLES.indexOf(me?.role) >= ROLES.indexOf(role);
// The same for what is the installation's: nodes, operators, and which instances there are.
export const mayAll = (me, role) => may(me, role) && !me.limited;
// Whether the pages speak of instances at all.
export const hasInstances = (me) => me.limited || me.instances.length > 1;
const idOfInstance = (me) => me.instances.find(({ name }) => name === INSTANCE)?.id;

// `{ me, status, points, events, heard, stale, trouble }`: `heard` is when the last whole answer came, by this machine's
// clock. What is known stays when none comes any more, and is then `stale`. `me` is null until it is known who asks, and
// false if nobody. `missing`: there is no such instance, or not for this operator.
export function useCluster() {
  const [state, setState] = useState({ me: null, status: null, points: [], events: [], heard: 0, stale: false, trouble: '', missing: false });
  const known = useRef(state);
  const change = (news) => setState((known.current = { ...known.current, ...news }));
  // Looks are numbered, so that a late answer does not undo a newer one or a sign-out.
  const looks = useRef({ begun: 0, settled: 0 }).current;

  const look = async () => {
    const number = ++looks.begun;
    const isNews = () => number > looks.settled;
    setTimeout(() => isNews() && change({ stale: true, trouble: known.current.trouble || NO_ANSWER }), STALE_MS);
    const { me, points, events } = known.current;
    try {
      const who = await get('me');
      if (!isNews()) return;
      if (idOfInstance(who) === undefined) {
        looks.settled = number;
        if (CHOSEN === null && who.instances.length) location.replace(pageOf(who.instances[0].name, location.hash));
        else change({ me: who, missing: true, status: null, points: [], events: [], stale: false, trouble: '' });
        return;
      }
      // The name has passed to a new instance.
      if (known.current.status && me && idOfInstance(me) !== idOfInstance(who)) return location.reload();
      const newestPoint = points.at(-1)?.time_ms ?? 0;
      const newestEvent = events.at(-1)?.id ?? 0;
      const [status, figures, news] = await Promise.all([
        get('status'),
        get('figures?after=' + newestPoint),
        // A failover's entry is completed later, when the proxies have told what they saw.
        get(`events?after=${Math.max(0, newestEvent - 10)}&last=${EVENTS_MAX}`),
      ]);
      if (!isNews()) return;
      looks.settled = number;
      const oldest = (figures.points.at(-1)?.time_ms ?? newestPoint) - REACH_MS;
      const renewed = new Set(news.map((event) => event.id));
      change({
        me: who,
        missing: false,
        status,
        points: [...points, ...figures.points].filter((point) => point.time_ms >= oldest),
        events: [...events.filter((event) => !renewed.has(event.id)), ...news].slice(-EVENTS_MAX),
        heard: Date.now(),
        stale: false,
        trouble: '',
      });
    } catch (error) {
      if (!isNews()) return;
      if (error.status === 401) signedOut();
      else change({ trouble: error.message });
    }
  };

  const signedOut = () => {
    looks.settled = looks.begun;
    change({ me: false, missing: false, status: null, points: [], events: [], stale: false, trouble: '' });
  };

  useEffect(() => {
    let timer;
    let ended = false;
    const turn = async () => {
      clearTimeout(timer);
      if (!document.hidden && known.current.me !== false) await look();
      clearTimeout(timer);
      if (!ended) timer = setTimeout(turn, EVERY_MS);
    };
    const seen = () => document.hidden || turn();
    document.addEventListener('visibilitychange', seen);
    signInByAddress().finally(turn);
    return () => {
      ended = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', seen);
    };
  }, []);

  return { ...state, look, signedIn: () => (change({ me: null }), look()), signedOut };
}

// Only the sentinel can delete the cookie: until it has answered, the browser is still signed in.
export const endSession = () => call('DELETE', 'session', undefined, STALE_MS);

// `up` prints an address with a token behind the #, which browsers keep to themselves.
async function signInByAddress() {
  const token = location.hash.match(/^#([0-9a-f]{64})$/)?.[1];
  if (!token) return;
  history.replaceState(null, '', `/${location.search}#/`);
  await call('POST', 'session', { token }, STALE_MS).catch(() => {});
}

// The answer of one address for a page of its own: asked for when it opens, and by `again`.
export function useAnswer(path, everyMs) {
  const [state, setState] = useState({ value: null, error: '' });
  const asks = useRef({ begun: 0, settled: 0 }).current;
  const again = async () => {
    const number = ++asks.begun;
    const news = await get(path).then((value) => ({ value, error: '' }), (error) => ({ error: error.message }));
    if (number < asks.settled) return;
    asks.settled = number;
    setState((known) => ({ ...known, ...news }));
  };
  useEffect(() => {
    again();
    // Not while one is unanswered: they would take all of the browser's connections to this sentinel.
    const timer = everyMs && setInterval(() => document.hidden || asks.settled < asks.begun || again(), everyMs);
    return () => clearInterval(timer);
  }, [path]);
  return { ...state, again };
}
