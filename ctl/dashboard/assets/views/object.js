// One object: its heading, actions and tabs.

import { ApiError } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { findKind, shortKind } from '../lib/kinds.js';
import { poll } from '../lib/poll.js';
import { link, objectLink } from '../lib/router.js';
import { idOf, store, subscribe } from '../lib/store.js';
import { ROLLED_OUT, actionButtons } from '../parts/actions.js';
import { healthBadge, healthIcon } from '../parts/health.js';
import { WORKLOADS, pageOfKind } from '../parts/pages.js';
import { allCharts } from '../parts/usage.js';
import { runsTab } from './apps.js';
import { changesTab } from './changes.js';
import { eventsTable } from './events.js';
import { historyTab } from './history.js';
import { liveTable } from './lists.js';
import { logsTab } from './logs.js';
import { MEASURED, summaryTab } from './summary.js';
import { terminalTab } from './terminal.js';
import { yamlTab } from './yaml.js';

/** @import {Denied, Key, Kind, KubeObject} from '../../types.js' */
/** @import {View} from '../lib/router.js' */

/**
 * @typedef {object} Subject What the tabs know of the object.
 * @property {Key} key
 * @property {string} filter
 * @property {Kind} [kind]
 * @property {KubeObject} [object] Missing until it is loaded, and after its deletion.
 * @property {Denied} [denied] Missing until it is loaded.
 * @property {string} [yaml]
 * @property {boolean} [isHidden] The object is a Secret without its values.
 * @property {Error & {status?: number}} [error]
 * @property {(listener: () => void) => void} onChange Also calls the listener at once.
 */

/**
 * @typedef {object} Tab
 * @property {string} name
 * @property {string} title
 * @property {(subject: Subject, signal: AbortSignal) => HTMLElement} view
 * @property {string[]} [kinds] Without it, the tab is for all kinds.
 */

/** @param {Subject} subject @param {AbortSignal} signal */
function podsTab({ key, filter }, signal) {
  /** @type {string[]} */
  let ids = [];
  const select = () => ids.flatMap((id) => store.rows.get(id) ?? []);
  const list = liveTable('pods', { namespace: key.namespace, filter }, signal, select);
  poll('map', key, { every: 10_000, signal, version: () => store.version }, (data) => {
    ids = data?.pods ?? [];
    list.draw();
  });
  return list.element;
}

const WITH_PODS = [...WORKLOADS, 'ReplicaSet', 'Service'];
/** @type {Tab[]} */
const TABS = [
  { name: 'summary', title: 'Summary', view: summaryTab },
  { name: 'runs', title: 'Runs', view: runsTab, kinds: ['App'] },
  { name: 'pods', title: 'Pods', view: podsTab, kinds: [...WITH_PODS, 'Node'] },
  { name: 'logs', title: 'Logs', view: logsTab, kinds: [...WITH_PODS, 'Pod'] },
  { name: 'terminal', title: 'Terminal', view: terminalTab, kinds: ['Pod'] },
  { name: 'charts', title: 'Charts', view: ({ key }, signal) => allCharts(key, signal), kinds: MEASURED },
  { name: 'events', title: 'Events', view: ({ key, filter }, signal) => eventsTable(key, filter, signal) },
  { name: 'history', title: 'History', view: historyTab, kinds: ROLLED_OUT },
  { name: 'changes', title: 'Changes', view: changesTab },
  { name: 'yaml', title: 'YAML', view: yamlTab },
];

const NOTHING_DENIED = { create: false, update: false, patch: false, scale: false, delete: false };

/** @param {Key} key @param {string} filter @param {AbortSignal} signal */
function load(key, filter, signal) {
  const changes = new EventTarget();
  /** @type {Subject} */
  const subject = {
    key,
    filter,
    onChange(listener) {
      changes.addEventListener('change', () => listener());
      listener();
    },
  };
  /** @param {Partial<Subject>} fields */
  const change = (fields) => {
    Object.assign(subject, fields);
    changes.dispatchEvent(new Event('change'));
  };
  findKind(key.kind, signal, (error) => change({ error })).then((kind) => {
    if (!kind) return;
    const params = { api: kind.api, resource: kind.resource, namespace: key.namespace, name: key.name };
    poll('object', params, { every: 3000, signal, version: () => store.rows.get(idOf(key)) }, (data, error) => {
      const isGone = error instanceof ApiError && (error.status === 404 || error.status === 403);
      change({ kind, error, ...(isGone ? { object: undefined, yaml: undefined } : data) });
    });
    // Without a response, all actions are offered, and report their refusals.
    poll('rights', params, { every: 60_000, signal }, (data) => change({ denied: data?.denied ?? NOTHING_DENIED }));
  });
  return subject;
}

/** @param {Subject} subject */
function heading({ key, kind, object, denied }) {
  const [row, list] = [store.rows.get(idOf(key)), pageOfKind(key.kind)];
  const path = list ? [list.page] : ['kinds', key.kind];
  return [
    h('div', {},
      h('div.crumbs', {}, h('a', { href: link(path) }, shortKind(key.kind)),
        key.namespace && [' in ', h('a', { href: link(path, { namespace: key.namespace }) }, key.namespace)]),
      h('div.title', {}, h('h1', {}, key.name), row && healthBadge(row.health),
        key.kind === 'App' && object?.spec?.suspend && h('span.badge.notice', {}, 'Suspended'),
        key.kind === 'App' && object?.status?.held && h('span.badge.notice', {},
          `Rolled back until the next ${object.spec?.promoteOnly ? 'promotion' : 'commit'}`),
        object?.metadata.deletionTimestamp && h('span.badge.notice', {}, 'Being deleted'))),
    h('div.actions', {}, kind && object && denied && actionButtons({ kind, object }, denied)),
  ];
}

/** @type {View} */
export function objectView({ parts: [kind = '', namespace = '-', name = '', tabName], filter }, signal) {
  const key = { kind, namespace: namespace === '-' ? '' : namespace, name };
  const subject = load(key, filter, signal);
  const [head, absence] = [h('header.object'), h('div.banner', { role: 'status' })];
  const tabs = TABS.filter(({ kinds }) => kinds?.includes(kind) ?? true);
  const current = tabs.find((tab) => tab.name === tabName) ?? tabs[0];
  function draw() {
    update(head, heading(subject));
    const isGone = subject.error?.status === 404;
    update(absence, isGone && [healthIcon('notice'), `This ${shortKind(kind)} does not exist, or was deleted.`]);
  }
  subject.onChange(draw);
  subscribe(signal, draw);
  document.title = `${name} · Coxswain`;
  /** @param {Tab} tab */
  const tabLink = (tab) => h('a', { href: objectLink(key, tab.name), 'aria-current': tab === current && 'page' },
    tab.title);
  return h('div.page', {}, head, h('nav.tabs', { 'aria-label': 'Tabs' }, tabs.map(tabLink)), absence,
    current.view(subject, signal));
}
