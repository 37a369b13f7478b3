// The pages of the menu.

/** @import {IconName} from './icons.js' */

export const WORKLOADS = ['Deployment', 'StatefulSet', 'DaemonSet', 'Job', 'CronJob'];

/**
 * `key` follows `g` in the shortcut. A page has live rows of its `kinds`, or fetches a `polled` kind itself.
 * @type {{page: IconName, title: string, key: string, kinds: string[], polled?: string}[]}
 */
export const PAGES = [
  { page: 'overview', title: 'Overview', key: 'o', kinds: [] },
  { page: 'alerts', title: 'Alerts', key: 'l', kinds: [] },
  { page: 'nodes', title: 'Nodes', key: 'n', kinds: ['Node'] },
  { page: 'apps', title: 'Apps', key: 'd', kinds: [], polled: 'App' },
  { page: 'workloads', title: 'Workloads', key: 'w', kinds: WORKLOADS },
  { page: 'pods', title: 'Pods', key: 'p', kinds: ['Pod'] },
  { page: 'services', title: 'Services', key: 's', kinds: ['Service'] },
  { page: 'ingresses', title: 'Ingresses', key: 'i', kinds: ['Ingress'] },
  { page: 'storage', title: 'Storage', key: 'v', kinds: [], polled: 'PersistentVolumeClaim' },
  { page: 'events', title: 'Events', key: 'e', kinds: [] },
  { page: 'kinds', title: 'All kinds', key: 'a', kinds: [] },
];

/** The page that lists a kind. @param {string} kind */
export const pageOfKind = (kind) => PAGES.find(({ kinds, polled }) => (polled ? [polled] : kinds).includes(kind));
