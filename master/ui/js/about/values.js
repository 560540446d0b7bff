// ConfigMaps and Secrets: their values as text; secret ones when they are asked for.
import { html, useState } from "../../vendor/preact.js";
import { bytes } from "../format.js";
import { Card, Note } from "../parts/basics.js";
import { Metadata } from "./general.js";

export function Values({ object }) {
  const secret = object.kind === "Secret";
  const entries = [...Object.entries(object.data ?? {}), ...Object.entries(object.binaryData ?? {})];
  return html`<${Card} title=${secret ? `Values (${object.type})` : "Values"} wide>
    ${!entries.length && html`<${Note}>It is empty.<//>`}
    ${entries.map(([name, value]) => html`<${Value} key=${name} name=${name} value=${value} secret=${secret} encoded=${secret || name in (object.binaryData ?? {})} />`)}
  <//><${Metadata} object=${object} />`;
}

function Value({ name, value, secret, encoded }) {
  const [open, setOpen] = useState(!secret);
  return html`<h3>${name} ${secret && html`<button class="quiet" aria-pressed=${open} onClick=${() => setOpen(!open)}>${open ? "Hide" : "Show"}<span class="hidden"> ${name}</span></button>`}</h3>
    ${open && html`<pre class="text" tabindex="0" aria-label=${name}>${encoded ? decode(value) : value}</pre>`}`;
}

function decode(value) {
  const data = Uint8Array.from(atob(value), (one) => one.charCodeAt(0));
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(data);
  } catch {
    return `${bytes(data.length)} of binary data`;
  }
}
