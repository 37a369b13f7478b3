// An object's first tab: the map of its app with the chain of causes beside it, then details and usage.

import { h, update } from '../lib/dom.js';
import { age, cellText } from '../lib/format.js';
import { COUNTED, GATEWAY, ROUTES } from '../lib/kinds.js';
import { poll } from '../lib/poll.js';
import { objectLink } from '../lib/router.js';
import { idOf, store } from '../lib/store.js';
import { appCards } from '../parts/app-cards.js';
import { autoscalerCard } from '../parts/autoscaler.js';
import { causeChain } from '../parts/causes.js';
import { claimCard, strandedClaimsCard } from '../parts/claim.js';
import { WORKLOADS } from '../parts/pages.js';
import { card, empty, failure, loading } from '../parts/states.js';
import { usageCard } from '../parts/usage.js';
import { appMap } from './map.js';

/** @import {Child, Key, KubeObject, OwnerReference} from '../../types.js' */
/** @import {Subject} from './object.js' */
/** @typedef {[name: string, value: string | Child[] | false | undefined]} Fact An empty one is not shown. */

const RUNNING = [...WORKLOADS, 'ReplicaSet', 'Service', 'Pod'];
const MAPPED = [...RUNNING, 'Ingress', ...ROUTES, GATEWAY];
export const MEASURED = [...RUNNING, ...COUNTED, 'Node'];
/** Cells that hold numbers for the meters, or that the containers' own entries repeat. */
const UNLISTED_CELLS = ['cpu', 'memory', 'pods', 'storage', 'Images'];

/**
 * The entries of a list. A custom resource can have another value in its place, and `null` among the entries.
 * @template T
 * @param {T[] | undefined} value
 */
const list = (value) => (Array.isArray(value) ? value.filter((entry) => entry != null) : []);
/** @param {string} column */
const label = (column) => column.replace('-IP', ' IP').replace('(s)', 's');
/** @param {Record<string, string> | undefined} pairs */
const chips = (pairs) => Object.entries(pairs ?? {}).map(([name, value]) => h('span.chip', {}, `${name}=${value}`));

/** @param {Key} key @param {KubeObject} object */
function facts(key, object) {
  const { metadata, spec, status } = object;
  const cells = Object.entries(store.rows.get(idOf(key))?.cells ?? {});
  /** @param {OwnerReference} reference */
  const owner = ({ apiVersion, kind, name }) => {
    const isBuiltIn = ['v1', 'apps/v1', 'batch/v1'].includes(apiVersion);
    const namespace = kind === 'Node' ? '' : key.namespace;
    const target = { kind: isBuiltIn ? kind : `${kind}.${apiVersion.split('/')[0]}`, namespace, name };
    return h('a.link', { href: objectLink(target) }, `${kind} ${name}`);
  };
  const pod = key.kind === 'Pod' ? spec : (spec?.jobTemplate?.spec ?? spec)?.template?.spec;
  /** @type {Fact[]} */
  const columns = cells.filter(([name]) => !UNLISTED_CELLS.includes(name))
    .map(([name, cell]) => [label(name), cellText(cell)]);
  /** @type {Fact[]} */
  const containers = list(pod?.containers).map((it) => ['Container', [it.name, ' ', h('span.chip', {}, it.image)]]);
  const conditions = list(status?.conditions)
    .map((it) => h('span.chip', { title: it.message }, `${it.type}: ${it.status}`));
  /** @type {Fact[]} */
  const entries = [
    ...columns,
    ...containers,
    ['Rollout', key.kind === 'App' && status?.runs?.[0]?.canary],
    ['Created', metadata.creationTimestamp && `${age(Date.parse(metadata.creationTimestamp) / 1000)} ago`],
    ['Owner', list(metadata.ownerReferences).map(owner)],
    ['Keys', ['Secret', 'ConfigMap'].includes(key.kind) && Object.keys(object.data ?? {}).join(', ')],
    ['Selector', key.kind === 'Service' && chips(spec?.selector)],
    ['Labels', chips(metadata.labels)],
    ['Conditions', conditions],
  ];
  const present = entries.filter(([, value]) => value && value.length);
  return h('dl.facts', {}, present.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)]));
}

/**
 * Explaining reads logs and may probe a port, so it is repeated only rarely, or when `version` changes.
 * @param {Key} key
 * @param {() => unknown} version
 * @param {AbortSignal} signal
 */
function diagnosisCard(key, version, signal) {
  const body = h('div', {}, loading());
  const element = card('Diagnosis', null, body);
  poll('causes', key, { every: 30_000, signal, version }, (data, error) => {
    const none = store.cluster.isLoaded ? empty('No diagnosis', 'This object is not among those examined.') : loading();
    update(body, data?.chains.length ? data.chains.map(causeChain) : error ? failure(error) : none);
    element.hidden = !MAPPED.includes(key.kind) && !data?.chains.length;
  });
  element.hidden = !MAPPED.includes(key.kind);
  return element;
}

/** @param {Subject} subject @param {AbortSignal} signal */
export function summaryTab(subject, signal) {
  const { key } = subject;
  const details = h('div');
  subject.onChange(() => {
    update(details, subject.object ? facts(key, subject.object) : subject.error ? failure(subject.error) : loading());
  });
  let healths = '';
  const [map, autoscalers] = [h('div.map-frame', {}, loading()), h('div.contents')];
  if (MAPPED.includes(key.kind)) {
    poll('map', key, { every: 5000, signal, version: () => store.version }, (graph, error) => {
      healths = String(graph?.nodes.map(({ health }) => health));
      update(autoscalers, graph?.autoscalers.map(autoscalerCard));
      const nothing = store.cluster.isLoaded ? empty('Nothing to show') : loading();
      if (graph?.nodes.length) update(map, appMap(graph, key));
      else update(map, error ? failure(error) : nothing);
    });
  }
  const version = () => `${healths} ${store.rows.get(idOf(key))?.health} ${store.cluster.isLoaded}`;
  const diagnosis = diagnosisCard(key, version, signal);
  const app = key.kind === 'App' ? appCards(subject, signal) : undefined;
  const claim = key.kind === 'PersistentVolumeClaim' && claimCard(subject, signal);
  const stranded = key.kind === 'Node' && strandedClaimsCard(subject, signal);
  const isMapped = MAPPED.includes(key.kind);
  return h(isMapped ? 'div.split.mapped' : 'div.split', {}, isMapped && card('Map', null, map),
    h('div.stack', {}, app?.objects, claim, stranded, autoscalers, card('Details', null, details)),
    h('div.stack', {}, diagnosis, app?.releases, MEASURED.includes(key.kind) && usageCard(key, signal)));
}
