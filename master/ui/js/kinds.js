// The kinds that this server serves, from its discovery; and where their objects are.
import { computed, signal } from "../vendor/preact.js";
import { call } from "./api.js";

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/** All kinds in their preferred version: {id, group, version, plural, kind, namespaced, verbs, subresources, custom}. */
export const kinds = signal([]);
/** The same by id: "pods", "deployments.apps", as kubectl names them. */
export const byId = computed(() => new Map(kinds.value.map((kind) => [kind.id, kind])));
/** Other paths that the server answers, such as "/kybern/v1/why". */
export const paths = signal(new Set());

export async function discover() {
  const [core, groups, root] = await Promise.all([
    call("/api", { accept: AGGREGATED }),
    call("/apis", { accept: AGGREGATED }),
    call("/"),
  ]);
  kinds.value = [...core.items, ...groups.items].flatMap(kindsOf);
  paths.value = new Set(root.paths ?? []);
}

function kindsOf(group) {
  const name = group.metadata?.name ?? "";
  const found = new Map();
  for (const version of group.versions ?? []) {
    for (const resource of version.resources ?? []) {
      if (found.has(resource.resource)) continue; // a later, less preferred version
      found.set(resource.resource, {
        id: name ? `${resource.resource}.${name}` : resource.resource,
        group: name,
        version: version.version,
        plural: resource.resource,
        kind: resource.responseKind?.kind ?? resource.resource,
        namespaced: resource.scope === "Namespaced",
        verbs: resource.verbs ?? [],
        short: resource.shortNames ?? [],
        subresources: (resource.subresources ?? []).map((one) => one.subresource),
      });
    }
  }
  return [...found.values()];
}

/** The kind of an object or of an owner reference; undefined when it is not served. */
export function kindOf({ apiVersion, kind }) {
  const group = apiVersion.includes("/") ? apiVersion.split("/")[0] : "";
  return kinds.value.find((one) => one.kind === kind && one.group === group);
}

/** The path of a kind's collection, of an object in it, or of an object's subresource. */
export function pathOf(kind, namespace = "", name = "", subresource = "") {
  const parts = kind.group ? ["apis", kind.group, kind.version] : ["api", kind.version];
  if (kind.namespaced && namespace) parts.push("namespaces", namespace);
  parts.push(kind.plural);
  if (name) parts.push(name);
  if (subresource) parts.push(subresource);
  return `/${parts.map(encodeURIComponent).join("/")}`;
}

/** "Deployments": the kind's name in the plural, with its capitals. */
export function title(kind) {
  const { kind: one, plural } = kind;
  const start = one.toLowerCase();
  if (plural.startsWith(start)) return one + plural.slice(start.length);
  return plural.startsWith(start.slice(0, -1)) ? one.slice(0, -1) + plural.slice(start.length - 1) : plural;
}
