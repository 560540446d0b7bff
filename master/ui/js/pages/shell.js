// The frame around every page: the menu, the namespace, who is logged in; and the keys that work everywhere.
import { html, signal, useEffect } from "../../vendor/preact.js";
import { useOutage } from "../connection.js";
import { byId, kinds, title } from "../kinds.js";
import { useList } from "../lists.js";
import { Note, Sayings } from "../parts/basics.js";
import { Dialogs } from "../parts/dialog.js";
import { nextColours } from "../parts/screen.js";
import { link, refine, route } from "../route.js";
import { logOut, user } from "../session.js";
import { useAllowed } from "../access.js";
import { Show } from "./deferred.js";
import { Events } from "./events.js";
import { useKeys } from "./keys.js";
import { Kinds, List } from "./list.js";
import { Nodes } from "./nodes.js";
import { Overview } from "./overview.js";
import { Workloads } from "./workloads.js";

const MENU = [
  ["", ["nodes", "namespaces"]],
  ["Workloads", ["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"]],
  ["Network", ["services", "ingresses.networking.k8s.io", "networkpolicies.networking.k8s.io"]],
  ["Storage", ["persistentvolumeclaims", "persistentvolumes", "storageclasses.storage.k8s.io"]],
  ["Configuration", ["configmaps", "secrets"]],
];
const NAMES = { persistentvolumeclaims: "Volume claims", persistentvolumes: "Volumes" };
const menuOpen = signal(false);

export function Shell() {
  useKeys();
  const { path } = route.value;
  const place = path.join("/");
  useEffect(() => {
    menuOpen.value = false;
    document.title = `${path[3] ?? path[1] ?? (path[0] || "Overview")} · Kybern`;
  }, [place]);
  return html`
    <a class="skip" href="#main" onClick=${skip}>Skip to the content</a>
    <header class="top">
      <button class="quiet menu-button" aria-expanded=${menuOpen.value} aria-controls="menu" onClick=${() => (menuOpen.value = !menuOpen.value)}>☰<span class="hidden"> Menu</span></button>
      <a class="home" href=${link([])}><img src="icon.svg" alt="" width="22" height="22" /> Kybern</a>
      <${Namespace} />
      <span class="space"></span>
      <button class="quiet" title="Light or dark" aria-label="Light or dark" onClick=${nextColours}>◐</button>
      <span class="who" title=${[user.value.username, ...(user.value.groups ?? [])].join(", ")}>${user.value.username.replace(/^system:serviceaccount:/, "")}</span>
      <button class="quiet" onClick=${() => logOut()}>Log out</button>
    </header>
    <${Menu} place=${place} />
    <main id="main" tabindex="-1"><${Outage} /><${Place} path=${path} /></main>
    <${Dialogs} /><${Sayings} />`;
}

function Outage() {
  const outage = useOutage();
  if (!outage) return null;
  return html`<div class="outage"><${Note} tone="bad">${outage.cause}. This page shows the cluster as of ${outage.since.toLocaleTimeString()} and
    ${" "}catches up when the master is back. The other masters serve the same page.<//></div>`;
}

function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

function Place({ path: [page = "", id, namespace, name] }) {
  switch (page) {
    case "":
      return html`<${Overview} />`;
    case "workloads":
      return html`<${Workloads} />`;
    case "events":
      return html`<${Events} />`;
    case "kinds":
      return html`<${Kinds} />`;
    case "list":
      if (id === "events") return html`<${Events} />`;
      return id === "nodes" ? html`<${Nodes} />` : html`<${List} id=${id} />`;
    case "show":
      return html`<${Show} key=${`${id}/${namespace}/${name}`} id=${id} namespace=${namespace === "-" ? "" : namespace} name=${name} />`;
    default:
      return html`<${Note} tone="bad">There is no such page.<//>`;
  }
}

function Menu({ place }) {
  const item = (path, name) =>
    html`<li key=${name}><a href=${link(path)} aria-current=${place === path.join("/") || place.startsWith(`show/${path[1]}/`) ? "page" : undefined}>${name}</a></li>`;
  const kindItem = (kind) => item(["list", kind.id], NAMES[kind.id] ?? spaced(title(kind)));
  return html`<nav id="menu" class=${menuOpen.value ? "open" : ""} aria-label="Pages">
    <ul>${item([], "Overview")}${item(["workloads"], "Workloads")}${item(["events"], "Events")}</ul>
    ${MENU.map(([heading, ids]) => html`<div key=${heading}>
      ${heading && html`<h2>${heading}</h2>`}
      <ul>${ids.map((id) => byId.value.get(id)).filter(Boolean).map(kindItem)}</ul>
    </div>`)}
    <${Custom} kindItem=${kindItem} />
    <ul>${item(["kinds"], "All kinds")}</ul>
  </nav>`;
}

const OWN = /(^|\.)k8s\.io$/;

/** Kinds that people have added. */
function Custom({ kindItem }) {
  const added = kinds.value.filter((one) => one.group.includes(".") && !OWN.test(one.group) && one.verbs.includes("list"));
  if (!added.length) return null;
  return html`<div><h2>Custom resources</h2><ul>${added.map(kindItem)}</ul></div>`;
}

function spaced(name) {
  const words = name.replace(/([a-z])([A-Z])/g, "$1 $2");
  return words.slice(0, 1) + words.slice(1).toLowerCase();
}

function Namespace() {
  const kind = byId.value.get("namespaces");
  const may = useAllowed("list", kind);
  const list = useList(may ? kind : null);
  const chosen = route.value.query.ns ?? "";
  const names = list.all.value.map((row) => row.name).sort();
  if (chosen && !names.includes(chosen)) names.unshift(chosen);
  const choose = (event) => refine({ ns: event.currentTarget.value });
  // Users who may not list namespaces type the name of their own.
  if (may === false) return html`<input class="namespace" aria-label="Namespace" placeholder="Namespace" value=${chosen} onChange=${choose} />`;
  return html`<select class="namespace" aria-label="Namespace" value=${chosen} onChange=${choose}>
    <option value="">All namespaces</option>${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
  </select>`;
}
