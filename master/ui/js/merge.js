// Merges the user's edit of an object with what others have changed since the edit began. Pure.
import { parseDocument } from "../vendor/yaml.js";

// Values stay text as they were written, so that only the server decides what `yes` or `0644` means.
const AS_WRITTEN = { schema: "failsafe", customTags: ["null"] };
const VERSION = ["metadata", "resourceVersion"];
// The cluster writes these fields, so deleting or changing them in the text is no cause for a conflict.
const WRITTEN_BY_CLUSTER = /^(status($|[.[])|metadata\.(resourceVersion|generation)$)/;

/**
 * {text, conflicts} for three YAML texts of one object. `conflicts` is [{field, theirs}] for the fields that both have changed
 * to different values. The text has the user's values there.
 */
export function merge(base, mine, theirs) {
  const [before, edited, latest] = [base, mine, theirs].map((text) => parseDocument(text, AS_WRITTEN));
  // The merged text would lack all documents but the first.
  if (edited.errors.length) throw new Error("The text must be one YAML document.");
  const conflicts = [];
  edited.contents = mergeNodes(before.contents, edited.contents, latest.contents, "", conflicts);
  // Without the version, the server would also overwrite a change that is newer than `theirs`.
  edited.setIn(VERSION, latest.getIn(VERSION, true));
  return { text: edited.toString({ lineWidth: 0 }), conflicts };
}

/** An absent field is undefined. */
function mergeNodes(base, mine, theirs, field, conflicts) {
  if (isSame(base, theirs) || isSame(mine, theirs)) return mine;
  if (isSame(base, mine)) return theirs;
  const [before, edited, latest] = [base, mine, theirs].map(partsOf);
  if (!edited || !latest || isList(mine) !== isList(theirs)) {
    if (WRITTEN_BY_CLUSTER.test(field)) return theirs;
    conflicts.push({ field, theirs: theirs?.toJSON() });
    return mine;
  }
  const order = [...edited.keys()];
  const isReordered = !isSameValue(order, [...(before?.keys() ?? [])]);
  const names = new Set(isReordered ? [...order, ...latest.keys()] : [...latest.keys(), ...order]);
  mine.items = [];
  for (const name of names) {
    const inner = isList(mine) ? `${field}[${order.indexOf(name)}]` : !field ? name : name.includes(".") ? `${field}[${name}]` : `${field}.${name}`;
    const [old, own, other] = [before, edited, latest].map((parts) => parts?.get(name));
    const node = mergeNodes(old?.node, own?.node, other?.node, inner, conflicts);
    if (node !== undefined) mine.items.push(isList(mine) ? node : Object.assign((own ?? other).pair, { value: node }));
  }
  return mine;
}

function isList(node) {
  return node.constructor.tagName === "tag:yaml.org,2002:seq";
}

/** A map's fields, or the items of a list whose items have names, as a Map to {node, pair}. Null for what is merged as a whole. */
function partsOf(node) {
  if (!node?.items) return null;
  const named = node.items.map((item) => (isList(node) ? [item.get?.("name"), { node: item }] : [item.key?.value, { node: item.value, pair: item }]));
  const parts = new Map(named);
  return parts.size === named.length && named.every(([name]) => typeof name === "string") ? parts : null;
}

function isSame(one, other) {
  return isSameValue(one?.toJSON(), other?.toJSON());
}

function isSameValue(one, other) {
  if (!one || !other || typeof one !== "object" || typeof other !== "object") return one === other;
  const names = Object.keys(one);
  return Array.isArray(one) === Array.isArray(other) && names.length === Object.keys(other).length && names.every((name) => isSameValue(one[name], other[name]));
}
