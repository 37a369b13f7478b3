// Retry, roll back, suspend and resume an App, and the difference between two of its releases.

import { asError, get, post } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { shortRevision } from '../lib/format.js';
import { confirmAction } from './dialog.js';
import { differences } from './differences.js';
import { toast } from './states.js';

/** @import {Child, KubeObject, ObjectChange, Params, Release} from '../../types.js' */

/** @param {KubeObject} app @param {Params} params @param {string} done */
async function send({ metadata: { namespace, name, uid } }, params, done) {
  await post('app', { namespace, name, uid, ...params });
  toast(`${done} ${name}`);
}

/**
 * @param {KubeObject} app
 * @param {{verb: string, text: string, extra?: Child, params: Params, done: string}} action
 */
function ask(app, { verb, text, extra, params, done }) {
  confirmAction({
    title: `${verb} App ${app.metadata.name}?`,
    body: [h('p.muted', {}, `Namespace ${app.metadata.namespace}`), h('p', {}, text), extra],
    verb,
    run: () => send(app, params, done),
  });
}

/** @param {ObjectChange[]} objects */
export function releaseChanges(objects) {
  /** @param {ObjectChange} change */
  const entry = ({ title, action, before, after }) => h('div', {},
    h('h3', {}, title, ' ', h('span.muted', {}, action)),
    before === null || after === null ? h('p.muted', {}, 'The difference is too large to show.')
      : differences(before, after, 'Only hidden values differ.'));
  return h('div.release-changes', {}, objects.length ? objects.map(entry) : h('p.muted', {}, 'No object differs.'));
}

/** Shows what the rollback would change, and asks. @param {KubeObject} app @param {Release} release */
export async function rollBackApp(app, release) {
  const { namespace, name } = app.metadata;
  const next = app.spec?.promoteOnly ? 'promotion' : 'commit';
  try {
    const { objects } = await get('app-changes', { namespace, name, release: release.id });
    ask(app, {
      verb: 'Roll back', done: 'Rolling back', params: { verb: 'rollback', release: release.id },
      text: `${shortRevision(release.revision)} is deployed until the next ${next}. A rollback undoes no migration.`,
      extra: releaseChanges(objects),
    });
  } catch (error) {
    toast(asError(error).message);
  }
}

/** @param {KubeObject} app */
const retry = (app) => ask(app, {
  verb: 'Retry', done: 'Retrying', params: { verb: 'retry' },
  text: app.spec?.promoteOnly ? 'The last promotion is deployed again, or after a rollback the live revision.'
    : app.status?.held ? 'The newest revision is deployed again. This ends the rollback.'
    : 'The source is polled now, and its newest revision is deployed, even if it has failed or is live.',
});

/** @param {KubeObject} app */
const suspend = (app) => ask(app, {
  verb: 'Suspend', done: 'Suspended', params: { verb: 'suspend' },
  text: 'It stops polling, deploying and correcting drift. The live version keeps running.',
});

/** @param {KubeObject} app */
const resume = (app) => ask(app, {
  verb: 'Resume', done: 'Resumed', params: { verb: 'resume' },
  text: 'It deploys new commits again, and undoes changes that were made to its objects meanwhile.',
});

/** @param {KubeObject} app */
export function appButtons(app) {
  if (app.metadata.deletionTimestamp) return [];
  if (app.spec?.suspend) return [h('button', { onclick: () => resume(app) }, 'Resume')];
  return [
    h('button', { onclick: () => retry(app) }, 'Retry'),
    h('button', { onclick: () => suspend(app) }, 'Suspend'),
  ];
}
