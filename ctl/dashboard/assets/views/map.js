// The map of an app, in columns from Gateway or Ingress to node.

import { h, svg } from '../lib/dom.js';
import { cellText, number } from '../lib/format.js';
import { GATEWAY, ROUTES, shortKind } from '../lib/kinds.js';
import { objectLink } from '../lib/router.js';
import { idOf, isProblem, keyOf, store } from '../lib/store.js';
import { healthIcon, healthLabel, rank } from '../parts/health.js';

/** @import {Graph, Health, Key} from '../../types.js' */
/** @typedef {Key & {id: string, health: Health, label?: string}} MapNode */
/** @typedef {{nodes: MapNode[], health: Health, x: number, y: number}} Box It has one node, or the rest of a column. */
/** @typedef {{title: string, total: number, boxes: Box[], x: number}} MapColumn */

const CLAIM = 'PersistentVolumeClaim';
const COLUMNS = [GATEWAY, 'Route', 'Service', 'CronJob', 'Workload', 'Pod', CLAIM, 'Node'];
/** A column with more boxes shows the least healthy ones, and one box for the rest. */
const MAX_BOXES = 8;
const [BOX_HEIGHT, PITCH, HEADING, MIN_COLUMN_WIDTH] = [52, 64, 28, 136];
/** The gap between columns, as a share of a box's width. */
const GAP = 0.2;
/** Added before the nodes, where edges cross. */
const NODE_GAP = 0.25;

/** @param {MapNode} node */
function subtitle({ id, kind, health }) {
  const cells = store.rows.get(id)?.cells ?? {};
  const ready = kind === 'DaemonSet' ? `${cells.Ready}/${cells.Desired}` : cells.Ready;
  const own = cells.Status ?? cells.Hosts ?? cells['Port(s)'] ?? cells.Schedule ?? cells.storage;
  return cellText(own) || (cells.Ready === undefined ? healthLabel(health) : `${ready} ready`);
}

/**
 * Groups the nodes into columns of boxes, whose positions are still to be set.
 * @param {MapNode[]} nodes
 * @param {string} ownId
 * @returns {MapColumn[]}
 */
function arrange(nodes, ownId) {
  const groups = Map.groupBy(nodes, ({ kind }) => {
    if (kind === 'Ingress' || ROUTES.includes(kind)) return 'Route';
    return COLUMNS.includes(kind) ? kind : 'Workload';
  });
  /** @param {MapNode} node */
  const weight = (node) => (node.id === ownId ? 9 : rank(node.health));
  return COLUMNS.flatMap((name) => {
    const members = groups.get(name);
    if (!members) return [];
    const kinds = new Set(members.map(({ kind }) => kind));
    const title = name === CLAIM ? 'Claim' : kinds.size === 1 ? shortKind(members[0].kind) : name;
    if (members.length > MAX_BOXES) members.sort((a, b) => weight(b) - weight(a));
    const boxes = members.slice(0, MAX_BOXES).map((node, index) => ({
      nodes: index < MAX_BOXES - 1 ? [node] : members.slice(index), health: node.health, x: 0, y: 0,
    }));
    return { title, total: members.length, boxes, x: 0 };
  });
}

/** @param {Graph} graph @param {Key} key The object whose page this is. */
export function appMap(graph, key) {
  /** @type {MapNode[]} */
  const nodes = graph.nodes.map((node) => ({ ...node, ...keyOf(node.id) }));
  // Within a workload, Pods are in the order of their nodes, so that fewer edges cross.
  /** @param {MapNode} node */
  const order = ({ id, kind, name }) =>
    (kind === 'Pod' ? `${name.slice(0, name.lastIndexOf('-'))} ${store.rows.get(id)?.cells.Node} ${name}` : name);
  const columns = arrange(nodes.toSorted((a, b) => (order(a) < order(b) ? -1 : 1)), idOf(key));
  // Horizontal positions are percentages, so the map fills its card without being measured.
  const slots = Math.max(3, columns.length);
  const width = 100 / (slots + GAP * (slots - 1) + NODE_GAP);
  const tallest = Math.max(...columns.map(({ boxes }) => boxes.length));
  columns.forEach((column, index) => {
    column.x = width * (index * (1 + GAP) + (column.title === 'Node' ? NODE_GAP : 0));
    const top = HEADING + ((tallest - column.boxes.length) * PITCH) / 2;
    column.boxes.forEach((box, row) => Object.assign(box, { x: column.x, y: top + row * PITCH }));
  });
  const boxOf = new Map(columns.flatMap(({ boxes }) => boxes).flatMap((box) => box.nodes.map((node) => [node, box])));
  /** The class of each path. @type {Map<string, string>} */
  const edges = new Map();
  for (const [from, to] of graph.edges.map((ends) => ends.map((end) => nodes[end]))) {
    // Pods of one workload differ only at the end of their names.
    if (to.kind === 'Pod' && to.name.startsWith(`${from.name}-`) && to.name.length > 14) {
      to.label = `…${to.name.slice(to.name.lastIndexOf('-') + 1)}`;
    }
    const [left, right] = [boxOf.get(from), boxOf.get(to)];
    if (!left || !right) continue;
    const [x1, y1, x2, y2] = [left.x + width, left.y + BOX_HEIGHT / 2, right.x, right.y + BOX_HEIGHT / 2];
    const middle = (x1 + x2) / 2;
    edges.set(`M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`, isProblem(right) ? right.health : '');
  }
  /** @param {{x: number, y?: number}} position */
  const place = ({ x, y = 0 }) => ({ left: `${x}%`, top: `${y}px`, width: `${width}%` });
  /** @param {Box} box */
  function draw(box) {
    const { nodes: [node], health } = box;
    const rest = box.nodes.length > 1 && box.nodes;
    const [name, text] = rest
      ? [`${number(rest.length)} more`, `${number(rest.filter(isProblem).length)} unhealthy`]
      : [node.label ?? node.name, subtitle(node)];
    const attributes = {
      href: rest ? objectLink(key, 'pods') : objectLink(node), style: place(box),
      title: !rest && `${shortKind(node.kind)} ${node.name}: ${text}`,
      'aria-current': !rest && node.id === idOf(key) && 'true',
    };
    return h(`a.box.${health}`, attributes, healthIcon(health), h('span.name', {}, name), h('span.sub', {}, text));
  }
  const height = HEADING + (tallest - 1) * PITCH + BOX_HEIGHT;
  const style = { height: `${height}px`, minWidth: `${slots * MIN_COLUMN_WIDTH}px` };
  // By this, layout.css decides whether the map fits beside the diagnosis.
  return h('div.map', { style, 'data-columns': slots },
    svg('svg', { class: 'edges', viewBox: `0 0 100 ${height}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      [...edges].map(([d, health]) => svg('path', { d, class: health }))),
    columns.map((column) => [
      h('h3', { style: place(column) }, column.title, column.total > 1 && ` × ${number(column.total)}`),
      column.boxes.map(draw),
    ]));
}
