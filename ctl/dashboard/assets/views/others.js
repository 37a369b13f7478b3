// Every page but the first. main.js loads them once that one is shown.

import { alertsView } from './alerts.js';
import { appsView } from './apps.js';
import { eventsView } from './events.js';
import { kindsView } from './kinds.js';
import { LISTS, listView } from './lists.js';
import { objectView } from './object.js';
import { storageView } from './storage.js';

/** @import {View} from '../lib/router.js' */

/** @type {Map<string, View>} */
export const VIEWS = new Map([
  ['alerts', alertsView],
  ['apps', appsView],
  ['events', eventsView],
  ['kinds', kindsView],
  ['object', objectView],
  ['storage', storageView],
  ...Object.keys(LISTS).map((name) => /** @type {const} */ ([name, listView])),
]);
