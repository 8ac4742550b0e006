/** Chooses the buckets of a grant or a key. No selection is an error, and never means all. */

import { api } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { sortedByName } from "../../lib/sorting.js";
import { iconButton } from "../../lib/ui.js";
import { radioGroup } from "../shared/radio-group.js";
import { textInput } from "../shared/widgets.js";

const ROWS_MAX = 100;
const BUCKET_NAME = /^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$/;
const CANNOT_LIST = "You may not list all buckets. Type the name of any other.";

/** Its element sends "input" whenever the chosen names may have changed. */
export class BucketPicker {
  /** @type {string[]} The names that the login can see. */
  listed = [];
  /** @type {Map<string, string>} The account of each listed bucket, if the accounts differ. */
  accounts = new Map();
  /** Whether a name that is not listed is known not to exist. */
  isListComplete = false;
  /** Says why the list is incomplete. */
  caveat = "Loading the buckets…";
  /** Whether a box was ticked since the last typing, so that the typed text is only a filter. */
  isTextUsed = false;

  search = textInput({ "aria-label": "Buckets", placeholder: "Search, or type a name" });
  rows = h("div", { class: "picker-rows slot", role: "group", "aria-label": "Matches" });
  chips = h("ul", { class: "row chips slot", "aria-label": "Selected" });
  note = h("div", { class: "hint slot", "aria-live": "polite" });

  /**
   * @param {{names?: string[], isAll?: boolean, allDenial?: string}} start
   *   `allDenial` says why "All buckets" cannot be chosen.
   */
  constructor({ names = [], isAll = false, allDenial = "" }) {
    this.selected = new Set(names);
    const details = h("div", { class: "picker" }, this.search, this.rows, this.note, this.chips);
    const choices = {
      some: { label: "Selected buckets", hint: "Only the ones that you choose below." },
      all: { label: "All buckets", hint: allDenial || "Also those created later.", isDisabled: Boolean(allDenial) },
    };
    this.mode = radioGroup("Buckets", choices, isAll ? "all" : "some", { some: details });
    this.element = this.mode.element;
    this.search.addEventListener("input", () => {
      this.isTextUsed = false;
      this.draw();
    });
    details.addEventListener("keydown", (event) => this.onKeyDown(event));
    this.draw();
    this.load();
  }

  async load() {
    try {
      const { buckets, may_list: mayList = true } = await api("GET", "buckets");
      this.listed = sortedByName(buckets.map(({ name }) => name));
      const accounts = new Map(buckets.map(({ name, account }) => [name, account]));
      if (new Set(accounts.values()).size > 1) this.accounts = accounts;
      this.isListComplete = mayList;
      this.caveat = mayList ? "" : CANNOT_LIST;
    } catch (error) {
      this.caveat = `The buckets could not be listed, so type their names. ${error.message}`;
    }
    this.changed();
  }

  /** Returns the names, or an empty list for all buckets, as the admin API expects. Throws. */
  read() {
    if (this.mode.value() === "all") return [];
    const unfinished = this.pendingNames().find((name) => this.isSearchText(name));
    if (unfinished) throw new Error(`Choose a bucket that matches ${unfinished}, or clear the search.`);
    const invalid = this.pendingNames().find((name) => !this.isValid(name));
    if (invalid) throw new Error(`No bucket can have the name ${invalid}.`);
    // Beside a selection, a typed name may be a mere search, and must not widen the access.
    const unticked = this.selected.size > 0 && this.pendingNames().find((name) => !this.selected.has(name));
    if (unticked) throw new Error(`Tick ${unticked}, or clear the search.`);
    const names = [...new Set([...this.selected, ...this.pendingNames()])];
    if (names.length === 0) throw new Error("Choose at least one bucket.");
    return names;
  }

  /** Returns the chosen names that no bucket has. */
  missingNames() {
    if (this.mode.value() === "all" || !this.isListComplete) return [];
    const typed = this.pendingNames().filter((name) => this.isValid(name) && !this.isSearchText(name));
    return [...new Set([...this.selected, ...typed])].filter((name) => !this.listed.includes(name));
  }

  typedNames() {
    return this.search.value.split(/[\s,]+/).filter(Boolean);
  }

  /** Returns the typed names that the user has not acted on. They count if none is selected. */
  pendingNames() {
    return this.isTextUsed ? [] : this.typedNames();
  }

  /** The admin API accepts any text for a key, so a mistyped name would give a useless key. */
  isValid(name) {
    return BUCKET_NAME.test(name) || this.listed.includes(name) || this.selected.has(name);
  }

  /** Whether `text` is a part of a bucket's name, and not a whole name. */
  isSearchText(text) {
    const isKnown = this.listed.includes(text) || this.selected.has(text);
    return !isKnown && this.listed.some((name) => name.includes(text.toLowerCase()));
  }

  /** Returns the names that get a row: exact matches, other matches, and then new names. */
  matches() {
    const typed = [...new Set(this.typedNames())];
    if (typed.length === 0) return this.listed;
    const exact = typed.filter((name) => this.listed.includes(name));
    const isMatch = (name) => typed.some((text) => name.includes(text.toLowerCase()));
    const found = [...new Set([...exact, ...this.listed.filter(isMatch)])];
    const added = typed.filter((name) => !exact.includes(name) && this.isValid(name));
    return [...found, ...added];
  }

  onKeyDown(event) {
    if (event.key === "Enter" && event.target === this.search && this.search.value) {
      event.preventDefault();
      this.selectTyped();
    }
    const stops = [this.search, ...this.rows.querySelectorAll("input")];
    const offset = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!offset || !stops.includes(event.target)) return;
    event.preventDefault();
    stops[stops.indexOf(event.target) + offset]?.focus();
  }

  /** Selects whole names. A part of a name only moves the focus to the matches. */
  selectTyped() {
    const names = this.typedNames();
    if (names.some((name) => this.isSearchText(name) || !this.isValid(name))) {
      this.rows.querySelector("input")?.focus();
      return;
    }
    for (const name of names) this.selected.add(name);
    this.search.value = "";
    this.changed();
  }

  changed() {
    this.draw();
    this.element.dispatchEvent(new Event("input", { bubbles: true }));
  }

  draw() {
    const matches = this.matches();
    // A new name keeps its row, however many buckets match.
    const shown = matches.filter((name, index) => index < ROWS_MAX || this.typedNames().includes(name));
    fill(this.rows, shown.map((name, index) => this.row(name, index)));
    const cut = `Showing ${shown.length} of ${formatCount(matches.length)}. Type to find the others.`;
    const invalid = this.typedNames().find((name) => !this.isValid(name) && !this.isSearchText(name));
    const notes = [
      this.caveat,
      matches.length > shown.length && cut,
      invalid && `No bucket can have the name ${invalid}.`,
      this.isListComplete && this.listed.length === 0 && "There are no buckets yet. Type the name of a future one.",
    ];
    fill(this.note, notes.filter(Boolean).join(" ") || null);
    this.drawChips();
  }

  /** Only the first row is in the tab order. The arrow keys reach the others. */
  row(name, index) {
    const oninput = () => {
      this.selected[box.checked ? "add" : "delete"](name);
      this.isTextUsed = true;
      this.drawChips();
    };
    const checked = this.selected.has(name);
    const box = h("input", { type: "checkbox", checked, tabindex: index === 0 ? 0 : -1, oninput });
    const isNew = this.isListComplete && !this.listed.includes(name);
    const account = this.accounts.get(name);
    const remark = isNew ? "does not exist yet" : account && `account ${account}`;
    return h("label", { class: "check" }, box, name, remark && h("span", { class: "hint" }, ` (${remark})`));
  }

  drawChips() {
    const chip = (name) => {
      const onclick = () => {
        this.selected.delete(name);
        this.isTextUsed ||= this.typedNames().includes(name);
        this.changed();
        this.search.focus();
      };
      return h("li", {}, name, iconButton("close", `Remove ${name}`, { onclick }));
    };
    fill(this.chips, sortedByName(this.selected).map(chip));
  }
}
