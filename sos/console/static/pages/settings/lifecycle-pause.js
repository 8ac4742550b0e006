/** The notice that a bucket's lifecycle rules are paused. */

import { h } from "../../lib/dom.js";
import { notice } from "../../lib/ui.js";
import { withCode } from "../shared/widgets.js";

/** Returns null if the rules are active, or if the key may not see the bucket's state. */
export function lifecyclePauseNotice({ name, lifecycle_paused: scope, is_lifecycle_pause_idle: isIdle }) {
  if (!scope) return null;
  const [where, command] =
    scope === "bucket"
      ? ["this bucket", `sos lifecycle resume ${name}`]
      : ["the whole cluster", "sos lifecycle resume"];
  if (isIdle) {
    return notice("info", withCode(`Lifecycle rules that you add delete nothing until you run \`${command}\`.`));
  }
  const title = h("b", {}, `Lifecycle rules are paused in ${where}. `);
  return notice("warning", title, withCode(`Nothing expires until you run \`${command}\`.`));
}
