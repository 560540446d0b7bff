// The server's own columns of a kind (those of `kubectl get`), as columns of a Grid.
import { html } from "../../vendor/preact.js";
import { judgePod, toneOf } from "../health.js";
import { Age, Badge } from "./basics.js";

const STATES = /^(status|state|phase|ready|available|synced|health|type|conditions?)$/i;
const MINOR_ON_PHONE = new Set(["Ready", "Restarts", "Containers", "Images", "Selector", "Roles", "Version"]);

/** `definitions`: the table's; `wide` adds the columns that `kubectl get -o wide` has. */
export function columnsOf(kind, definitions, { wide = false, everywhere = false } = {}) {
  const told = definitions.map((definition, index) => ({ ...definition, index }));
  const chosen = told.filter((one) => wide || one.priority === 0 || (kind.id === "pods" && one.name === "Node"));
  const columns = chosen.map((one) => column(kind, one, told));
  if (everywhere && kind.namespaced) columns.unshift({ title: "Namespace", get: (row) => row.namespace, minor: true });
  return columns;
}

function column(kind, { name, index, type, description }, all) {
  const get = (row) => row.cells[index] ?? "";
  const common = { title: name, about: description, get };
  if (name === "Name") return { ...common, get: (row) => row.name, grow: true };
  if (name === "Age" || (type === "date" && name === "Created At")) {
    return { ...common, get: (row) => (row.created ? "10d10h" : ""), order: (row) => invert(row.created), show: (row) => html`<${Age} time=${row.created} />` };
  }
  if (kind.id === "pods" && name === "Status") {
    const ready = all.find((one) => one.name === "Ready").index;
    return { ...common, show: (row, value) => html`<${Badge} ...${{ ...judgePod(row.cells[ready], value), word: value }} />` };
  }
  if (STATES.test(name)) return { ...common, show: shownState, minor: kind.id === "pods" && name === "Ready" };
  return { ...common, minor: MINOR_ON_PHONE.has(name) || index > 3 };
}

/** The youngest has the least age, and the latest time. */
function invert(time) {
  return time ? 1e14 - Date.parse(time) : 0;
}

function shownState(_, value) {
  const text = String(value);
  const [up, of] = text.split("/");
  if (of !== undefined && /^\d+$/.test(up)) return html`<span class=${up === of ? "" : "text-busy"}>${text}</span>`;
  const tone = toneOf(text);
  return tone ? html`<${Badge} tone=${tone} word=${text} />` : text;
}
