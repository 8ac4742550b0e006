/** The buttons that kill and restart a node. They exist only in `sos demo`. */

import { api, session } from "../../lib/api.js";
import { formDialog } from "../../lib/dialog.js";
import { fill, h } from "../../lib/dom.js";
import { icon } from "../../lib/icons.js";
import { toast } from "../../lib/toast.js";
import { button } from "../../lib/ui.js";

// The button waits at most this long for the status to reflect its action.
const BUSY_MS_MAX = 15000;

/** Returns {element, update}: one button that offers Kill or Restart. */
export function demoButton(name) {
  const element = button("", { kind: "small", onclick });
  let [isUp, members, timer] = [null, [], null];

  function endBusy() {
    clearTimeout(timer);
    element.ariaBusy = null;
  }

  async function onclick() {
    if (element.ariaBusy) return;
    const body = { action: isUp ? "kill" : "start", node: name };
    const send = () => api("POST", "demo", { body });
    if (name === session.node) return confirmOwnKill(members, send);
    element.ariaBusy = "true";
    timer = setTimeout(endBusy, BUSY_MS_MAX);
    try {
      await send();
    } catch (error) {
      endBusy();
      toast(error.message, "danger");
    }
  }

  function update(member, allMembers) {
    members = allMembers;
    element.hidden = members.length === 1;
    if (member.reachable === isUp) return;
    isUp = member.reachable;
    endBusy();
    const verb = isUp ? "Kill" : "Restart";
    element.ariaLabel = `${verb} ${name}`;
    fill(element, icon(isUp ? "power" : "play"), verb);
  }

  return { element, update };
}

function confirmOwnKill(members, submit) {
  const hasOther = members.some((member) => member.reachable && member.name !== session.node);
  if (!hasOther) return toast("Restart another node first, or no console is left.", "danger");
  const text = "This node serves the page. Watch the failover and restart it from another console.";
  return formDialog({
    title: `Kill ${session.node}`,
    content: [h("p", {}, text), otherConsoles(members)],
    submitLabel: "Kill",
    isDanger: true,
    submit,
  });
}

/** Links to the other running nodes. The demo's nodes n1, n2 ... have consecutive admin ports. */
export function otherConsoles(members) {
  const link = ({ name }) => {
    const url = new URL(location.href);
    url.port = Number(url.port) + Number(name.slice(1)) - Number(session.node.slice(1));
    return h("a", { href: url, target: "_blank", rel: "noopener" }, `Console of ${name}`);
  };
  const others = members.filter((member) => member.reachable && member.name !== session.node);
  return h("p", { class: "row links" }, others.map(link));
}
