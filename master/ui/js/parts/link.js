// Links to the dashboard's own pages. A page that would refuse the user is not linked to.
import { html } from "../../vendor/preact.js";
import { allowed, allowedPath, useReview } from "../access.js";
import { byId } from "../kinds.js";
import { parse } from "../route.js";

const EVERY_KIND = { id: "*", group: "*", plural: "*" };
// The kind without which a page shows nothing.
const SUBJECTS = { data: "persistentvolumeclaims", cluster: "nodes", checklist: "nodes", workloads: "deployments.apps", events: "events" };

/** Whether the user may see the page at an address. The widest questions come first, because many links share their answers. */
async function maySee(address) {
  const { path: [page, id, ownNamespace, name], query } = parse(address);
  if (page === "alerts") return allowedPath("/kybern/v1/alerts");
  const subject = page === "list" || page === "show" ? id : SUBJECTS[page];
  if (!subject) return true;
  const kind = byId.value.get(subject);
  if (!kind?.verbs.includes("list")) return false;
  if (await allowed("*", EVERY_KIND)) return true;
  // An object's page lists it by its name, in order to watch it.
  const namespace = kind.namespaced ? ownNamespace ?? query.ns : "";
  return (await allowed("list", kind, { namespace })) || (Boolean(name) && allowed("list", kind, { namespace, name }));
}

/** Those of some places, each with an `address`, that the user may see. */
export async function visible(places) {
  const answers = await Promise.all(places.map(({ address }) => maySee(address)));
  return places.filter((_, index) => answers[index]);
}

/** The same in a component: undefined until the server has answered. */
export function useVisible(places) {
  return useReview(() => visible(places), places.map(({ address }) => address).join(" "));
}

export function useMaySee(address) {
  return useReview(() => maySee(address), address);
}

/** A link, or only its text for a user who may not follow it. */
export function Link({ to, children }) {
  return useMaySee(to) ? html`<a href=${to}>${children}</a>` : children;
}
