// Modal dialogs. The browser traps the focus in them, and closes them on Escape.

import { asError } from '../lib/api.js';
import { h, update } from '../lib/dom.js';
import { healthIcon } from './health.js';

/** @import {Child} from '../../types.js' */

/** @param {string} label @param {...Child} content @returns {HTMLDialogElement} */
export function openDialog(label, ...content) {
  const dialog = h('dialog', { 'aria-label': label, onclose: () => dialog.remove() }, content);
  addEventListener('hashchange', () => dialog.close(), { once: true });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Shows a result that must not go unnoticed, until the user closes it. @param {string} title @param {Child} body */
export function showResult(title, body) {
  const close = h('button', { type: 'button', autofocus: true, onclick: () => dialog.close() }, 'Close');
  const dialog = openDialog(title, h('form', {}, h('h2', {}, title), body, h('footer', {}, close)));
}

/**
 * Asks before an action. If it fails, the dialog stays open and shows why.
 * @param {{title: string, body: Child, verb: string, isDangerous?: boolean, run: () => Promise<void>}} action
 */
export function confirmAction({ title, body, verb, isDangerous, run }) {
  const refusal = h('div.refusal', { role: 'alert' });
  const submit = h(isDangerous ? 'button.danger' : 'button.primary', { type: 'submit' }, verb);
  let isRunning = false;
  /** @param {SubmitEvent} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (isRunning) return;
    isRunning = true;
    submit.setAttribute('aria-busy', 'true');
    try {
      await run();
      dialog.close();
    } catch (error) {
      update(refusal, healthIcon('broken'), h('span', {}, asError(error).message));
    }
    isRunning = false;
    submit.removeAttribute('aria-busy');
  }
  // Cancel has the focus, so that a stray Enter changes nothing.
  const cancel = h('button', { type: 'button', autofocus: true, onclick: () => dialog.close() }, 'Cancel');
  const form = h('form', { onsubmit }, h('h2', {}, title), body, refusal, h('footer', {}, cancel, submit));
  const dialog = openDialog(title, form);
}
