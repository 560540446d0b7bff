// Where the user is: the part of the address after "#", so that links can be shared. `#/list/pods?ns=default&q=web`
import { signal } from "../vendor/preact.js";

// The namespace of addresses that name none, for a user who may not see all namespaces.
let home = "";

export const route = signal(parse());
addEventListener("hashchange", () => (route.value = parse()));

/** The path and the query of an address. */
export function parse(address = location.hash) {
  const [path, query = ""] = address.replace(/^#\/?/, "").split("?");
  return { path: path.split("/").filter(Boolean).map(decode), query: { ns: home, ...Object.fromEntries(new URLSearchParams(query)) } };
}

export function setHome(namespace) {
  home = namespace;
  route.value = parse();
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** The address of a place; the namespace that is looked at comes along. */
export function link(path, query = {}) {
  const all = { ns: route.value.query.ns ?? "", ...query };
  const told = new URLSearchParams(Object.entries(all).filter(([, value]) => value)).toString();
  return `#/${path.map(encodeURIComponent).join("/")}${told ? `?${told}` : ""}`;
}

export function linkToList(kind, query) {
  return link(["list", kind.id ?? kind], query);
}

/** The address of an object's page. Objects without a namespace have "-" in its place. */
export function linkTo(kind, namespace, name, query) {
  return link(["show", kind.id ?? kind, namespace || "-", name], query);
}

export function go(address) {
  location.hash = address;
}

/** Change the query of where the user is, without a step in the browser's history. */
export function refine(change) {
  history.replaceState(null, "", link(route.value.path, { ...route.value.query, ...change }));
  route.value = parse();
}
