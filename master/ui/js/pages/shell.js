// The frame around every page: the menu, the namespace, who is logged in; and the keys that work everywhere.
import { html, signal, useEffect } from "../../vendor/preact.js";
import { outage } from "../connection.js";
import { discardDrafts, draftTitles } from "../drafts.js";
import { byId, kinds, title } from "../kinds.js";
import { useList } from "../lists.js";
import { Note, Sayings } from "../parts/basics.js";
import { ask, Dialogs } from "../parts/dialog.js";
import { nextColours } from "../parts/screen.js";
import { useMaySee } from "../parts/link.js";
import { link, refine, route } from "../route.js";
import { logOut, ownNamespaces, user } from "../session.js";
import { useAllowed } from "../access.js";
import { Deferred } from "./deferred.js";
import { Events } from "./events.js";
import { useKeys } from "./keys.js";
import { Kinds, List } from "./list.js";
import { Overview } from "./overview.js";
import { Workloads } from "./workloads.js";

const MENU = [
  ["Compute", ["pods", "deployments.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch", "cronjobs.batch"]],
  ["Network", ["services", "ingresses.networking.k8s.io", "networkpolicies.networking.k8s.io"]],
  ["Storage", ["persistentvolumeclaims", "persistentvolumes", "storageclasses.storage.k8s.io"]],
  ["Configuration", ["configmaps", "secrets"]],
  ["Infrastructure", ["nodes", "namespaces"]],
];
const NAMES = { persistentvolumeclaims: "Volume claims", persistentvolumes: "Volumes" };
const PAGES = { data: "Data", cluster: "Cluster", alerts: "Alerts", checklist: "Checklist" };
// Outlines on a square of 16 units, by page.
const ICONS = {
  "": "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z",
  data: "M3 4a5 2 0 0 0 10 0a5 2 0 0 0-10 0v8a5 2 0 0 0 10 0V4M3 8a5 2 0 0 0 10 0",
  cluster: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h1M4.5 11.25h1",
  alerts: "M2.5 11.5h11L12 9V6a4 4 0 0 0-8 0v3zM6.5 14h3",
  checklist: "M8 1.5l5.5 2V8q0 4.5-5.5 6.5Q2.5 12.5 2.5 8V3.5zM5.5 8l2 2l3-4",
  workloads: "M8 1.5l6 3v7l-6 3l-6-3v-7zM2 4.5l6 3l6-3M8 7.5v7",
  events: "M1.5 8h3l2-5l3 10l2-5h3",
};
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
      <button class="quiet" onClick=${leave}>Log out</button>
    </header>
    <${Menu} place=${place} />
    <main id="main" tabindex="-1"><${Outage} /><${Place} path=${path} /></main>
    <${Dialogs} /><${Sayings} />`;
}

function Outage() {
  if (!outage.value) return null;
  const { cause, since } = outage.value;
  return html`<div class="outage"><${Note} tone="bad">${cause}. Nothing on this page is newer than ${since.toLocaleTimeString()}. It
    ${" "}catches up when the master is back.<//></div>`;
}

function leave() {
  const titles = draftTitles();
  if (!titles.length) return logOut();
  const discard = () => {
    discardDrafts();
    logOut();
  };
  ask("Discard what is not saved?", ({ close }) => html`<ul>${titles.map((title) => html`<li key=${title}>${title}</li>`)}</ul>
    <footer><button onClick=${close}>Cancel</button><button class="danger" onClick=${discard}>Discard and log out</button></footer>`);
}

function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

function Place({ path: [page = "", id, namespace, name] }) {
  if (Object.hasOwn(PAGES, page)) return html`<${Deferred} page=${PAGES[page]} />`;
  switch (page) {
    case "":
      return html`<${Overview} />`;
    case "application":
      return html`<${Deferred} page="Application" key=${`${id}/${namespace}/${name}`} kind=${id} namespace=${namespace} name=${name} />`;
    case "workloads":
      return html`<${Workloads} />`;
    case "events":
      return html`<${Events} />`;
    case "kinds":
      return html`<${Kinds} />`;
    case "list":
      if (id === "events") return html`<${Events} />`;
      if (id === "ingresses.networking.k8s.io") return html`<${Deferred} page="Ingresses" />`;
      return id === "nodes" ? html`<${Deferred} page="Nodes" />` : html`<${List} id=${id} />`;
    case "show":
      return html`<${Deferred} page="Show" key=${`${id}/${namespace}/${name}`} id=${id} namespace=${namespace === "-" ? "" : namespace} name=${name} />`;
    default:
      return html`<${Note} tone="bad">There is no such page.<//>`;
  }
}

function Menu({ place }) {
  const item = (path, name) => html`<${Entry} key=${path.join()} place=${place} path=${path} name=${name} />`;
  const kindItem = (kind) => item(["list", kind.id], NAMES[kind.id] ?? spaced(title(kind)));
  return html`<nav id="menu" class=${menuOpen.value ? "open" : ""} aria-label="Pages">
    <ul class="first">
      ${item([], "Overview")}${item(["data"], "Data")}${item(["cluster"], "Cluster")}
      ${item(["alerts"], "Alerts")}${item(["checklist"], "Checklist")}
      ${item(["workloads"], "Workloads")}${item(["events"], "Events")}
    </ul>
    ${MENU.map(([heading, ids]) => html`<div key=${heading}>
      <h2>${heading}</h2>
      <ul>${ids.map((id) => byId.value.get(id)).filter(Boolean).map(kindItem)}</ul>
    </div>`)}
    <${Custom} kindItem=${kindItem} />
    <ul>${item(["kinds"], "All kinds")}</ul>
  </nav>`;
}

function Entry({ place, path, name }) {
  if (!useMaySee(link(path))) return null;
  const own = path.join("/");
  const isCurrent = place === own || place.startsWith(own ? `show/${path[1]}/` : "application/");
  return html`<li><a href=${link(path)} aria-current=${isCurrent ? "page" : undefined}>
    ${ICONS[own] && html`<svg viewBox="0 0 16 16" aria-hidden="true"><path d=${ICONS[own]} /></svg>`}${name}</a></li>`;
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
  const own = ownNamespaces.value;
  const names = [...own, ...list.all.value.map((row) => row.name)].sort();
  if (chosen && !names.includes(chosen)) names.unshift(chosen);
  const choose = (event) => refine({ ns: event.currentTarget.value });
  // A user whose namespaces are not known types a name.
  if (may === false && !own.length) return html`<input class="namespace" aria-label="Namespace" placeholder="Namespace" value=${chosen} onChange=${choose} />`;
  return html`<select class="namespace" aria-label="Namespace" value=${chosen} onChange=${choose}>
    ${!own.length && html`<option value="">All namespaces</option>`}${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
  </select>`;
}
