// The applications on the first page. The server groups them, and their health is that of `kybern why`.
import { html } from "../../vendor/preact.js";
import { filter } from "../filter.js";
import { plural } from "../format.js";
import { judgeApplication } from "../health.js";
import { Answered, Badge, Empty } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { Addresses, BackupBadge, linkToApplication } from "../parts/summary.js";
import { refine, route } from "../route.js";
import { usageOf } from "../use.js";

const MAX_SHOWN = 60;
const SOURCES = { Compose: "Compose project", Helm: "Helm release" };

export function sourceOf({ kind, namespace }) {
  return `${SOURCES[kind] ?? kind} in ${namespace}`;
}

export function Applications({ summary, verdicts, use }) {
  const { q = "" } = route.value.query;
  const all = summary.value?.applications ?? [];
  const rows = filter(all.map((one) => ({ ...one, text: [one.kind, one.version, ...one.addresses.map(({ text }) => text)].join(" ") })), q);
  return html`<section class="stack" aria-label="Applications">
    <div class="list-bar"><h2>Applications <span class="count">${all.length || ""}</span></h2><span class="space"></span>
      <input type="search" id="filter" placeholder="Filter   ( / )" aria-label="Filter" value=${q} onInput=${(event) => refine({ q: event.currentTarget.value })} /></div>
    <${Answered} answer=${summary}>${({ unseen }) => html`
      ${!rows.length && html`<${Empty}>${all.length ? "Nothing matches the filter." : unseen.length ? "Nothing that you may see runs here." : html`Nothing runs here yet. Start with <code>kybern compose up -d</code>`}<//>`}
      <div class="applications">${rows.slice(0, MAX_SHOWN).map((one) => html`
        <${ApplicationCard} key=${linkToApplication(one)} application=${one} health=${judgeApplication(one, verdicts)} use=${use} unseen=${unseen} />`)}</div>
      ${rows.length > MAX_SHOWN && html`<p class="note">The filter finds the other ${plural(rows.length - MAX_SHOWN, "application")}.</p>`}`}<//>
  </section>`;
}

export function DataState({ application: { backup }, unseen }) {
  if (backup) return html`<${BackupBadge} of=${backup} />`;
  return html`<span class="small">${unseen.includes("persistentvolumeclaims") ? "You may not see volumes" : "No volumes"}</span>`;
}

function ApplicationCard({ application, health, use, unseen }) {
  const { name, namespace, members, addresses, version } = application;
  return html`<article class="card application ${health.tone}">
    <header>
      <span class="initial" aria-hidden="true">${name[0]}</span>
      <div class="space"><h3><${Link} to=${linkToApplication(application)}>${name}<//></h3><span class="small">${sourceOf(application)}</span></div>
      <${Badge} ...${health} />
    </header>
    <${Addresses} of=${addresses} most=${2} />
    <code class="small breaks" title="Version">${version}</code>
    <footer><span class="small">${usageOf(use, namespace, members)}</span><${DataState} application=${application} unseen=${unseen} /></footer>
  </article>`;
}
