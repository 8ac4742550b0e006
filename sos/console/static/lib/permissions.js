/** Asks the node what the login may do, and disables the controls that S3 would deny. */

import { api } from "./api.js";
import { toast } from "./toast.js";

export const MIRROR_DELETION = "This bucket is a mirror. Run `sos mirror delete` first.";
const QUESTIONS_MAX = 50; // in one request, as in sos/admin/console_messages.py

/**
 * A bucket, an object, or the folder `prefix`. `isAnonymous` asks whether an object is public.
 * @typedef {{bucket?: string, key?: string, prefix?: string, isAnonymous?: boolean}} Target
 */

/** What the login may do with one target. */
export class Permissions {
  /** @param {Map<string, string>} reasons */
  constructor(reasons) {
    this.reasons = reasons;
  }

  /**
   * Returns why one of the operations is denied, or "" if none is.
   * @param {...string} operations
   */
  reason(...operations) {
    const unasked = operations.find((name) => !this.reasons.has(name));
    if (unasked) throw new Error(`The page has not asked about ${unasked}.`);
    return operations.map((name) => this.reasons.get(name)).find(Boolean) ?? "";
  }

  /**
   * Returns `control`, which is disabled if one of the operations is denied.
   * @template {Element} Control
   * @param {Control} control
   * @param {...string} operations
   */
  guard(control, ...operations) {
    return disable(control, this.reason(...operations));
  }
}

/**
 * Asks about operations of the S3 API. In doubt an operation counts as allowed, and S3 decides.
 * @param {Target} target
 * @param {string[]} operations
 * @param {AbortSignal} [signal]
 */
export async function permissions({ isAnonymous = false, ...target }, operations, signal) {
  const { bucket, key, prefix } = target;
  const questions = operations.map((operation) => ({ operation, bucket, key, prefix }));
  const reasons = await denials(questions, signal, isAnonymous);
  return new Permissions(new Map(operations.map((name, index) => [name, reasons[index]])));
}

/**
 * Returns a reason for each question, which is "" unless its operation is denied.
 * @param {(Target & {operation: string})[]} questions
 * @param {AbortSignal} [signal]
 * @returns {Promise<string[]>}
 */
export async function denials(questions, signal, isAnonymous = false) {
  const reasons = [];
  try {
    for (let start = 0; start < questions.length; start += QUESTIONS_MAX) {
      const batch = questions.slice(start, start + QUESTIONS_MAX);
      const body = { questions: batch, is_anonymous: isAnonymous };
      reasons.push(...(await api("POST", "permissions", { body, signal })).reasons);
    }
  } catch (/** @type {any} */ error) {
    if (error.name === "AbortError" || error.status === 400) throw error;
    return questions.map(() => (isAnonymous ? error.message : ""));
  }
  return reasons;
}

/**
 * Disables `control`, unless `reason` is empty. A button or link stays focusable and shows the
 * reason when pressed, because a tooltip reaches neither a keyboard nor a touch screen.
 * @template {Element} Control
 * @param {Control} control
 * @param {string} reason
 */
export function disable(control, reason) {
  if (!reason) return control;
  const text = reason.replaceAll("`", "");
  control.setAttribute("aria-disabled", "true");
  control.setAttribute("title", text);
  if (control.matches("input, select, textarea, fieldset")) control.setAttribute("disabled", "");
  const refuse = (/** @type {Event} */ event) => {
    event.preventDefault();
    event.stopImmediatePropagation();
    toast(text, "danger");
  };
  control.addEventListener("click", refuse, { capture: true });
  return control;
}
