/** Splits keys into folders and names. Only "/" is special: ".." and "//" are ordinary text. */

import { visible } from "../lib/format.js";

/** Returns the part of a key or prefix up to and including its last "/". */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

/** Returns the last part of a key, for display. */
export function nameOf(key) {
  return visible(key.slice(folderOf(key).length) || key);
}

/** Returns {name, prefix} for each level of a folder, outermost first. */
export function levelsOf(folder) {
  let prefix = "";
  const names = folder.split("/").slice(0, -1);
  return names.map((name) => {
    prefix += `${name}/`;
    return { name: visible(name) || "(no name)", prefix };
  });
}

const KINDS = [
  {
    kind: "image",
    extension: /\.(png|jpe?g|gif|webp|avif|bmp|ico|svg)$/i,
    type: /^image\/(png|jpeg|gif|webp|avif|bmp|x-icon|svg)/,
  },
  { kind: "pdf", extension: /\.pdf$/i, type: /^application\/pdf/ },
  { kind: "text", extension: /\.(txt|md|log|csv|json|ya?ml|toml|xml|html?)$/i, type: /^text\// },
];

/** Guesses "image", "pdf" or "text" from the content type, or else from the extension. */
export function kindOf(key, contentType = "") {
  const byType = KINDS.find(({ type }) => type.test(contentType.toLowerCase()));
  return (byType ?? KINDS.find(({ extension }) => extension.test(key)))?.kind;
}
