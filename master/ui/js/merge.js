// Merges the user's edit of an object with what others have changed since the edit began. Pure.
import { parseDocument, stringify } from "../vendor/yaml.js";

// Values stay text as they were written, so that only the server decides what `yes` or `0644` means.
const AS_WRITTEN = { schema: "failsafe", customTags: ["null"] };
const VERSION = ["metadata", "resourceVersion"];
// The cluster writes these fields, so deleting or changing them in the text is no cause for a conflict.
const WRITTEN_BY_CLUSTER = /^(status($|[.[])|metadata\.(resourceVersion|generation)$)/;
// The server reads YAML 1.1, which takes these characters for line breaks or refuses them unless they are escaped.
const TO_ESCAPE = /[\x7f-\x9f\u2028\u2029]/g;

/**
 * {text, conflicts} for three YAML texts of one object. `conflicts` is [{field, theirs}] for the fields that both have changed
 * to different values. The text has the user's values there.
 */
export function merge(base, mine, theirs) {
  const [before, edited, latest] = [base, mine, theirs].map((text) => parseDocument(text, AS_WRITTEN));
  // The merged text would lack all documents but the first.
  if (edited.errors.length) throw new Error("The text must be one YAML document.");
  for (const document of [before, edited, latest]) document.contents = spelledOut(document.contents, new Map());
  const conflicts = [];
  edited.contents = mergeNodes(before.contents, edited.contents, latest.contents, "", conflicts);
  // Without the version, the server would also overwrite a change that is newer than `theirs`.
  edited.setIn(VERSION, latest.getIn(VERSION, true));
  const escape = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return { text: edited.toString({ lineWidth: 0, doubleQuotedAsJSON: true }).replace(TO_ESCAPE, escape), conflicts };
}

/**
 * Replace each alias by a copy, which neither follows the changes of others nor loses its anchor to them.
 * Texts get double quotes, because other styles do not bring every text to the server unchanged.
 */
function spelledOut(node, anchors) {
  if (!node) return node;
  if (node.resolve) return anchors.get(node.source)?.clone() ?? node;
  if (node.items && isList(node)) node.items = node.items.map((item) => spelledOut(item, anchors));
  else if (node.items) for (const pair of node.items) [pair.key, pair.value] = [spelledOut(pair.key, anchors), spelledOut(pair.value, anchors)];
  else if (node.type !== "PLAIN" || node.source.match(TO_ESCAPE)) node.type = "QUOTE_DOUBLE";
  if (node.anchor) anchors.set(node.anchor, node);
  delete node.anchor;
  return node;
}

/** An absent field is undefined. */
function mergeNodes(base, mine, theirs, field, conflicts) {
  if (isSame(base, theirs) || isSame(mine, theirs)) return mine;
  if (isSame(base, mine)) return theirs;
  const [before, edited, latest] = [base, mine, theirs].map(partsOf);
  const haveParts = edited && latest && (before || !base?.items) && isList(mine) === isList(theirs);
  const names = haveParts && mergeOrder(...[before, edited, latest].map((parts) => [...(parts?.keys() ?? [])]), isList(mine));
  if (!names) {
    if (WRITTEN_BY_CLUSTER.test(field)) return theirs;
    conflicts.push({ field, theirs: theirs?.toJSON() });
    return mine;
  }
  const order = [...edited.keys()];
  mine.items = [];
  for (const name of names) {
    const inner = isList(mine) ? `${field}[${order.indexOf(name)}]` : !field ? name : name.includes(".") ? `${field}[${name}]` : `${field}.${name}`;
    const [old, own, other] = [before, edited, latest].map((parts) => parts?.get(name));
    const node = mergeNodes(old?.node, own?.node, other?.node, inner, conflicts);
    if (node !== undefined) mine.items.push(isList(mine) ? node : Object.assign((own ?? other).pair, { value: node }));
  }
  return mine;
}

/** All names, in the order of whoever has changed that. Null if the order `matters`, and both have changed it differently. */
function mergeOrder(base, mine, theirs, matters) {
  const agree = (one, other) => String(one.filter((name) => other.includes(name))) === String(other.filter((name) => one.includes(name)));
  const [leading, other] = agree(base, mine) ? [theirs, mine] : [mine, theirs];
  if (matters && !agree(base, other) && !agree(mine, theirs)) return null;
  const names = [...leading];
  // A name that only the other one has stays behind its neighbour, since init containers and variables depend on earlier ones.
  other.forEach((name, index) => names.includes(name) || names.splice(names.indexOf(other[index - 1]) + 1, 0, name));
  return names;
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
  if (!one || !other) return one === other;
  if (!one.items || !other.items) {
    const isSameType = () => one.type === other.type || !needsQuotes(one.value);
    return !one.items && !other.items && one.value === other.value && one.tag === other.tag && isSameType();
  }
  if (isList(one) !== isList(other) || one.items.length !== other.items.length) return false;
  if (isList(one)) return one.items.every((item, index) => isSame(item, other.items[index]));
  const values = new Map(other.items.map(({ key, value }) => [key?.value, value]));
  return one.items.every(({ key, value }) => isSame(value, values.get(key?.value)));
}

/** Whether a text such as 80 or yes is something else without quotes. */
function needsQuotes(text) {
  return /^["']/.test(stringify(text, { compat: "yaml-1.1" }));
}
