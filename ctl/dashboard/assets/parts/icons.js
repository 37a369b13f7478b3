// Line icons on a grid of 16 by 16.

import { svg } from '../lib/dom.js';

const PATHS = {
  overview: 'M2.5 2.5h4.5v6H2.5zM9 2.5h4.5v3H9zM9 7.5h4.5v6H9zM2.5 10.5H7v3H2.5z',
  nodes: 'M2.5 2.5h11V7h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01',
  apps: 'M8 5.5a2.5 2.5 0 100 5 2.5 2.5 0 000-5zM1.5 8h4M10.5 8h4',
  workloads: 'M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3',
  pods: 'M8 1.8l5.5 3v6.4l-5.5 3-5.5-3V4.8zM2.5 4.8L8 7.8l5.5-3M8 7.8v6.4',
  services: 'M6 2h4v3.5H6zM1.5 10.5h4V14h-4zM10.5 10.5h4V14h-4zM8 5.5V8M3.5 10.5V8h9v2.5',
  ingresses: 'M9.5 2.5h4v11h-4M2 8h8M7 5l3 3-3 3',
  storage: 'M2.5 4a5.5 2 0 1011 0 5.5 2 0 10-11 0v8a5.5 2 0 0011 0V4M2.5 8a5.5 2 0 0011 0',
  events: 'M1.5 8h3l2-5 3 10 2-5h3',
  alerts: 'M4 11.5V7a4 4 0 018 0v4.5M2.5 11.5h11M6.75 13.75h2.5',
  kinds: 'M5.5 4h8M5.5 8h8M5.5 12h8M2.5 4h.01M2.5 8h.01M2.5 12h.01',
  search: 'M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.5 10.5l3 3',
  theme: 'M13.5 9.5a5.7 5.7 0 01-7-7 5.7 5.7 0 107 7z',
  copy: 'M5.5 5.5h8v8h-8zM10.5 3v-.5h-8v8H3',
  keys: 'M1.5 4h13v8h-13zM4.5 6.75h.01M8 6.75h.01M11.5 6.75h.01M5.5 9.5h5',
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export const icon = (name) =>
  svg('svg', { class: 'icon', viewBox: '0 0 16 16', 'aria-hidden': 'true' }, svg('path', { d: PATHS[name] }));
