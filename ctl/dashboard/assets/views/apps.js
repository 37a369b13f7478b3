// The Apps, and one App's runs with their logs and changes.

import { asError, get } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { age, duration, memory, shortRevision } from '../lib/format.js';
import { poll } from '../lib/poll.js';
import { objectLink } from '../lib/router.js';
import { idOf, store } from '../lib/store.js';
import { releaseChanges } from '../parts/app-actions.js';
import { AGE, NAME, NAMESPACE, flexible } from '../parts/columns.js';
import { healthIcon, rank } from '../parts/health.js';
import { copyButton, empty, failure, loading, page, warnings } from '../parts/states.js';
import { table } from '../parts/table.js';

/** @import {App, AppRun, Child, Health, Responses} from '../../types.js' */
/** @import {View} from '../lib/router.js' */
/** @import {Column, Table} from '../parts/table.js' */
/** @import {Subject} from './object.js' */
/** @typedef {App & {id: string, kind: string}} AppRow */
/** @typedef {'log' | 'changes'} Part What a run can show. */

const label = (/** @type {App} */ { state }) => state.replace(/^./, (first) => first.toUpperCase());

/** @type {Column<AppRow>[]} */
const COLUMNS = [
  {
    title: 'Status', width: '140px', isSearched: true, text: label,
    show: (row) => h('span.status', {}, healthIcon(row.health), h('span', {}, label(row))),
    order: (row) => rank(row.health),
  },
  { title: 'Live', width: '100px', text: (row) => shortRevision(row.live) },
  { title: 'Problem', width: flexible(160, 3), text: (row) => row.problem },
  { title: 'Source', width: flexible(160, 2), text: (row) => row.source },
  AGE,
];

/** @param {boolean} isForbidden */
function noApps(isForbidden) {
  const command = 'cox app create NAME --repo URL';
  if (isForbidden) return empty('No Apps to show', 'You may not list Apps here.');
  return empty('No Apps', ['An App deploys each commit of a repository: ', h('code', {}, command),
    copyButton(() => command)]);
}

/** @type {View} */
export function appsView({ namespace, filter }, signal) {
  /** @type {Table<AppRow>} */
  const list = table({ label: 'Apps', href: (row) => objectLink(row), filter, signal });
  const scope = () => store.cluster.namespace || namespace;
  poll('apps', () => ({ namespace: scope() }), { every: 3000, signal, version: scope }, (data, error) => {
    const rows = (data?.apps ?? []).map((app) => ({ ...app, kind: 'App', id: idOf({ ...app, kind: 'App' }) }));
    list.set([NAME, ...(scope() ? [] : [NAMESPACE]), ...COLUMNS], rows,
      error ? failure(error) : noApps(data?.isForbidden ?? false),
      rows.length > 0 && error !== undefined && `not current: ${error.message}`);
  });
  return page('Apps', list.element);
}

/** @type {Record<string, [Health, string] | undefined>} */
const OUTCOMES = {
  Running: ['progressing', 'Running'],
  Live: ['healthy', 'Live'],
  Failed: ['broken', 'Failed'],
  RolledBack: ['degraded', 'Rolled back'],
};

/** Why a run started, unless that was a new revision. @type {Record<string, string | undefined>} */
const TRIGGERS = {
  Spec: 'the spec changed',
  Retry: 'retried on request',
  Rollback: 'rolled back to on request',
  Rebuild: 'its image was lost',
};

/** A run's log, which the controller keeps in a ConfigMap. @param {Record<string, string | null>} parts */
function logText({ head, skipped, tail }) {
  const gap = Number(skipped) > 0 ? `\n[${memory(Number(skipped))} left out]\n` : '';
  return `${head ?? ''}${gap}${tail ?? ''}`;
}

/**
 * @param {AppRun} run @param {boolean} isHealthy Whether the App is.
 * @param {Child} buttons @param {Child} opened Its log or its changes, if one is open.
 */
function runEntry(run, isHealthy, buttons, opened) {
  const [tone, outcome] = OUTCOMES[run.outcome] ?? ['notice', run.outcome];
  // The live run is green only while the App is.
  const health = run.outcome === 'Live' && !isHealthy ? 'notice' : tone;
  const steps = (run.steps ?? []).map(({ step, milliseconds }) =>
    (milliseconds == null ? `${step}…` : `${step} ${duration(milliseconds / 1000)}`));
  const cause = run.promotedFrom && run.trigger === 'Spec' ? undefined : TRIGGERS[run.trigger ?? ''];
  const origin = run.promotedFrom && `promoted from ${run.promotedFrom}`;
  const remarks = [cause, origin, run.unchanged && 'unchanged, so nothing was applied', ...steps];
  return h('section.card.revision', {},
    h('header', {}, h('h2', {}, `Run ${run.number} · ${shortRevision(run.revision)}`),
      h(`span.badge.${health}`, {}, healthIcon(health), outcome),
      h('span.muted', {}, `${age(Date.parse(run.startedAt) / 1000)} ago`, run.subject && ` · ${run.subject}`),
      h('div.actions', {}, buttons)),
    warnings(run.warnings ?? []),
    run.canary && h('p', {}, run.canary),
    run.failure && h('p', {}, h('strong', {}, `Step ${run.failure.step} failed: `), run.failure.message),
    remarks.some(Boolean) && h('p.muted', {}, remarks.filter(Boolean).join(' · ')),
    opened);
}

/** @param {Subject} subject @param {AbortSignal} signal */
export function runsTab(subject, signal) {
  const [element, { namespace, name }] = [h('div.stack'), subject.key];
  /** @type {{number: number, part: Part, content: () => Child, closed: AbortController} | undefined} */
  let open;
  /** @type {Responses['app'] | undefined} */
  let overview;
  /** @param {number} number @param {Part} part */
  function toggle(number, part) {
    open?.closed.abort();
    const isOpen = open?.number === number && open.part === part;
    open = isOpen ? undefined : { number, part, content: loading, closed: new AbortController() };
    draw();
    if (!open) return;
    const [own, until] = [open, AbortSignal.any([signal, open.closed.signal])];
    /** @param {() => Child} content */
    const show = (content) => {
      own.content = content;
      draw();
    };
    if (part === 'changes') {
      get('app-changes', { namespace, name, run: number }, until).then(
        // Comparing long texts is slow, so it is not repeated for each draw.
        ({ objects }) => releaseChanges(objects), (error) => failure(asError(error)),
      ).then((result) => show(() => result.cloneNode(true)));
      return;
    }
    const params = { api: 'v1', resource: 'configmaps', namespace, name: `cox-app.${name}.run-${number}` };
    poll('object', params, { every: 2000, signal: until }, (data, error) => {
      const absent = error?.status === 404 ? 'This run has no log.' : error?.message;
      show(() => h('pre.run-log', {}, absent ?? logText(data?.object.data ?? {})));
    });
  }
  /** @param {AppRun} run */
  function entry(run) {
    const own = open?.number === run.number ? open : undefined;
    /** @param {Part} part */
    const button = (part) =>
      h('button', { onclick: () => toggle(run.number, part) }, `${own?.part === part ? 'Hide' : 'Show'} ${part}`);
    const hasChanges = own?.part === 'changes' || overview?.comparedRuns.includes(run.number);
    const isHealthy = store.rows.get(idOf(subject.key))?.health === 'healthy';
    return runEntry(run, isHealthy, [hasChanges && button('changes'), button('log')], own?.content());
  }
  function draw() {
    const runs = subject.object?.status?.runs ?? [];
    const none = subject.object ? empty('No runs yet') : subject.error ? failure(subject.error) : loading();
    const note = overview?.releasesError ? `Changes are not shown: ${overview.releasesError}`
      : 'Changes are shown for the last five good releases, and for the last one whose rollout failed.';
    update(element, runs.length === 0 ? none : [runs.map(entry), h('p.muted', {}, note)]);
  }
  const version = () => `${subject.object?.metadata.resourceVersion} ${store.rows.get(idOf(subject.key))?.health}`;
  poll('app', { namespace, name }, { every: 10_000, signal, version }, (data) => {
    overview = data;
    draw();
  });
  subject.onChange(draw);
  return element;
}
