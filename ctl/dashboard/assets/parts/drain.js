// The dialog that drains a node: it shows the plan, and then the progress.

import { asError, get, post } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { count } from '../lib/format.js';
import { confirmAction } from './dialog.js';
import { healthIcon } from './health.js';
import { failure, loading, toast } from './states.js';

/** @import {DrainedPod, Health, KubeObject} from '../../types.js' */

const RETRY = 2000;
/** The Pods that hold up a drain come first. @type {Record<DrainedPod['state'], [Health, string]>} */
const STATES = {
  refuse: ['broken', 'Blocks the drain'],
  wait: ['degraded', 'Waiting'],
  terminating: ['progressing', 'Terminating'],
  evict: ['progressing', 'Will be evicted'],
  stay: ['notice', 'Stays'],
};

/** @param {DrainedPod[]} pods */
const podList = (pods) => Object.entries(STATES).map(([state, [health, label]]) =>
  pods.filter((pod) => pod.state === state).map(({ name, reason }) => h('div.cause', {}, healthIcon(health),
    h('div', {}, h('span.name', {}, name), h('div.muted', {}, label, reason && `: ${reason}`)))));

/** @param {KubeObject} node */
export function drain({ metadata: { name, uid } }) {
  const list = h('div.drained', { role: 'status' }, loading());
  const onchange = () => isEvicting || preview();
  const [force, deleteLocalData] = [0, 1].map(() => h('input', { type: 'checkbox', onchange }));
  let [latest, isEvicting] = [0, false];
  async function plan() {
    const own = ++latest;
    const { pods } = await get('drain', { name, force: force.checked, deleteLocalData: deleteLocalData.checked });
    if (own === latest) update(list, pods.length ? podList(pods) : h('p.muted', {}, 'The node has no Pods.'));
    return pods;
  }
  const preview = () => plan().catch((error) => update(list, failure(asError(error))));
  /** @param {DrainedPod[]} pods @param {string} outcome */
  function check(pods, outcome) {
    const refused = pods.filter(({ state }) => state === 'refuse').length;
    if (refused) throw new Error(`${count(refused, 'Pod')} cannot be evicted. ${outcome}`);
    return pods;
  }
  async function run() {
    check(await plan(), 'Nothing was changed.');
    if (!list.isConnected) return;
    await post('action', { api: 'v1', resource: 'nodes', name, uid, verb: 'cordon' });
    // A Pod may have arrived before the cordon.
    const pods = check(await plan(), 'The node stays cordoned.');
    const uids = pods.filter(({ state }) => state === 'evict').map((pod) => pod.uid);
    while (list.isConnected) {
      const left = (await post('drain', { name }, uids)).pods;
      if (!left.length) return toast(`Drained ${name}`);
      update(list, podList(left));
      check(left, 'The node stays cordoned.');
      await new Promise((resolve) => setTimeout(resolve, RETRY));
    }
    toast(`Stopped draining ${name}. It stays cordoned.`);
  }
  confirmAction({
    title: `Drain Node ${name}?`, verb: 'Drain', isDangerous: true,
    run() {
      isEvicting = true;
      return run().finally(() => (isEvicting = false));
    },
    body: [
      h('p', {}, 'The node is cordoned, and its Pods are evicted as their disruption budgets allow. ',
        'Keep this dialog open until they are gone.'),
      h('p.muted', {}, 'A Pod with a local-path claim then waits for this node. To move its claim too, run ',
        h('code', {}, `cox drain ${name} --surge --with-volumes`), ' instead.'),
      h('label.check', {}, force, 'Also evict Pods without a controller'),
      h('label.check', {}, deleteLocalData, 'Also evict Pods with emptyDir data'),
      list,
    ],
  });
  preview();
}
