// The volumes of one namespace: their use, their copies and their backups, with buttons to back up and to restore.
import { html } from "../../vendor/preact.js";
import { useAllowed } from "../access.js";
import { useAnswer, useNodeStats } from "../answers.js";
import { age, bytes, moment, now, plural, quantity } from "../format.js";
import { byId } from "../kinds.js";
import { Answered, Badge, Failure, Loading, Meter, Note } from "../parts/basics.js";
import { Confirm, runCommand } from "../parts/command.js";
import { ask } from "../parts/dialog.js";
import { Link } from "../parts/link.js";
import { BackupBadge, linkToApplication } from "../parts/summary.js";
import { linkTo } from "../route.js";

const CLAIMS = "persistentvolumeclaims";
const MIN_SPAN = 3_600_000;

/** Each listing starts restic on the master, so it is repeated only for another `version`. */
function useBackups(namespace, options) {
  const answer = useAnswer("/kybern/v1/volumebackups", { namespace }, { every: 0, ...options });
  // Those of an earlier namespace of this name are other people's data, which no button should offer.
  return { ...answer, value: answer.value?.filter((backup) => !backup.earlier) };
}

/** `summary` is the server's, and `volumes` are some of its volumes. `withDeleted` adds claims that only backups still have. */
export function Volumes({ namespace, summary, volumes, withDeleted = false }) {
  const isListed = summary.hasDestination && !summary.unseen.includes(CLAIMS);
  const listing = useBackups(namespace, { queued: true, may: isListed || undefined, version: volumes.map((one) => one.backup.last).join() });
  const backupsOf = (name) => listing.value?.filter((backup) => backup.claim === name);
  const present = new Set(summary.volumes.filter((one) => one.namespace === namespace).map((one) => one.name));
  const deleted = withDeleted ? [...new Set(listing.value?.map((backup) => backup.claim))].filter((name) => !present.has(name)) : [];
  const isLoading = isListed && !listing.value && !listing.error;
  return html`${listing.error && html`<${Failure} error=${listing.error} />`}
    <ul class="bare volumes">
      ${volumes.map((one) => html`<${Volume} key=${`${one.name} ${one.copies[0]?.node}`} volume=${one} backups=${backupsOf(one.name)} isLoading=${isLoading} />`)}
      ${deleted.map((name) => html`<${Deleted} key=${name} namespace=${namespace} name=${name} backups=${backupsOf(name)} />`)}
    </ul>`;
}

function Volume({ volume, backups, isLoading }) {
  const { namespace, name, backup, isClaim, activity } = volume;
  const may = useAllowed("patch", isClaim ? byId.value.get(CLAIMS) : null, { namespace, name }) && !activity;
  const users = volume.applications.map((one, index) => html`${index > 0 && ", "}<${Link} to=${linkToApplication(one)}>${one.name}<//>`);
  return html`<li class=${backup.state === "Missing" ? "exposed" : ""}>
    <div><strong>${isClaim ? html`<${Link} to=${linkTo(CLAIMS, namespace, name)}>${name}<//>` : name}</strong>
      <span class="why">${users.length ? html`Used by ${users}` : "Used by no application"}</span></div>
    <div>${isClaim ? html`<${Use} volume=${volume} />` : "A folder of a node"}<${Copies} of=${volume.copies} /></div>
    <div><${BackupBadge} of=${backup} /><span class="why">${backup.detail}</span></div>
    <div>${activity ? html`<${Loading}>${activity}<//>` : isClaim && isLoading ? html`<${Loading} />` : html`<${TimeLine} backups=${backups} />`}</div>
    <div class="actions">
      ${may && backup.possible && html`<button onClick=${() => runCommand(`Backing up ${name}`, { action: "backup", namespace, claim: name })}>Back up now</button>`}
      ${may && backups?.length > 0 && html`<button onClick=${() => restore(namespace, name, true)}>Restore</button>`}
    </div>
  </li>`;
}

function Deleted({ namespace, name, backups }) {
  const may = useAllowed("create", byId.value.get(CLAIMS), { namespace });
  return html`<li>
    <div><strong>${name}</strong><span class="why">The claim was deleted</span></div>
    <div>${bytes(backups.at(-1).size ?? 0)}</div>
    <div><${Badge} word="Only in backups" /></div>
    <div><${TimeLine} backups=${backups} /></div>
    <div class="actions">${may && html`<button onClick=${() => restore(namespace, name, false)}>Restore</button>`}</div>
  </li>`;
}

function Use({ volume: { namespace, name, size, copies } }) {
  const { value } = useNodeStats(copies[0]?.node, useAllowed("get", byId.value.get("nodes"), { subresource: "proxy" }));
  const measured = value?.pods?.flatMap((pod) => pod.volume ?? []).find(({ pvcRef }) => pvcRef?.name === name && pvcRef.namespace === namespace);
  if (!measured) return `${size} requested`;
  return html`<${Meter} share=${measured.usedBytes / quantity(size)} label="Use of ${name}" text="${bytes(measured.usedBytes)} of ${bytes(quantity(size))}" />`;
}

function Copies({ of }) {
  const nodes = of.map(({ node, current }) => (current ? node : `${node} (behind)`)).join(" and ");
  return of.length > 0 && html`<span class="why">${plural(of.length, "copy", "copies")}, on ${nodes}</span>`;
}

function describe({ id, time, size = 0, own, consistent }) {
  const mark = consistent ? "" : consistent === false ? ", not consistent" : ", consistency unknown";
  return `${moment(time)} (${age(time)} ago), ${bytes(size)}, ${id.slice(0, 8)}${mark}${own ? "" : ", not from this cluster"}`;
}

/** A dot for each backup, from the oldest until now. */
function TimeLine({ backups }) {
  if (!backups?.length) return null;
  const ages = backups.map(({ time }) => Math.max(0, now.value - Date.parse(time)));
  const span = Math.max(MIN_SPAN, ...ages);
  return html`<div class="time-line" role="img" aria-label="The newest backup: ${describe(backups.at(-1))}">
      ${backups.map((backup, index) => html`<span key=${backup.id} title=${describe(backup)} style=${{ right: `${(100 * ages[index]) / span}%` }}></span>`)}
    </div>
    <div class="ends small"><span>${age(now.value - span)} ago</span><span>${plural(backups.length, "backup")}</span><span>now</span></div>`;
}

const ownFirst = (a, b) => Boolean(b.own) - Boolean(a.own);

function restore(namespace, claim, exists) {
  ask(`Restore ${claim}?`, ({ close }) => {
    const act = ({ backup }) => runCommand(`Restoring ${claim}`, { action: "restore", namespace, claim, backup, overwrite: exists });
    return html`<${Answered} answer=${useBackups(namespace)}>${(backups) => html`
      <${Confirm} verb=${exists ? "Replace the files" : "Create the claim"} danger=${exists} act=${act} close=${close}>
        <label for="backup">Backup</label>
        <select id="backup" name="backup" required>
          ${backups.filter((one) => one.claim === claim).reverse().sort(ownFirst).map((one) => html`<option key=${one.id} value=${one.id.slice(0, 8)}>${describe(one)}</option>`)}
        </select>
        ${exists && html`<${Note} tone="busy">This replaces all files of the volume <strong>${namespace}/${claim}</strong>, so the volume loses what was written since that backup. Its pods restart.<//>`}
      <//>`}<//>`;
  });
}
