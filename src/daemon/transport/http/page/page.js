// Asks for the report every second, draws it anew, and changes in the document only what differs: focus, selection and open
// explanations stay. All text goes in as text, never as markup.

const LOOK_MS = 1000, PATIENCE_MS = 5000, HISTORY = 60, TIMELINE = 12, NAMES = 6;
const ACTIONS = {
  verify: 'Verify', 'pause-sync': 'Pause resync of', 'resume-sync': 'Resume resync of',
  standby: 'Standby', unstandby: 'End standby of', cleanup: 'Clear failures of',
};

const find = selector => document.querySelector(selector);
const looks = new Map(); // By resource: its last reports, with their times.
const seen = []; // Changes that this page has seen; a pair without a cluster has no other timeline.
let allowed = null, isPaused = false, heardAt = null;

function make(name, attributes, ...children) {
  const space = ['svg', 'path', 'polyline'].includes(name) ? '2000/svg' : '1999/xhtml';
  const element = document.createElementNS(`http://www.w3.org/${space}`, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children.flat(2).filter(Boolean));
  return element;
}

function update(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.key !== fresh.dataset?.key) return old.replaceWith(fresh);
  if (old.nodeType === Node.TEXT_NODE) return old.data === fresh.data || (old.data = fresh.data);
  for (const { name } of [...old.attributes]) if (name !== 'open' && !fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  after.forEach((child, place) => before[place] ? update(before[place], child) : old.append(child));
  before.slice(after.length).forEach(child => child.remove());
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}
const speed = bytes => `${size(bytes)}/s`;
const latency = us => us < 1000 ? `${us.toFixed(0)} µs` : `${(us / 1000).toFixed(1)} ms`;
const span = s => s < 120 ? `${s} s` : s < 7200 ? `${Math.round(s / 60)} min` : `${(s / 3600).toFixed(1)} h`;
const when = ms => new Date(ms).toLocaleString('sv');
const section = (title, ...content) => make('section', { 'aria-label': title }, make('h2', {}, title), ...content);
const action = (name, target) => allowed.includes(name) && make('button',
  { type: 'button', 'data-key': `${name} ${target}`, 'data-action': name, 'data-target': target }, `${ACTIONS[name]} ${target}`);

function warnings(all) {
  const names = list => list.slice(0, NAMES).join(', ') + (list.length > NAMES ? ` and ${list.length - NAMES} more` : '');
  return all.length && section('Warnings', all.map(({ subjects, fact, rule, command, consequences }) =>
    make('details', { 'data-key': subjects[0] + rule },
      make('summary', {}, make('b', { class: 'busy' }, names(subjects)), `: ${fact}`),
      make('p', {}, `Why: ${rule}`),
      consequences.length && make('ul', {}, consequences.map(it => make('li', {}, `${names(it.subjects)}: ${it.fact}`))),
      command && make('p', {}, 'Next: ', make('code', {}, command)))));
}

function cluster({ cluster: name, members, nodes, services, failures, leader, has_quorum }) {
  const member = ({ name, is_heard, paths }) => {
    const node = nodes.find(node => node.name === name);
    const here = services.filter(service => service.nodes.includes(name));
    const state = is_heard ? node?.state ?? 'arbiter' : 'unreachable';
    const kind = !is_heard ? 'Unknown' : here.some(service => service.role === 'Promoted') ? 'Primary' : '';
    const mood = !is_heard ? 'bad' : ['online', 'arbiter'].includes(state) ? 'good' : 'busy';
    return make('li', { class: `box ${kind}`, 'aria-label': name },
      make('h3', {}, name, name === leader && make('small', {}, ' leads')),
      make('p', { class: mood }, state),
      make('div', {}, here.map(service => make('p', {}, `${service.service}: ${service.role}`)),
        paths.map(path => make('p', {}, make('small', {}, `${path.address} ${path.is_up ? 'up' : 'down'}`)))),
      node && is_heard && has_quorum && action(state === 'standby' ? 'unstandby' : 'standby', name));
  };
  const failed = [...new Set(failures.map(failure => failure.service))];
  const unknown = services.find(service => service.role === 'Unknown');
  return section(`Cluster ${name}`, unknown && make('p', { class: 'bad' }, unknown.reason), make('ul', { class: 'row' }, members.map(member)),
    make('p', {}, failed.map(service => action('cleanup', service))));
}

function side(name, role, disks, copyStatus) {
  const copy = copyStatus?.copies.find(it => it.node === name);
  const intended = copy?.['is-diskless'] ? 'Diskless' : copy?.['is-asynchronous'] ? 'Outdated' : 'UpToDate';
  const mood = disk => ({ UpToDate: 'good', Inconsistent: 'busy', Consistent: 'busy', [intended]: 'good' })[disk] ?? 'bad';
  return make('div', { class: `box ${role}` }, make('h3', {}, `${name}: ${role}`),
    disks.map(([label, disk]) => make('p', {}, `${label} `, make('span', { class: mood(disk) }, disk))));
}

function pair({ node_name, role, volumes }, peer, copyStatus) {
  const own = side(node_name, role, volumes.map(it => [`volume ${it.number}, ${size(it.size_sectors * 512)}:`, it.disk]), copyStatus);
  if (!peer) return own;
  const mood = peer.role === 'Unknown' ? 'bad' : peer.connection === 'Connected' ? 'good' : 'busy';
  const words = `${peer.connection.replace('WFConnection', 'Connecting')}, protocol ${peer.protocol}`;
  return make('div', { class: 'pair' }, own, make('div', { class: `link ${mood}` }, make('p', {}, words)),
    side(peer.name, peer.role, peer.volumes.map(it => [`volume ${it.number}:`, it.peer_disk]), copyStatus));
}

function figure(caption, attributes, shape) {
  return make('figure', {}, make('figcaption', {}, caption),
    make('svg', { role: 'img', preserveAspectRatio: 'none', ...attributes }, shape));
}

function differences({ number, sync, out_of_sync_kib, replication }, { map }) {
  const bars = map.map((percent, cell) => percent ? `M${cell} 100h1v-${Math.max(percent, 20)}h-1z` : '').join('');
  const where = `in ${map.filter(Boolean).length} of ${map.length} regions`;
  return make('div', {},
    sync && make('label', {}, make('p', {},
      `Volume ${number}, ${replication}: ${sync.done_percent.toFixed(1)} % at ${speed(sync.rate_kib_per_s * 1024)}`,
      sync.seconds_left !== null && `, ${span(sync.seconds_left)} left`), make('progress', { max: 100, value: sync.done_percent })),
    map.length && figure(`Volume ${number}, from start to end: ${size(out_of_sync_kib * 1024)} out of sync`,
      { class: 'map', viewBox: `0 0 ${map.length} 100`, 'aria-label': `Out of sync ${where}` }, make('path', { d: bars })));
}

function plot(title, values, words) {
  const most = Math.max(0, ...values);
  const points = values.map((value, place) => `${HISTORY - values.length + place},${97 - 90 * value / (most || 1)}`);
  return figure([`${title} `, make('b', {}, words(values.at(-1) ?? 0)), make('br', {}), make('small', {}, `peak ${words(most)}`)],
    { viewBox: `0 0 ${HISTORY - 1} 100`, 'aria-label': `${title} in the last minute` }, make('polyline', { points: points.join(' ') }));
}

function plots(history) {
  return make('div', { class: 'row' }, [['writes', 'Write'], ['reads', 'Read']].map(([direction, title]) => {
    const steps = history.slice(1).map((look, place) => {
      const grown = name => Math.max(0, look.vitals[direction][name] - history[place].vitals[direction][name]);
      return [grown('bytes') * 1000 / Math.max(1, look.at - history[place].at), grown('waited_us') / Math.max(1, grown('requests'))];
    });
    return [plot(`${title}s`, steps.map(step => step[0]), speed), plot(`${title} latency`, steps.map(step => step[1]), latency)];
  }));
}

function copies(status) {
  const state = it => it['is-diskless'] ? ['', 'diskless'] : it.reason ? ['bad', it.reason] : it['is-in-sync-set'] ? ['good', 'in sync']
    : it['is-asynchronous'] ? ['good', 'asynchronous'] : ['busy', 'not in sync'];
  const row = it => [it.node === status.primary ? `${it.node} (Primary)` : it.node, make('span', { class: state(it)[0] }, state(it)[1]),
    size(it['marked-kib'] * 1024), it['is-asynchronous'] ? it['lag-ms'] === null ? 'unknown' : `${(it['lag-ms'] / 1000).toFixed(1)} s` : '–'];
  return make('div', {}, table(['Copy', 'State', 'To resync', 'Lag'], status.copies.map(row)),
    make('p', { class: status['lacks-quorum'] ? 'bad' : '' }, `A write needs ${status.minimum} of the copies.`));
}

function resource({ status, vitals }, copyStatus) {
  const links = status.peers.flatMap(peer => peer.volumes);
  // The map covers all peers, so it is drawn once, with the link that has most to resync.
  const worst = number => links.filter(it => it.number === number).reduce((one, other) => other.out_of_sync_kib > one.out_of_sync_kib ? other : one);
  const map = link => link === worst(link.number) ? vitals.volumes[status.volumes.findIndex(it => it.number === link.number)] : { map: [] };
  const pairs = status.peers.length ? status.peers.map(peer => pair(status, peer, copyStatus)) : pair(status);
  const offered = links.some(link => link.resync_suspended.user) ? 'resume-sync'
    : links.some(link => link.replication.startsWith('Sync')) ? 'pause-sync'
      : links.every(link => link.replication === 'Connected') && 'verify';
  return section(`Resource ${status.name}`, pairs, copyStatus && copies(copyStatus), links.map(link => differences(link, map(link))),
    plots(looks.get(status.name)), make('p', {}, action(offered, status.name)));
}

function table(header, rows) {
  return make('table', {}, make('thead', {}, make('tr', {}, header.map(title => make('th', { scope: 'col' }, title)))),
    make('tbody', {}, rows.map(cells => make('tr', {}, cells.map(cell => make('td', {}, cell))))));
}

function volumes(all) {
  const mood = state => ({ ready: 'good', degraded: 'bad', stopped: 'bad', unknown: 'bad' })[state] ?? 'busy';
  const unready = it => it['missing-on'].length ? 'lost' : 'copying';
  const snapshot = it => make('li', {}, `${it.name} `, make('small', {}, it['is-ready'] ? when(it.at * 1000) : unready(it)));
  const schedule = it => make('li', { class: it['last-error'] ? 'bad' : '' }, `${it.job} every ${span(it['every-seconds'])} `,
    make('small', {}, it['last-error'] ?? (it['last-success'] ? `succeeded ${when(it['last-success'] * 1000)}` : 'has not run')));
  const row = it => [
    [it.name, make('br', {}), make('small', {}, [`${size(it.size)} in ${it.pool}`, it.mount, it.vip].filter(Boolean).join(', '))],
    [make('span', { class: mood(it.state) }, it.state), it.problem && make('p', {}, make('small', {}, it.problem))],
    it.copies.map(copy => copy.node === it.primary ? `${copy.node} (Primary)` : copy.node).join(', '),
    it.snapshots.length ? make('details', { 'data-key': it.name },
      make('summary', {}, `${it.snapshots.length}, latest ${it.snapshots.at(-1).name}`), make('ul', {}, it.snapshots.map(snapshot))) : 'none',
    it.schedules.length ? make('ul', {}, it.schedules.map(schedule)) : 'none',
  ];
  return all.length && section('Volumes', table(['Volume', 'State', 'Copies', 'Snapshots', 'Schedules'], all.map(row)));
}

function pools({ pools: all, volumes }) {
  const pool = ({ name, usage, error }) => make('li', { class: 'box' }, make('h3', {}, name), usage
    ? make('label', {}, make('p', {}, `${size(usage.free)} of ${size(usage.total)} free`), make('progress', { max: 100, value: usage['used-percent'] }))
    : make('p', { class: 'bad' }, error));
  const isInUse = volumes.length || all.some(it => it.name !== 'default');
  return all.length && isInUse && section('Pools on this node', make('ul', { class: 'row' }, all.map(pool)));
}

function timeline(told) {
  const cause = number => told.find(other => other.number === number)?.sentence;
  const all = [...told.map(it => ({ at: it.at_s * 1000, sentence: it.sentence, cause: cause(it.cause) })), ...seen];
  const latest = all.sort((one, other) => one.at - other.at).slice(-TIMELINE).reverse();
  return section('Timeline', !latest.length && make('p', {}, 'Nothing has changed since this page was opened.'),
    make('ol', {}, latest.map(it =>
      make('li', {}, make('time', {}, when(it.at)), ` ${it.sentence}`, it.cause && make('small', {}, ` because: ${it.cause}`)))));
}

function remember({ at_ms: at, resources }) {
  const state = ({ role, volumes, peers }) => [role, ...new Set(volumes.map(it => it.disk)), ...peers.map(it => it.connection)].join(', ');
  for (const { status, vitals } of resources) {
    const history = looks.get(status.name) ?? [];
    if (history.length && state(history.at(-1).status) !== state(status)) {
      seen.push({ at, sentence: `${status.name} is ${state(status)}`, cause: status.peers.find(it => it.reason)?.reason });
    }
    looks.set(status.name, [...history.slice(-HISTORY), { at, status, vitals }]);
  }
  seen.splice(0, seen.length - TIMELINE);
}

function headline(mood, words) {
  update(find('#health'), make('p', { id: 'health', role: 'status', class: mood }, words));
  document.title = `${find('#node').textContent}: ${words}`;
}

function draw(report, storage, copyStatuses) {
  const count = report.causes.length;
  find('#node').textContent = report.node;
  headline(count ? 'busy' : 'good', count ? `${count} warning${count > 1 ? 's' : ''}` : 'All is well');
  const parts = [warnings(report.causes), report.cluster && cluster(report.cluster), volumes(storage.volumes), pools(storage),
    report.resources.map(it => resource(it, new Map(Object.entries(copyStatuses)).get(it.status.name))), timeline(report.timeline)];
  update(find('#view'), make('div', { id: 'view' }, parts.map(part => make('div', {}, part))));
}

async function ask(path) {
  const response = await fetch(path, { signal: AbortSignal.timeout(PATIENCE_MS) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

async function look() {
  try {
    allowed ??= await ask('actions');
    const [report, storage, copyStatuses] = await Promise.all([ask('report'), ask('storage'), ask('copies')]);
    remember(report);
    heardAt = Date.now();
    if (!isPaused) draw(report, storage, copyStatuses);
  } catch (error) {
    // An old picture must not be taken for the present.
    headline('bad', `No answer${heardAt ? ` since ${when(heardAt)}` : ''}: ${error.message}`);
    find('#view').className = 'stale';
  }
  setTimeout(look, LOOK_MS);
}

function confirm({ action, target }) {
  const dialog = find('dialog'), input = find('input'), words = `${ACTIONS[action]} ${target}`;
  find('#question').textContent = `${words}?`;
  find('#target').textContent = target;
  input.value = dialog.returnValue = '';
  input.oninput = () => { find('#agree').disabled = input.value !== target; };
  input.oninput();
  dialog.onclose = async () => {
    if (dialog.returnValue !== 'yes') return;
    const asked = fetch(`actions/${action}?${new URLSearchParams({ target })}`, { method: 'POST', headers: { 'Shimai-Confirm': input.value } });
    find('#outcome').textContent = `${words}: ${await asked.then(response => response.text(), error => error.message)}`;
  };
  dialog.showModal();
}

find('main').onclick = ({ target }) => { if (target.dataset.action) confirm(target.dataset); };
find('#pause').onclick = ({ target }) => {
  target.setAttribute('aria-pressed', isPaused = !isPaused);
  if (isPaused) headline('busy', `Paused since ${when(Date.now())}`);
};
look();
