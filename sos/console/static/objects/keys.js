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

/** Orders keys as S3 lists them: by code point, whereas `<` compares UTF-16 units. */
export function compareKeys(a, b) {
  if (a === b) return 0;
  const index = sharedLength(a, b);
  return (a.codePointAt(index) ?? -1) - (b.codePointAt(index) ?? -1);
}

/** Returns the longest start of both keys that splits no character. */
export function commonPrefix(a, b) {
  return a.slice(0, sharedLength(a, b)).replace(/\p{Cs}$/u, "");
}

function sharedLength(a, b) {
  let length = 0;
  while (length < a.length && a.charCodeAt(length) === b.charCodeAt(length)) length++;
  return length;
}

const MEDIA_TYPES = {
  "audio/aac": /\.aac$/i,
  "audio/flac": /\.flac$/i,
  "audio/mp4": /\.m4a$/i,
  "audio/mpeg": /\.mp3$/i,
  "audio/ogg": /\.(og[ag]|opus)$/i,
  "audio/wav": /\.wav$/i,
  "video/mp4": /\.(mp4|m4v)$/i,
  "video/ogg": /\.ogv$/i,
  "video/quicktime": /\.mov$/i,
  "video/webm": /\.(webm|mkv)$/i,
};

/** Returns the type under which a browser can play the object, or undefined. */
export function mediaTypeOf(key, contentType = "") {
  const stored = contentType.toLowerCase().match(/^(audio|video)\/[\w.-]+/)?.[0];
  return stored ?? Object.keys(MEDIA_TYPES).find((type) => MEDIA_TYPES[type].test(key));
}

const KINDS = [
  {
    kind: "image",
    extension: /\.(png|jpe?g|gif|webp|avif|bmp|ico|svg)$/i,
    type: /^image\/(png|jpeg|gif|webp|avif|bmp|x-icon|svg)/,
  },
  { kind: "pdf", extension: /\.pdf$/i, type: /^application\/pdf/ },
  { kind: "text", extension: /\.(txt|md|log|[ct]sv|json|ya?ml|toml|xml|html?)$/i, type: /^text\// },
];

/** Guesses "image", "pdf", "text", "audio" or "video" from the content type or the extension. */
export function kindOf(key, contentType = "") {
  const byType = KINDS.find(({ type }) => type.test(contentType.toLowerCase()));
  const found = byType ?? KINDS.find(({ extension }) => extension.test(key));
  return found?.kind ?? mediaTypeOf(key, contentType)?.split("/")[0];
}
