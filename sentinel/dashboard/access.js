// Who gets in: clients by users and their passwords, operators by tokens.
import { html } from '/preact.js';
import { call, hasInstances, may, useAnswer } from '/data.js';
import { Badge, Loaded, Rows, Secret, Section, Time, ask } from '/parts.js';

const ROLES = [
  ['viewer', 'viewer: reads'],
  ['connector', 'connector: also sees addresses and names of credentials'],
  ['dba-operator', 'dba-operator: also fails over, changes settings and users'],
  ['cluster-admin', 'cluster-admin: everything'],
];
const SPANS = [[24, 'A day'], [24 * 30, '30 days'], [24 * 90, '90 days'], [24 * 365, 'A year'], [0, 'No expiry']];

// Others change these too: the command line, clients, and expiry.
const EVERY_MS = 3000;

const name = (text) => text.trim();
// Browsers resolve `.` and `..` in an address.
function path(kind, name) {
  if (/^\.\.?$/.test(name)) throw new Error(`'${name}' cannot be a name.`);
  return `${kind}/${encodeURIComponent(name)}`;
}
const until = (row) => (row.expires_ms ? html`<${Time} ms=${row.expires_ms} />` : 'never');

const shown = (answer) => html`
  <p>This is shown once: nobody can read it later.</p>
  <${Secret} label="Password" value=${answer.password} />
  ${answer.uris.map((uri) => html`<${Secret} key=${uri} label="URI" value=${uri} />`)}`;

function Users({ answer, changed }) {
  const edit = (user) => ask({
    title: user ? `What ${user.name} may do` : 'New user',
    text: user ? 'This replaces all rules. Passwords stay, and so do open connections, under the new rules.' : 'It gets a password afterwards.',
    fields: [
      !user && { name: 'name', label: 'Name' },
      { name: 'rules', label: 'Rules', type: 'long', value: user?.rules ?? '~app:* &app:* +@all -@dangerous', help: 'As of ACL SETUSER: ~keys, &channels, +commands, -commands, +@categories' },
      { name: 'enabled', label: 'May connect', value: user ? user.enabled : true, options: [[true, 'yes'], [false, 'no']] },
    ].filter(Boolean),
    action: user ? 'Change' : 'Create',
    run: async (values) => {
      await call('PUT', path('users', user?.name ?? name(values.name)), { rules: values.rules, enabled: values.enabled === 'true', new: !user });
      changed();
    },
  });
  const rotate = (user) => ask({
    title: `New password for ${user.name}`,
    text: user.no_password ? 'Clients need no password now. From then on they need this one.' : 'Its named credentials keep working.',
    fields: user.no_password || !user.passwords ? [] : [{ name: 'hours', label: 'Earlier passwords work', value: 24, options: [[0, 'No longer'], [1, 'One more hour'], [24, 'One more day'], [168, 'One more week']] }],
    action: 'Make one',
    once: true,
    run: async ({ hours = 0 }) => {
      const made = await call('POST', `users/${encodeURIComponent(user.name)}/password`, { keep_old_hours: Number(hours) }).catch((error) => {
        if (error.status >= 400 && error.status < 500) throw error;
        throw new Error(`The password may have changed all the same, so make another one: ${error.message}`);
      });
      changed();
      return shown(made);
    },
  });
  const remove = (user) => ask({
    title: `Delete ${user.name}`,
    text: 'Its connections are closed on every proxy.',
    action: 'Delete',
    danger: true,
    run: async () => {
      await call('DELETE', `users/${encodeURIComponent(user.name)}`);
      changed();
    },
  });
  return html`
    <${Section} title="Users" aside=${html`<button onClick=${() => edit()}>New user …</button>`}>
      <${Loaded} answer=${answer}>${(users) => html`
        <${Rows} rows=${users} id=${(user) => user.name} columns=${[
          ['Name', (user) => html`<b>${user.name}</b>`],
          ['May do', (user) => html`<code>${user.rules}</code>`, 'wide'],
          ['Password', (user) => (user.no_password ? html`<${Badge} kind="warn">none needed<//>` : user.passwords ? `${user.passwords}` : html`<${Badge}>cannot sign in<//>`), 'value'],
          ['State', (user) => (user.enabled ? html`<${Badge} kind="good">on<//>` : html`<${Badge}>off<//>`)],
          ['', (user) => html`
            <button aria-label="Change ${user.name}" onClick=${() => edit(user)}>Rules</button>
            <button aria-label="New password for ${user.name}" onClick=${() => rotate(user)}>Password</button>
            ${user.name !== 'default' && html`<button aria-label="Delete ${user.name}" onClick=${() => remove(user)}>Delete</button>`}`, 'actions'],
        ]} />`}<//>
    <//>`;
}

function Credentials({ cluster, answer, users = [], changed }) {
  const create = () => ask({
    title: 'New credential',
    text: 'One more password for a user, with a name of its own: it can be taken away without touching the others.',
    fields: [
      { name: 'name', label: 'Name', help: 'Who or what will use it' },
      { name: 'user', label: 'User', options: [...(users.length > 1 ? [['', 'Same as the credential']] : []), ...users.map((user) => [user.name, user.name])] },
      { name: 'hours', label: 'Valid for', value: 0, options: SPANS },
    ],
    action: 'Create',
    once: true,
    run: async (values) => {
      const made = await call('POST', 'credentials', { name: name(values.name), user: values.user || null, hours: Number(values.hours) });
      changed();
      return shown(made);
    },
  });
  const remove = (credential) => ask({
    title: `Delete ${credential.name}`,
    text: 'The credential is revoked. Connected clients stay connected.',
    action: 'Delete',
    danger: true,
    run: async () => {
      await call('DELETE', `credentials/${encodeURIComponent(credential.name)}`);
      changed();
    },
  });
  const changes = may(cluster.me, 'dba-operator');
  return html`
    <${Section} title="Credentials" aside=${users.length > 0 && html`<button onClick=${create}>New credential …</button>`}>
      <${Loaded} answer=${answer}>${(credentials) => html`
        <${Rows} rows=${credentials} id=${(credential) => credential.name} empty="No password has a name yet." columns=${[
          ['Name', (credential) => html`<b>${credential.name}</b>`, 'wide'],
          ['User', (credential) => credential.user, 'value'],
          ['Expires', until, 'value time'],
          ['State', (credential) => (credential.valid ? html`<${Badge} kind="good">valid<//>` : html`<${Badge}>invalid<//>`)],
          ['', (credential) => changes && html`<button aria-label="Delete ${credential.name}" onClick=${() => remove(credential)}>Delete</button>`, 'actions'],
        ]} />`}<//>
    <//>`;
}

function Operators({ cluster }) {
  const answer = useAnswer('operators', EVERY_MS);
  const create = () => ask({
    title: 'New operator',
    text: 'A person or a program that uses this dashboard or its API.',
    fields: [
      { name: 'name', label: 'Name', help: 'The events name it beside what it did' },
      { name: 'role', label: 'Role', value: 'viewer', options: ROLES },
      hasInstances(cluster.me) && { name: 'instances', label: 'Only these instances', required: false, help: 'Separated by spaces or commas. Empty: all, and the nodes and operators too.' },
      { name: 'hours', label: 'Valid for', value: 24 * 90, options: SPANS },
    ].filter(Boolean),
    action: 'Create',
    once: true,
    run: async (values) => {
      const instances = values.instances?.split(/[\s,;]+/).filter(Boolean);
      const made = await call('POST', 'operators', { name: name(values.name), role: values.role, hours: Number(values.hours), instances });
      answer.again();
      return html`
        <p>This is shown once: nobody can read it later.</p>
        <${Secret} label="Token" value=${made.token} />
        <${Secret} label="Address that signs in" value=${`${location.origin}/#${made.token}`} />`;
    },
  });
  const remove = (operator) => ask({
    title: `Delete ${operator.name}`,
    text: operator.name === cluster.me.name ? 'This is you: you will be signed out.' : 'The token is revoked.',
    action: 'Delete',
    danger: true,
    run: async () => {
      await call('DELETE', `operators/${encodeURIComponent(operator.name)}`);
      answer.again();
    },
  });
  const changes = may(cluster.me, 'cluster-admin');
  return html`
    <${Section} title=${hasInstances(cluster.me) ? 'Operators of the installation' : 'Operators'} aside=${changes && html`<button onClick=${create}>New operator …</button>`}>
      <${Loaded} answer=${answer}>${(operators) => html`
        <${Rows} rows=${operators} id=${(operator) => operator.name} columns=${[
          ['Name', (operator) => html`<b>${operator.name}</b>`, 'wide'],
          ['Role', ({ role, instances }) => (instances ? `${role} of ${instances.join(', ') || 'deleted instances'}` : role), 'value'],
          ['Expires', (operator) => (operator.expired ? html`<${Badge} kind="warn">expired<//>` : until(operator)), 'value time'],
          ['', (operator) => changes && html`<button aria-label="Delete ${operator.name}" onClick=${() => remove(operator)}>Delete</button>`, 'actions'],
        ]} />`}<//>
    <//>`;
}

function Connection({ cluster, answer }) {
  return html`
    <${Section} title="How clients connect">
      <${Loaded} answer=${answer}>${({ uris }) => uris.map((uri) => html`<${Secret} key=${uri} label="URI" value=${uri} />`)}<//>
      ${!may(cluster.me, 'dba-operator') && html`<p class="quiet">Passwords are not shown to your role: ask a dba-operator for a credential.</p>`}
      <p class="quiet">Clients verify the proxies with the cluster’s CA certificate: <code>holdfast connection --ca</code></p>
    <//>`;
}

function Groups({ answer, changed }) {
  const send = async (method, name, body) => {
    await call(method, path('groups', name), body);
    changed();
  };
  const edit = ({ name: known, rules = '~* +@read', users = [] }) => ask({
    title: known ? `Group ${known}` : 'New group',
    fields: [
      ...(known ? [] : [{ name: 'name', label: 'Name' }]),
      { name: 'rules', label: 'Rules', type: 'long', value: rules },
      { name: 'members', label: 'Members', value: users.join(' '), required: false, help: 'Separated by spaces or commas. They get these rules in place of their own; a user that is taken out loses all permissions.' },
    ],
    action: 'Save',
    run: ({ name = known, rules, members }) => {
      // A client may have made a user whose name has a comma.
      const add = members.split(/\s+/).flatMap((word) => (users.includes(word) ? word : word.split(/[,;]/))).filter(Boolean);
      return send('POST', name.trim(), { rules, add, remove: users.filter((user) => !add.includes(user)), new: !known });
    },
  });
  const drop = ({ name }) => ask({ title: `Delete group ${name}`, action: 'Delete', danger: true, run: () => send('DELETE', name) });
  return html`
    <${Section} title="Groups" aside=${html`<button onClick=${() => edit({})}>New group …</button>`}>
      <${Loaded} answer=${answer}>${(groups) => html`
        <${Rows} rows=${groups} id=${(group) => group.name} empty="No users share their rules." columns=${[
          ['Name', (group) => group.name],
          ['Members', (group) => group.users.join(', '), 'value'],
          ['May do', (group) => html`<code>${group.rules}</code>`, 'wide'],
          ['', (group) => html`
            <button aria-label="Change ${group.name}" onClick=${() => edit(group)}>Change</button>
            <button class="danger" aria-label="Delete ${group.name}" onClick=${() => drop(group)}>Delete</button>`, 'actions'],
        ]} />`}<//>
    <//>`;
}

// For a dba-operator. A change in one section shows in the others: a rotation changes the URI and makes a credential.
function Accounts({ cluster, connection, credentials }) {
  const users = useAnswer('users', EVERY_MS);
  const groups = useAnswer('groups', EVERY_MS);
  const changed = () => [connection, credentials, users, groups].forEach((answer) => answer.again());
  return html`
    <${Users} answer=${users} changed=${changed} />
    <${Groups} answer=${groups} changed=${changed} />
    <${Credentials} cluster=${cluster} answer=${credentials} users=${users.value ?? []} changed=${changed} />
    ${!cluster.me.limited && html`<${Operators} cluster=${cluster} />`}`;
}

function Sections({ cluster }) {
  const connection = useAnswer('connection', EVERY_MS);
  const credentials = useAnswer('credentials', EVERY_MS);
  return html`
    <${Connection} cluster=${cluster} answer=${connection} />
    ${may(cluster.me, 'dba-operator')
      ? html`<${Accounts} cluster=${cluster} connection=${connection} credentials=${credentials} />`
      : html`<${Credentials} cluster=${cluster} answer=${credentials} />`}`;
}

export function Access({ cluster }) {
  if (!may(cluster.me, 'connector')) return html`<p class="quiet">This page needs the role connector; you are ${cluster.me.role}.</p>`;
  return html`<${Sections} cluster=${cluster} />`;
}
