// One application: what is wrong with it, its services, volumes, deploys and recent changes, and the logs of all its pods.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { Deploys } from "../about/deploys.js";
import { Requests } from "../about/usage.js";
import { Volumes } from "../about/volumes.js";
import { useAllowed } from "../access.js";
import { revisions } from "../actions.js";
import { useSummary } from "../answers.js";
import { differences } from "../differences.js";
import { judgeApplication, progress, worstOf } from "../health.js";
import { byId } from "../kinds.js";
import { Age, Answered, Badge, Bar, Card, Empty, ListsNote, Note, Table, Tabs } from "../parts/basics.js";
import { Link } from "../parts/link.js";
import { Addresses, Changes } from "../parts/summary.js";
import { link, linkTo, route } from "../route.js";
import { usageOf, useUse } from "../use.js";
import { useVerdicts } from "../verdicts.js";
import { ROLLED, RolloutActions } from "./actions.js";
import { DataState, sourceOf } from "./applications.js";
import { WorkloadLogs } from "./logs.js";
import { ProjectRollBack } from "./rollback.js";
import { Cause, ObjectLink } from "./why.js";
import { images, kindIdOf, useWorkloads } from "./workloads.js";

const MAX_CHANGES = 8;

export function Application({ kind, namespace, name }) {
  const isThis = (one) => one.kind === kind && one.name === name;
  return html`<${Answered} answer=${useSummary("applications", namespace)}>${(summary) => {
    const application = summary.applications.find(isThis);
    if (!application) return html`<h1>${name}</h1><${Empty}>The namespace ${namespace} has no such application that you may see.<//>`;
    return html`<${Known} application=${application} summary=${summary} volumes=${summary.volumes.filter((one) => one.applications.some(isThis))} />`;
  }}<//>`;
}

function Known({ application, summary, volumes }) {
  const { kind, namespace, name, members } = application;
  const { rows, lists } = useWorkloads(namespace);
  const workloads = rows.filter((row) => members.some((member) => member.uid === row.uid));
  // A workload's change also changes the verdicts on its Services and Ingresses.
  const version = workloads.map((row) => row.object.metadata.resourceVersion).join();
  const verdicts = useVerdicts(members.map((member) => ({ ...member, namespace, judged: {}, version: `${member.resourceVersion} ${version}` })));
  const use = useUse("pods", namespace);
  const mayLogs = useAllowed("get", byId.value.get("pods"), { namespace, subresource: "log" });
  const sources = members.filter((member) => member.podLabels).map((member) => ({ kind: kindIdOf(member), name: member.name }));
  return html`
    <div class="object-bar">
      <p class="crumbs"><${Link} to=${link([])}>Applications<//></p>
      <span class="initial" aria-hidden="true">${name[0]}</span>
      <div class="space"><h1>${name} <${Badge} ...${judgeApplication(application, verdicts)} /></h1><span class="small">${sourceOf(application)}</span></div>
      ${kind === "Compose" && html`<div class="actions"><${ProjectRollBack} namespace=${namespace} project=${name} /></div>`}
    </div>
    <${Tabs} of=${[["", "Summary"], mayLogs && ["logs", "Logs"]]} />
    ${route.value.query.tab === "logs" ? html`<${WorkloadLogs} namespace=${namespace} name=${name} sources=${sources} />` : html`
      <${Causes} members=${members} verdicts=${verdicts} />
      <dl class="card figures">
        <div><dt>Addresses</dt><dd><${Addresses} of=${application.addresses} /></dd></div>
        <div><dt>Version</dt><dd>${application.version}</dd></div>
        <div><dt>Usage</dt><dd>${usageOf(use, namespace, members) || "Not measured"}</dd></div>
        <div><dt>Data</dt><dd><${DataState} application=${application} unseen=${summary.unseen} /></dd></div>
      </dl>
      <${Requests} namespace=${namespace} of=${members} />
      <${Card} title="Services"><${ListsNote} lists=${lists} />
        <${Services} application=${application} workloads=${workloads} verdicts=${verdicts} use=${use} /><//>
      ${volumes.length > 0 && html`<${Card} title="Volumes"><${Volumes} namespace=${namespace} summary=${summary} volumes=${volumes} /><//>`}
      ${kind === "Compose" && html`<${Deploys} namespace=${namespace} project=${name} version=${version} />`}
      ${workloads.length > 0 && html`<${RecentChanges} objects=${workloads.map((row) => row.object).filter((object) => ROLLED.has(object.kind))} />`}`}`;
}

/** Each cause once, although a broken pod breaks its Service and its Ingress too. */
function Causes({ members, verdicts }) {
  const answers = members.map(({ uid }) => verdicts?.get(uid)?.answer).filter((answer) => answer?.finding);
  const keys = answers.map(({ finding }) => JSON.stringify(finding.object));
  const distinct = answers.filter((_, index) => keys.indexOf(keys[index]) === index);
  return distinct.length > 0 && html`<section class="verdict stack ${distinct.some(({ state }) => state === "Broken") ? "bad" : "busy"}" aria-label="Why">
    ${distinct.map((answer) => html`<div><h2><${ObjectLink} of=${answer.object} /></h2><${Cause} answer=${answer} /></div>`)}
  </section>`;
}

function Services({ application: { kind, namespace, members }, workloads, verdicts, use }) {
  const cells = ({ uid, name, object, judged }) => {
    const count = progress(object);
    return [
      html`<${Link} to=${linkTo(kindIdOf(object), namespace, name)}>${name}<//><span class="why">${object.kind}</span>`,
      html`<${Badge} ...${judged.tone === "idle" ? judged : worstOf([{ uid }], verdicts)} />`,
      count ? html`<span class="rollout"><${Bar} ...${count} label="rollout of ${name}" />${count.ready}/${count.wanted}</span>` : object.spec.schedule,
      shortened(images(object)),
      usageOf(use, namespace, members.filter((member) => member.uid === uid)),
      html`<div class="actions"><${RolloutActions} kind=${byId.value.get(kindIdOf(object))} object=${object} withRollBack=${kind !== "Compose"} /></div>`,
    ];
  };
  return html`<${Table} columns=${["Name", "State", "Ready", "Image", "Usage", ""]} rows=${workloads.map(cells)} />`;
}

function shortened(text) {
  return text.replace(/@sha256:(\w{12})\w+/g, "@$1");
}

function RecentChanges({ objects }) {
  const [answer, setAnswer] = useState({});
  useEffect(() => {
    let isCurrent = true;
    const read = async (object) => (await revisions(byId.value.get(kindIdOf(object)), object)).map((one, index, all) => ({
      ...one, service: object.metadata.name, changes: all[index + 1] ? differences(all[index + 1].template, one.template) : [],
    }));
    Promise.allSettled(objects.map(read)).then((results) => {
      const lists = results.filter(({ value }) => value).map(({ value }) => value);
      const error = results.find(({ reason }) => reason)?.reason;
      if (isCurrent) setAnswer(lists.length ? { value: lists.flat(), lacking: error } : { error });
    });
    return () => void (isCurrent = false);
  }, [objects.map(({ metadata, status }) => `${metadata.uid} ${status?.observedGeneration}`).join()]);
  const cells = (one) => [
    one.service,
    html`${one.revision} ${one.current && html`<${Badge} word="Current" />`}`,
    shortened(one.images.join(", ")),
    html`<${Changes} of=${one.changes.map(shortened)} />`,
    html`<${Age} time=${one.created} /> ago`,
  ];
  const latest = (changes) => [...changes].sort((a, b) => b.created.localeCompare(a.created)).slice(0, MAX_CHANGES);
  return objects.length > 0 && html`<${Card} title="Recent changes"><${Answered} answer=${answer}>
    ${(changes) => html`<${Table} columns=${["Service", "Revision", "Image", "Changes", "First rolled out"]} rows=${latest(changes).map(cells)} empty="Nothing has been rolled out yet." />`}
  <//>${answer.lacking && html`<${Note}>Some are not shown: ${answer.lacking.message}<//>`}<//>`;
}
