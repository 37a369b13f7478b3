// The dialog that drains a node: it shows the plan, then the progress, and at last the apps that are down.

import { ApiError, asError, get, post } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { confirmAction, showResult } from './dialog.js';
import { healthIcon } from './health.js';
import { failure, loading, toast, warnings } from './states.js';
import { followTransfer, sleep } from './transfer.js';

/** @import {ClaimMove, DrainedPod, Health, Key, KubeObject} from '../../types.js' */

const RETRY = 2000;
/** How often the apps are checked after the evictions, so that replacements have a moment to start. */
const CHECKS = 3;
const STOPPED_PODS = 'The node stays cordoned, and Pods may have been evicted or moved.';
/** What holds up a drain comes first. @type {Record<DrainedPod['state'], [Health, string]>} */
const STATES = {
  refuse: ['broken', 'Blocks the drain'],
  down: ['broken', 'Its app stays down'],
  wait: ['degraded', 'Waiting'],
  terminating: ['progressing', 'Terminating'],
  move: ['progressing', 'Moves'],
  evict: ['progressing', 'Will be evicted'],
  affected: ['degraded', 'Affected'],
  stay: ['notice', 'Stays'],
};

/** @param {DrainedPod[]} pods */
const podList = (pods) => Object.entries(STATES).map(([state, [health, label]]) =>
  pods.filter((pod) => pod.state === state).map(({ name, reason }) => h('div.cause', {}, healthIcon(health),
    h('div', {}, h('span.name', {}, name), h('div.muted', {}, label, reason && `: ${reason}`)))));

/** @param {DrainedPod[]} pods */
function requireEvictable(pods) {
  const refused = pods.filter(({ state }) => state === 'refuse').length;
  if (refused) throw new Error(`${count(refused, 'Pod')} cannot be evicted`);
}

/** One dialog's drain. It stops when `list` leaves the page. */
class Drain {
  /** What it has changed so far, in all attempts. */
  outcome = 'Nothing was changed.';
  /** The workloads that served before, as JSON. @type {Set<string>} */
  served = new Set();
  /** The warnings of its moves. @type {string[]} */
  notes = [];

  /** @param {string} name The node. @param {HTMLElement} list */
  constructor(name, list) {
    this.name = name;
    this.list = list;
  }

  /** @param {string | undefined} uid The Node's. */
  async cordon(uid) {
    const before = this.outcome;
    const record = (/** @type {string} */ text) => (this.outcome = before === STOPPED_PODS ? before : text);
    await post('action', { api: 'v1', resource: 'nodes', name: this.name, uid, verb: 'cordon' }).catch((error) => {
      const isRefused = error instanceof ApiError && error.status >= 400 && error.status < 500;
      if (!isRefused) record('The node may be cordoned.');
      throw error;
    });
    record('The node stays cordoned.');
  }

  /** Resolves with whether the Pods are gone. @param {string[]} uids */
  async evict(uids) {
    while (this.list.isConnected) {
      if (!uids.length) return true;
      this.outcome = STOPPED_PODS;
      const { pods } = await post('drain', { name: this.name }, uids);
      if (!pods.length) return true;
      update(this.list, podList(pods));
      requireEvictable(pods);
      await sleep(RETRY);
    }
    return false;
  }

  /** @param {ClaimMove} move @param {string} claim */
  async move({ namespace, node, turns }, claim) {
    const name = `${namespace}/${claim}`;
    /** @param {DrainedPod['state']} state @param {string} reason */
    const show = (state, reason) => update(this.list, podList([{ uid: '', name, state, reason }]));
    while (this.list.isConnected) {
      const { volume, id, waiting } = await post('transfer', { goal: 'drain', namespace, claim, node }, turns);
      if (waiting) {
        show('wait', waiting);
        await sleep(RETRY);
        continue;
      }
      if (!id) return;
      this.outcome = STOPPED_PODS;
      show('move', `to ${node}`);
      const done = await followTransfer({ volume, id },
        { isWanted: () => this.list.isConnected, show: (status) => show('move', `to ${node}; ${status}`) });
      if (done) this.notes.push(...done.warnings.map((warning) => `Claim ${name}: ${warning}`));
      else await post('cancel-transfer', { volume, id });
      return;
    }
  }

  /**
   * Resolves with whether the node is drained.
   * @param {{pods: DrainedPod[], moves: ClaimMove[], serving: Key[]}} plan
   */
  async perform({ pods, moves, serving }) {
    serving.forEach((workload) => this.served.add(JSON.stringify(workload)));
    for (const move of moves) {
      await this.evict(move.unmanaged);
      for (const claim of move.claims) {
        await this.move(move, claim).catch((error) => {
          throw new Error(`Cannot move claim ${move.namespace}/${claim} to ${move.node}: ${asError(error).message}`);
        });
      }
    }
    return this.evict(pods.filter(({ uid, state }) => uid && state !== 'stay').map(({ uid }) => uid));
  }

  /** A line for each app that served before and does not now. */
  async outages() {
    const workloads = [...this.served].map((text) => /** @type {Key} */ (JSON.parse(text)));
    for (let check = 1; ; check++) {
      const found = await post('outages', {}, workloads).catch(asError);
      if (found instanceof Error) return [`It is unknown whether all apps are up: ${found.message}`];
      const lines = found.down.map((app) => `${app} is down: it has no ready Pod.`);
      if (!lines.length || check === CHECKS) return lines;
      await sleep(RETRY);
    }
  }

  /** @param {boolean} isDrained */
  async conclude(isDrained) {
    if (!isDrained) return toast(`Stopped draining ${this.name}. ${this.outcome}`);
    update(this.list, h('p.muted', {}, 'Checking the apps…'));
    const outages = await this.outages();
    if (!outages.length && !this.notes.length) return toast(`Drained ${this.name}`);
    return showResult(`Drained ${this.name}, with warnings`, [
      warnings([...outages, ...this.notes]),
      outages.length > 0 && h('p', {}, 'An app that no other node fits stays down until you uncordon this one.'),
    ]);
  }
}

/** @param {KubeObject} node */
export function drain({ metadata: { name, uid } }) {
  const list = h('div.drained', { role: 'status' }, loading());
  const onchange = () => isRunning || preview();
  const [force, deleteLocalData, withVolumes] = [0, 1, 2].map(() => h('input', { type: 'checkbox', onchange }));
  const [allowDowntime, state] = [h('input', { type: 'checkbox' }), new Drain(name, list)];
  let [latest, isRunning] = [0, false];
  async function plan() {
    const own = ++latest;
    const flags = { force: force.checked, deleteLocalData: deleteLocalData.checked, withVolumes: withVolumes.checked };
    const planned = await get('drain', { name, ...flags }).catch((error) => {
      if (own === latest) update(list, failure(asError(error)));
      throw error;
    });
    const entries = planned.pods.length ? podList(planned.pods) : h('p.muted', {}, 'The node has no Pods.');
    if (own === latest) update(list, warnings(planned.warnings), entries);
    return planned;
  }
  // The list shows the error.
  const preview = () => plan().catch(() => {});
  async function checkedPlan() {
    const planned = await plan();
    requireEvictable(planned.pods);
    if (!allowDowntime.checked && planned.pods.some((entry) => entry.state === 'down')) {
      throw new Error('An app would stay down. Move its claims, make room on another node, or accept the downtime');
    }
    return planned;
  }
  async function run() {
    await checkedPlan();
    if (!list.isConnected) return;
    await state.cordon(uid);
    // A Pod may have arrived before the cordon.
    await state.conclude(await state.perform(await checkedPlan()));
  }
  confirmAction({
    title: `Drain Node ${name}?`, verb: 'Drain', isDangerous: true,
    run() {
      isRunning = true;
      return run().catch((error) => {
        throw new Error(`${asError(error).message}. ${state.outcome}`);
      }).finally(() => (isRunning = false));
    },
    body: [
      h('p', {}, 'The node is cordoned, its claims with a standby move, and its Pods are evicted as their disruption ',
        'budgets allow. Keep this dialog open until they are gone.'),
      h('p.muted', {}, 'To start replacements first, run ', h('code', {}, `cox drain ${name} --surge`), ' instead.'),
      h('label.check', {}, withVolumes, 'Move all local-path claims'),
      h('label.check', {}, allowDowntime, 'Drain even if an app stays down'),
      h('label.check', {}, force, 'Also evict Pods without a controller'),
      h('label.check', {}, deleteLocalData, 'Also evict Pods with emptyDir data'),
      list,
    ],
  });
  preview();
}
