/** Line icons on a 24 by 24 grid. */

import { svg } from "./dom.js";

const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";
const SHEET = "M6 3h8l5 5v12a1 1 0 0 1-1 1H6a1 1 0 0 1-1-1V4a1 1 0 0 1 1-1zM14 3v5h5";
const FOLDER = "M3 6a1 1 0 0 1 1-1h5l2 3h9a1 1 0 0 1 1 1v9a1 1 0 0 1-1 1H4a1 1 0 0 1-1-1z";

const PATHS = {
  alert: "M12 4 2.5 20h19zM12 10v4M12 17v.1",
  bucket: "M4 6.5a8 2.5 0 1 0 16 0a8 2.5 0 1 0-16 0M4 6.5 6 19c1 2.5 11 2.5 12 0l2-12.5",
  chart: "M4 4v16h16M8 15l4-5 3 3 5-6",
  check: "m5 12.5 4.5 4.5L19 7.5",
  "chevron-down": "m6 9 6 6 6-6",
  "chevron-left": "m15 6-6 6 6 6",
  "chevron-right": "m9 6 6 6-6 6",
  close: "M6 6l12 12M18 6 6 18",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  download: "M12 4v11M7 10.5l5 5 5-5M4 17v3h16v-3",
  edit: "M4 20v-4L16 4l4 4L8 20zM13 7l4 4",
  file: SHEET,
  folder: FOLDER,
  "folder-plus": `${FOLDER}M12 11v5M9.5 13.5h5`,
  "folder-up": `${FOLDER}M12 16v-5M9.5 13.5 12 11l2.5 2.5`,
  globe: `${CIRCLE}M3 12h18M12 3c-5 5-5 13 0 18c5-5 5-13 0-18`,
  history: "M4 12a8 8 0 1 0 2.5-5.8L4 8.5M4 4v4.5h4.5M12 8v4l3 2",
  image: "M4 4h16v16H4zM4 17l5-5 4 4 2-2 5 5M15 9h.1",
  info: `${CIRCLE}M12 11v5M12 8v.1`,
  key: "M3 16a4.5 4.5 0 1 0 9 0a4.5 4.5 0 1 0-9 0M11 12.5 20 4M16.5 7.5l3 3",
  link:
    "M10 14l4-4M11 6.5l1.5-1.5a4.5 4.5 0 0 1 6.5 6.5L17.5 13" +
    "M13 17.5 11.5 19A4.5 4.5 0 0 1 5 12.5L6.5 11",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  moon: "M20 14.5A8.5 8.5 0 1 1 9.5 4 7 7 0 0 0 20 14.5z",
  play: "M7 4v16l13-8z",
  plus: "M12 5v14M5 12h14",
  power: "M12 3v8M7 6a8 8 0 1 0 10 0",
  refresh: "M20 12a8 8 0 1 1-2.5-5.8L20 8.5M20 4v4.5h-4.5",
  search: "M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l5 5",
  settings: "M4 7h16M4 17h16M9 4v6M15 14v6",
  "sign-out": "M10 4H5v16h5M10 12h10M16 8l4 4-4 4",
  sun:
    "M8 12a4 4 0 1 0 8 0a4 4 0 1 0-8 0M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1.5 1.5" +
    "M17.5 17.5 19 19M5 19l1.5-1.5M17.5 6.5 19 5",
  text: `${SHEET}M9 13h6M9 17h6`,
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  upload: "M12 16V5M7 9.5l5-5 5 5M4 17v3h16v-3",
  user: "M8 8a4 4 0 1 0 8 0a4 4 0 1 0-8 0M4.5 20.5c1-7 14-7 15 0",
};

/** Returns a decorative icon; the control that holds it carries the label. */
export function icon(name) {
  const attributes = { class: `icon icon-${name}`, viewBox: "0 0 24 24", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: PATHS[name] }));
}
