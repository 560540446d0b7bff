// Documents as text, and which line of a text a field is on.
import { LineCounter, parseAllDocuments, parseDocument, stringify } from "../vendor/yaml.js";

/** An object as people edit it: without what only machines read. */
export function write(object) {
  const { apiVersion, kind, metadata, ...rest } = object;
  const { managedFields, ...told } = metadata;
  // The server reads YAML 1.1, in which an unquoted yes or on is a boolean.
  const style = { compat: "yaml-1.1", lineWidth: 0, aliasDuplicateObjects: false, doubleQuotedAsJSON: true };
  return stringify({ apiVersion, kind, metadata: told, ...rest }, quoteBlanks, style);
}

/** The library would write a text of blank lines as a block, which loses their spaces. */
function quoteBlanks(_, value) {
  return typeof value === "string" && /^\s+$/.test(value) ? parseDocument(JSON.stringify(value)).contents : value;
}

/** The faults of a text as YAML: [{line, message}]; lines count from 1. */
export function check(text) {
  const lines = new LineCounter();
  const documents = parseAllDocuments(text, { lineCounter: lines, prettyErrors: false });
  const errors = Array.isArray(documents) ? documents.flatMap((one) => one.errors) : [];
  return errors.map((error) => ({ line: lines.linePos(error.pos[0]).line, message: error.message }));
}

/** The documents of a text: [{text, line, value}]; empty ones are left out. */
export function split(text) {
  const lines = new LineCounter();
  const documents = parseAllDocuments(text, { lineCounter: lines });
  if (!Array.isArray(documents)) return [];
  return documents
    .filter((one) => one.contents && one.toJS())
    .map((one) => {
      const [start, , end] = one.range;
      return { text: text.slice(one.contents.range[0] - columnOf(lines, one.contents.range[0]), end), line: lines.linePos(start).line, at: lines.linePos(one.contents.range[0]).line, value: one.toJS() };
    });
}

function columnOf(lines, position) {
  return lines.linePos(position).col - 1;
}

/** The line of a field such as `spec.containers[0].image`, or of the nearest one around it. */
export function lineOf(text, field) {
  const lines = new LineCounter();
  let node = parseDocument(text, { lineCounter: lines }).contents;
  let at = node?.range?.[0] ?? 0;
  for (const step of steps(field)) {
    const items = node?.items ?? [];
    const pair = items.find((item) => item?.key && String(item.key.value) === step);
    const next = pair ? pair.value : items[Number(step)];
    if (!pair && !next?.range) break;
    at = (pair?.key ?? next).range[0];
    node = next;
  }
  return lines.linePos(at).line;
}

function steps(field) {
  return [...field.matchAll(/\[([^\]]*)\]|([^.[\]]+)/g)].map(([, inner, plain]) => plain ?? inner.replace(/^"|"$/g, ""));
}

/** What a refusal says, line by line. */
export function marks(text, error, first = 1) {
  const causes = error.causes?.filter((cause) => cause.field) ?? [];
  const found = causes.length ? causes : unknownFields(error.message);
  return found.map(({ field, message }) => ({ line: lineOf(text, field) + first - 1, message: `${field}: ${message}` }));
}

/** Strict decoding names fields in its text alone: `unknown field "spec.replicsa"`. */
function unknownFields(message) {
  return [...message.matchAll(/(unknown|duplicate) field "([^"]+)"/g)].map(([, what, field]) => ({ field, message: `${what} field` }));
}
