// The card of a workload's autoscaler, which is all that explains why a sleeping app has no Pods.

import { h } from '../lib/dom.js';
import { age, cellText } from '../lib/format.js';
import { objectLink } from '../lib/router.js';
import { keyOf } from '../lib/store.js';
import { healthBadge } from './health.js';
import { card } from './states.js';

/** @import {Autoscaler, Child} from '../../types.js' */

/** @param {Autoscaler} autoscaler */
export function autoscalerCard({ id, health, workload, isAsleep, lastScaled, cells }) {
  const [key, target] = [keyOf(id), keyOf(workload)];
  /** @type {[string, Child][]} */
  const facts = [
    ['Name', h('a.link', { href: objectLink(key) }, key.name)],
    ['Scales', `${target.kind} ${target.name}, from ${cellText(cells.MinPods)} to ${cellText(cells.MaxPods)} replicas`],
    ['Replicas', [isAsleep ? '0, asleep' : cellText(cells.Replicas),
      lastScaled && h('span.muted', {}, ` (scaled ${age(lastScaled)} ago)`)]],
    ['Metrics', cellText(cells.Targets)],
  ];
  return card('Autoscaler', h('span.total', {}, healthBadge(health)),
    h('dl.facts', {}, facts.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)])));
}
