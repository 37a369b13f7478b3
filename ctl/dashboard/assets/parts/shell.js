// The frame around every view: the menu, the namespace selector and the state of the connection.

import { h, update } from '../lib/dom.js';
import { number } from '../lib/format.js';
import { link, parseRoute } from '../lib/router.js';
import { isProblem, rowsOf, store, subscribe } from '../lib/store.js';
import { toggleTheme } from '../lib/theme.js';
import { openFinder } from './finder.js';
import { healthIcon } from './health.js';
import { icon } from './icons.js';
import { showShortcuts } from './keys.js';
import { PAGES, pageOfKind } from './pages.js';

/** @import {Health} from '../../types.js' */
/** @import {Route} from '../lib/router.js' */
/** @import {IconName} from './icons.js' */

/** @param {Route} route */
function menu(route) {
  const current = route.page === 'object' ? pageOfKind(route.parts[0])?.page ?? 'kinds' : route.page;
  return PAGES.map(({ page, title, kinds, polled }) => {
    const problems = rowsOf(polled ? [polled] : kinds, route.namespace).filter(isProblem).length;
    return h('a', { href: link([page]), title, 'aria-current': page === current && 'page' },
      icon(page), h('span.label', {}, title),
      problems > 0 && h('span.alarm', { title: `${problems} unhealthy`, 'aria-label': `${problems} unhealthy` },
        number(problems)));
  });
}

/** The health, a short label, and an explanation if the data may be stale. @returns {[Health, string, string?]} */
function connection() {
  const { isConnected, cluster } = store;
  const stale = cluster.isLoaded ? 'This is the last known state. ' : '';
  if (!isConnected) return ['broken', 'Reconnecting', `cox dashboard is not responding. ${stale}Retrying…`];
  if (cluster.error) {
    return ['degraded', 'Reconnecting', `No connection to the cluster: ${cluster.error}. ${stale}Retrying…`];
  }
  return cluster.isLoaded ? ['healthy', 'Live'] : ['progressing', 'Connecting'];
}

/** @param {string} selected */
function namespaceOptions(selected) {
  if (store.cluster.namespace) return [['', store.cluster.namespace]];
  const known = rowsOf(store.cluster.unlisted.includes('Namespace') ? ['Pod', 'Service'] : ['Namespace']);
  const names = new Set([selected, ...known.map((row) => row.namespace || row.name)].filter(Boolean));
  return [['', 'All namespaces'], ...[...names].sort().map((name) => [name, name])];
}

/** @param {string} namespace */
function changeNamespace(namespace) {
  const { page, parts, filter } = parseRoute();
  const own = pageOfKind(parts[0]);
  const list = own ? [own.page] : ['kinds', parts[0]];
  location.hash = page === 'object' ? link(list, { namespace }) : link([page, ...parts], { namespace, filter });
}

/** @param {AbortSignal} signal */
export function shell(signal) {
  const [nav, state] = [h('nav', { 'aria-label': 'Pages' }), h('div.connection')];
  const [banner, main] = [h('div.banner', { role: 'status' }), h('main', { tabindex: -1 })];
  /** @type {HTMLSelectElement} */
  const select = h('select', { 'aria-label': 'Namespace', onchange: () => changeNamespace(select.value) });
  /** @param {IconName} name @param {string} label @param {() => void} onclick */
  const tool = (name, label, onclick) => h('button.quiet', { onclick, title: label, 'aria-label': label }, icon(name));
  function draw() {
    const route = parseRoute();
    const [health, label, explanation] = connection();
    const { server, version, namespace } = store.cluster;
    update(nav, menu(route));
    update(state, h('div.status', {}, healthIcon(health), h('span.label', {}, label)),
      h('div.muted.label', { title: server }, server.replace('https://', '')), h('div.muted.label', {}, version));
    update(banner, explanation && [healthIcon('degraded'), h('span', {}, explanation)]);
    update(select, namespaceOptions(route.namespace).map(([value, text]) => h('option', { value }, text)));
    select.disabled = Boolean(namespace);
    const value = namespace ? '' : route.namespace;
    if (select.value !== value) select.value = value;
  }
  subscribe(signal, draw);
  const element = h('div.shell', {},
    h('aside', {}, h('div.brand', {}, h('img', { src: 'icon.svg', alt: '' }), h('span.label', {}, 'Coxswain')),
      nav, state),
    h('div.content', {},
      h('header.bar', {}, select,
        h('button.find', { onclick: openFinder }, icon('search'), 'Go to…', h('kbd', {}, 'Ctrl K')),
        tool('keys', 'Keyboard shortcuts', showShortcuts), tool('theme', 'Switch between light and dark', toggleTheme)),
      banner, main),
    h('div.toasts', { role: 'status' }));
  return {
    element,
    /** @param {HTMLElement} view */
    show(view) {
      main.replaceChildren(view);
      main.scrollTop = 0;
      draw();
      // Arrow keys step through the selector's options, and each step shows a new view.
      if (document.activeElement === select) return;
      const grid = view.querySelector('.grid');
      (grid instanceof HTMLElement ? grid : main).focus({ preventScroll: true });
    },
  };
}
