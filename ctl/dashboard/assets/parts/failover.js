// The action that switches a claim to its standby copy, after its node or its disk is lost.

import { asError, post } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { span } from '../lib/format.js';
import { keyOf } from '../lib/store.js';
import { confirmAction, showResult } from './dialog.js';
import { toast, warnings } from './states.js';
import { followTransfer } from './transfer.js';

/** @import {Claim} from '../../types.js' */

/** @param {Claim} claim */
function failOver({ id, node, standby }) {
  const { namespace, name } = keyOf(id);
  const [status, seconds] = [h('p.muted', { role: 'status' }), standby?.lossSeconds ?? standby?.ageSeconds];
  const loss = seconds == null ? 'the writes since its last update' : `at most the last ${span(seconds)} of writes`;
  async function run() {
    const request = await post('transfer', { goal: 'failover', namespace, claim: name, node });
    const viewer = { isWanted: () => status.isConnected, show: (/** @type {string} */ text) => update(status, text) };
    const done = await followTransfer(request, viewer).catch((error) => {
      update(status);
      throw new Error(`Cannot fail over ${name}: ${asError(error).message}`);
    });
    if (!done) return toast(`The failover of ${name} continues`);
    const notes = [...done.warnings, ...done.strays.map((stray) => `Its Pod also needs claim ${stray}.`)];
    return notes.length ? showResult(`Failed over ${name}`, warnings(notes)) : toast(`Failed over ${name}`);
  }
  confirmAction({
    title: `Fail over claim ${name}?`, verb: 'Fail over', isDangerous: true, run,
    body: [
      h('p.muted', {}, `Namespace ${namespace}`),
      h('p', {}, `Its Pods start on ${standby?.node} from the standby copy, which lacks ${loss}. `,
        'Their other claims switch with it.'),
      h('p', {}, `Make sure that the app no longer runs on ${node}.`),
      warnings(standby?.obstacle ? [standby.obstacle] : []),
      status,
    ],
  });
}

/** Nothing if the claim has no copy that can be used. @param {Claim} claim */
export const failoverButton = (claim) => claim.standby?.reachable && claim.standby.phase !== 'Pending'
  && h('button', { type: 'button', onclick: () => failOver(claim) }, 'Fail over');
