/**
 * The dialog of an action on many objects: it counts them, asks, shows progress and reports.
 * The action applies only to what was counted, so objects that arrive later are left alone.
 */

import { formDialog, openDialog } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";
import { formatBytes, formatCount, plural, visible } from "../lib/format.js";
import { toast } from "../lib/toast.js";
import { notice, progressBar, table } from "../lib/ui.js";

const OBJECTS_MAX = 500_000;
const NAMES_SHOWN = 6;
const FAILURES_SHOWN = 100;

/**
 * @typedef {{key: string, message: string}} Failure
 * @typedef {{count: number, failures: Failure[]}} Batch `count` includes the failures.
 * @typedef {{content?: any, caveat?: any, includes?: (item: any) => boolean}} Review
 *   Notes and choices for the user, and the test for the items that the current choices cover.
 *   The caveat is shown also if there are no items.
 * @typedef {object} Action
 * @property {string} verb The label of the button, such as "Delete".
 * @property {string} past Such as "Deleted".
 * @property {boolean} [isDanger]
 * @property {boolean} [needsAll] A second run would not continue with the remaining objects.
 * @property {(signal: AbortSignal) => AsyncIterable<any[]>} find Yields items: {key, size, ...}.
 * @property {(items: any[], signal: AbortSignal) => Promise<Review>} review
 * @property {(items: any[], signal: AbortSignal) => AsyncIterable<Batch>} apply
 * @property {import("./undo.js").UndoLog} [log] Where `apply` notes what can be undone.
 */

/**
 * Runs an action on the entries of a listing. Resolves to whether anything was attempted.
 * @type {(entries: any[], action: Action) => Promise<boolean>}
 */
export async function runBulkAction(entries, action) {
  const status = h("div", { class: "bulk-status", role: "status" });
  const choices = h("fieldset", { class: "stack slot bulk-choices" });
  const counting = new AbortController();
  let chosen = [];
  /** @type {ReturnType<typeof applyAll> | undefined} */
  let attempt;

  const closed = formDialog({
    title: `${action.verb} ${describe(entries)}?`,
    content: [nameList(entries), status, choices],
    submitLabel: action.verb,
    isDanger: action.isDanger,
    submit(signal) {
      choices.disabled = true;
      attempt = applyAll(action, chosen, status, signal);
      return attempt;
    },
  });
  const confirm = status.closest("dialog").querySelector("[type=submit]");
  confirm.disabled = true;

  async function prepare({ signal }) {
    const { items, isPartial } = await findAll(action, status, signal);
    const { content, caveat, includes = () => true } = await action.review(items, signal);
    const partial = "There are more objects than the console handles at once. Repeat for the rest.";
    fill(choices, isPartial && notice("warning", partial), items.length > 0 && content, caveat);
    choices.onchange = () => {
      chosen = items.filter(includes);
      confirm.disabled = chosen.length === 0;
      const [verb, past] = [action.verb.toLowerCase(), action.past.toLowerCase()];
      const nothing = items.length ? `These choices ${verb} nothing.` : `Found nothing to ${verb}.`;
      const preview = `${amount(chosen.length, sizeOf(chosen))} will be ${past}`;
      fill(status, h("b", {}, confirm.disabled ? nothing : preview));
    };
    choices.onchange();
  }

  prepare(counting).catch((error) => fill(status, notice("danger", error.message)));
  await closed;
  counting.abort();
  // After a cancellation, the batch in flight still counts.
  if (attempt) report(action, await attempt);
  return Boolean(attempt);
}

export function sizeOf(items) {
  return items.reduce((sum, item) => sum + (item.size ?? 0), 0);
}

/** Formats "3 objects, 1.5 MiB". */
export function amount(count, size) {
  return `${plural(count, "object")}, ${formatBytes(size)}`;
}

export function* chunks(items, count) {
  for (let start = 0; start < items.length; start += count) yield items.slice(start, start + count);
}

/** Whether S3 has refused one request for good, so that an action can continue with the next. */
export function isRefusal({ status }) {
  return status === 501 || (status >= 400 && status < 500 && ![401, 408, 429].includes(status));
}

/** Formats "1 folder and 2 objects". */
export function describe(entries) {
  const folders = entries.filter((entry) => entry.isFolder).length;
  const objects = entries.length - folders;
  const parts = [folders && plural(folders, "folder"), objects && plural(objects, "object")];
  return parts.filter(Boolean).join(" and ");
}

export function nameList(entries) {
  const item = ({ key, isFolder }) => {
    const depth = isFolder && h("span", { class: "muted" }, " with its subfolders");
    return h("li", {}, visible(key) || "The whole bucket", depth);
  };
  const rest = entries.length - NAMES_SHOWN;
  const more = rest > 0 && h("li", { class: "muted" }, `and ${formatCount(rest)} more`);
  return h("ul", { class: "name-list" }, entries.slice(0, NAMES_SHOWN).map(item), more);
}

async function findAll(action, status, signal) {
  const items = [];
  const text = h("span", {}, "Counting…");
  fill(status, h("div", { class: "row muted" }, h("i", { class: "spinner" }), text));
  for await (const found of action.find(signal)) {
    for (const item of found) items.push(item);
    fill(text, `Counting… ${plural(items.length, "object")} so far`);
    if (items.length <= OBJECTS_MAX) continue;
    if (!action.needsAll) return { items: items.slice(0, OBJECTS_MAX), isPartial: true };
    throw new Error(`Select at most ${plural(OBJECTS_MAX, "object")}, or use an S3 client.`);
  }
  return { items, isPartial: false };
}

/** Applies the action, and shows its progress in `status`. */
export async function applyAll(action, items, status, signal) {
  /** @type {Failure[]} */
  const failures = [];
  const outcome = { total: items.length, done: 0, failures, error: "" };
  const show = () => {
    const failed = failures.length > 0 && `, ${formatCount(failures.length)} failed`;
    const text = `${action.past} ${formatCount(outcome.done)} of ${formatCount(items.length)}`;
    const bar = progressBar(action.verb, outcome.done + failures.length, items.length);
    fill(status, h("p", {}, text, failed), bar);
  };
  const askToStay = (event) => event.preventDefault();
  window.addEventListener("beforeunload", askToStay);
  show();
  try {
    for await (const batch of action.apply(items, signal)) {
      outcome.done += batch.count - batch.failures.length;
      failures.push(...batch.failures);
      show();
      if (signal.aborted) break;
    }
  } catch (error) {
    if (error.name !== "AbortError") outcome.error = error.message;
  }
  window.removeEventListener("beforeunload", askToStay);
  return outcome;
}

function report(action, { total, done, failures, error }) {
  const { verb, past, log } = action;
  const summary = `${past} ${formatCount(done)} of ${plural(total, "object")}.`;
  const undoable = log?.items.length ?? 0;
  const isPart = undoable > 0 && undoable < done;
  const scope = isPart ? ` Undo restores ${plural(undoable, "earlier object")}.` : "";
  const announce = (text, tone) => (log ? log.announce(text + scope, tone) : toast(text, tone));
  if (!error && failures.length === 0) {
    if (done === total) announce(`${past} ${plural(done, "object")}.`);
    else announce(`Stopped. ${summary}`, "danger");
    return;
  }
  const refused = `${plural(failures.length, "object")} could not be ${past.toLowerCase()}`;
  showFailures(error ? `${verb} did not finish` : refused, summary, failures, error);
  if (undoable > 0) announce(summary, "warning");
}

/** Opens the dialog that says which objects an action has not changed, and why. */
export function showFailures(title, summary, failures, error) {
  const columns = [
    { label: "Key", class: "wrap", cell: ({ key }) => visible(key) },
    { label: "Reason", class: "wrap", cell: ({ message }) => message },
  ];
  openDialog({
    title,
    kind: "wide",
    content: [
      Boolean(error) && notice("danger", error, " The last requests may have taken effect."),
      h("p", {}, summary),
      failures.length > 0 && table(title, columns, failures.slice(0, FAILURES_SHOWN)),
      failures.length > FAILURES_SHOWN && h("p", {}, `Only the first ${FAILURES_SHOWN} are shown.`),
    ],
  });
}
