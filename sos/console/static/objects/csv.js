/** Reads delimited text as in RFC 4180, with any line ending, and rows of any length. */

/** If several separators fit equally well, the first wins: a comma may be a decimal mark. */
export const SEPARATORS = { "\t": "Tab", ";": "Semicolon", "|": "Vertical bar", ",": "Comma" };
const SAMPLE_ROWS = 50;
/** Excel reads the separator from such a first line. */
const DECLARATION = /^sep=([\t;|,])(?:\r\n?|\n)/i;
const DECIMAL = /^[-+]?\d+(\.\d{3})*(,\d+)?$/;

/**
 * Returns the first `rowsMax` rows. Quotes that do not enclose a whole cell stay part of its text.
 * Spaces before the quotes that enclose a cell are dropped.
 * `hasMore` says that text follows these rows, and `endsInQuote` that the last cell is not closed.
 * `strayCount` counts the cells with a quote that does not enclose them.
 * @type {(text: string, separator: string, rowsMax: number) =>
 *   {rows: string[][], hasMore: boolean, endsInQuote: boolean, strayCount: number}}
 */
export function parseCsv(text, separator, rowsMax) {
  const open = '"[^"]*(?:""[^"]*)*';
  const padding = `(?: +(?=${open}"(?:[${separator}\r\n]|$)))?`;
  const cell = new RegExp(`${padding}(${open}("|$))?([^${separator}\r\n]*)(\r\n|[^]|$)`, "y");
  cell.lastIndex = text.match(DECLARATION)?.[0].length ?? 0;
  const rows = [];
  let endsInQuote = false;
  let strayCount = 0;
  while (cell.lastIndex < text.length && rows.length < rowsMax) {
    const row = [];
    for (let end = separator; end === separator; ) {
      const [, quoted = "", closing, rest, next] = /** @type {string[]} */ (cell.exec(text));
      endsInQuote = closing === "";
      if (rest && (quoted || rest.includes('"'))) strayCount++;
      row.push(closing && !rest ? quoted.slice(1, -1).replaceAll('""', '"') : quoted + rest);
      end = next;
    }
    rows.push(row);
  }
  return { rows, hasMore: /[^\r\n]/.test(text.slice(cell.lastIndex)), endsInQuote, strayCount };
}

/**
 * Returns the separator that splits the largest share of rows into equally many cells, and leaves
 * the fewest stray quotes. If none splits a row, returns `usual`.
 * @type {(text: string, usual: string) => string}
 */
export function guessSeparator(text, usual) {
  const declared = text.match(DECLARATION)?.[1];
  if (declared) return declared;
  if (isDecimalColumn(text)) return usual === "," ? ";" : usual;
  let best = { separator: usual, score: -Infinity };
  for (const separator of Object.keys(SEPARATORS)) {
    const { rows, strayCount } = parseCsv(text, separator, SAMPLE_ROWS);
    const widths = rows.map((row) => row.length).filter((width) => width > 1);
    if (widths.length === 0) continue;
    const counts = widths.map((width) => widths.filter((other) => other === width).length);
    const score = (widths.length + Math.max(...counts) - strayCount / 2) / rows.length;
    if (score > best.score) best = { separator, score };
  }
  return best.separator;
}

/**
 * Whether a heading without any separator stands above numbers with decimal commas. Without such a
 * heading, "1,5" may as well be two cells.
 * @type {(text: string) => boolean}
 */
function isDecimalColumn(text) {
  const [heading = "", ...values] = text.split(/[\r\n]+/, SAMPLE_ROWS).filter(Boolean);
  return (
    !Object.keys(SEPARATORS).some((separator) => heading.includes(separator)) &&
    values.some((value) => value.includes(",")) &&
    values.every((value) => DECIMAL.test(value))
  );
}
