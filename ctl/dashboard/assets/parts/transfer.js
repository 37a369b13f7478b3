// Follows a claim's move or failover, which the servers perform.

import { asError, get, post } from '../lib/api.js';
import { memory } from '../lib/format.js';

const POLL = 500;
/** How many polls in a row may fail, or find that no server has taken up the request. */
const MAX_IDLE_POLLS = 120;

/** Unlike `pause`, it also ends while the tab is hidden. @param {number} milliseconds */
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/**
 * Resolves when the transfer is done, or with nothing once `isWanted` is false. Throws a refusal's text.
 * @param {{volume?: string, id?: string}} request
 * @param {{isWanted: () => boolean, show: (status: string) => void}} viewer
 */
export async function followTransfer({ volume, id }, { isWanted, show }) {
  for (let idle = 0; isWanted(); await sleep(POLL)) {
    const progress = await get('transfer', { volume, id }).catch(asError);
    if (progress instanceof Error) {
      if (++idle < MAX_IDLE_POLLS) continue;
      throw new Error(`it cannot be followed, and may still be under way: ${progress.message}`);
    }
    if (progress.state === 'done') return progress;
    if (progress.state === 'failed') throw new Error(progress.error);
    if (progress.state === 'running') {
      const { note, received, total } = progress;
      const copied = received && `${memory(received)} of ${memory(Math.max(received, total))}`;
      show([note, copied].filter(Boolean).join(', '));
      idle = 0;
    } else if (++idle >= MAX_IDLE_POLLS) {
      await post('cancel-transfer', { volume, id });
      throw new Error('no server has taken up the request; upgrade cox on all servers');
    }
  }
  return undefined;
}
