// The claims, by what the loss of their node would cost.

import { h, update } from '../lib/dom.js';
import { age, count, memory, number } from '../lib/format.js';
import { link, objectLink } from '../lib/router.js';
import { isProblem, keyOf, store, subscribe } from '../lib/store.js';
import { followClaims, lossOf, standbyOf } from '../parts/claim.js';
import { flexible } from '../parts/columns.js';
import { healthBar, healthIcon, rank } from '../parts/health.js';
import { empty, failure, loading, meter, page, warnings } from '../parts/states.js';
import { table } from '../parts/table.js';

/** @import {Child, Claim, Health, Key} from '../../types.js' */
/** @import {View} from '../lib/router.js' */
/** @import {Statement} from '../parts/claim.js' */
/** @import {Column, Table} from '../parts/table.js' */
/** @typedef {Claim & Key & {health: Health, labels: Record<string, string>}} ClaimRow */

const LOSS = 'Lost with its node';
/** From least to worst. */
const LOSSES = ['empty', 'standby', 'external', 'backup', 'unknown', 'everything'];
/** The nodes with the most to lose get a tile. */
const MAX_TILES = 5;

/** @param {Child} first @param {Child} second @param {Health | false} [health] */
const twoLines = (first, second, health) => h('div.status', {},
  health && healthIcon(health), h('div.pair', {}, h('div', {}, first), second && h('div.second', {}, second)));

/**
 * @param {string} title
 * @param {string} width
 * @param {(row: ClaimRow) => Statement} state
 * @returns {Column<ClaimRow>}
 */
const stated = (title, width, state) => ({
  title, width, isSearched: true,
  text: (row) => [state(row).text, state(row).note].filter(Boolean).join(', '),
  show(row) {
    const { text, note, health } = state(row);
    return twoLines(['None', 'Unknown'].includes(text) && !health ? h('span.muted', {}, text) : text, note, health);
  },
});

/** @param {ClaimRow} row @returns {Statement} */
function appOf({ workloads, pods }) {
  if (!workloads?.length) return { text: workloads ? 'None' : 'Unknown' };
  const keys = workloads.map(keyOf);
  const kinds = [...new Set(keys.map(({ kind }) => kind))].join(', ');
  return { text: keys.map(({ name }) => name).join(', '), note: pods?.length ? kinds : `${kinds}, no Pod` };
}

/** @param {ClaimRow} row @returns {Statement} */
function backupOf({ lastBackup, isLocal, isBound }) {
  return { text: lastBackup ? `${age(lastBackup)} ago` : isLocal || !isBound ? 'None' : 'Unknown' };
}

/** Ages are left out, so that rows do not swap places with each update of a copy. @param {ClaimRow} row */
const severity = (row) => 10 * LOSSES.indexOf(row.loss) + rank(lossOf(row).health);

/** @type {Column<ClaimRow>[]} */
const COLUMNS = [
  {
    title: 'Claim', width: flexible(140, 1.6), text: (row) => row.name,
    show: (row) => twoLines(h('span.name', {}, row.name), row.namespace, isProblem(row) && row.health),
  },
  stated('App', flexible(140, 1.3), appOf),
  stated('Node', flexible(90, 0.8), ({ node, isBound }) => ({ text: node ?? (isBound ? 'Unknown' : 'None') })),
  {
    title: 'Used', width: flexible(170, 1.3), text: () => '', order: ({ used, size }) => (used ?? 0) / (size || 1),
    show: ({ used, size }) => meter(used ?? undefined, size ?? undefined, memory),
  },
  { ...stated('Standby', flexible(140, 1.2), standbyOf), order: ({ standby }) => standby?.ageSeconds ?? 2 ** 53 },
  { ...stated('Last backup', '100px', backupOf), order: ({ lastBackup }) => -(lastBackup ?? 0) },
  { ...stated(LOSS, flexible(190, 1.4), lossOf), order: severity },
];

/** @param {ClaimRow[]} rows */
function nodeTiles(rows) {
  const nodes = [...Map.groupBy(rows.filter((row) => row.node && row.isBound), (row) => row.node ?? '')];
  const total = (/** @type {ClaimRow[]} */ own) => own.filter(({ loss }) => loss === 'everything').length;
  nodes.sort(([a, first], [b, second]) => total(second) - total(first) || a.localeCompare(b));
  return nodes.slice(0, MAX_TILES).map(([node, own]) => {
    const healths = [...Map.groupBy(own, (row) => lossOf(row).health)];
    const unknown = own.filter((row) => lossOf(row).health === 'unknown').length;
    const verdict = total(own) ? h('span.degraded', {}, `${number(total(own))} without a copy`)
      : h('span.muted', {}, unknown ? `${number(unknown)} unknown` : 'Each has a copy');
    return h('a.card.tile', { href: link(['storage'], { filter: `node=${node}` }) },
      h('span.muted', {}, `On ${node}`), h('div.figure', {}, h('strong', {}, count(own.length, 'claim')), verdict),
      healthBar(healths.map(([health, { length }]) => [health, length])));
  });
}

/** @type {View} */
export function storageView({ namespace, filter }, signal) {
  /** @type {Table<ClaimRow>} */
  const list = table({ label: 'Claims', href: (row) => objectLink(row), filter, signal, sortBy: LOSS });
  const [tiles, stale] = [h('div.tiles.storage'), h('div.card.storage')];
  /** @type {[claims?: Claim[], error?: Error]} */
  let [claims, error] = [];
  function draw() {
    const rows = (claims ?? []).map((claim) => {
      const { health = 'unknown', labels } = store.rows.get(claim.id) ?? {};
      return { ...claim, ...keyOf(claim.id), health, labels: { ...labels, node: claim.node ?? '' } };
    });
    const none = claims ? empty('No claims', 'An app keeps its data in a PersistentVolumeClaim.') : loading();
    const unread = rows.flatMap(({ standbyError }) => standbyError ?? []).map((why) => `Standbys are unknown: ${why}`);
    update(stale, warnings(claims && error ? [`Not current: ${error.message}`] : unread));
    update(tiles, nodeTiles(rows));
    list.set(COLUMNS, rows, error ? failure(error) : none);
  }
  followClaims({ namespace }, { signal }, (...latest) => {
    [claims, error] = latest;
    draw();
  });
  subscribe(signal, draw);
  return page('Storage', stale, tiles, list.element);
}
