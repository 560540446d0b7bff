// What a container writes, as it writes it: followed, searched, and also that of the container before.
import { html, useEffect, useMemo, useRef, useState } from "../../vendor/preact.js";
import { call, close, socket } from "../api.js";
import { byId, pathOf } from "../kinds.js";
import { Note } from "../parts/basics.js";

const TAIL = 2000;
const MAX_LINES = 50_000;
const LINE = 18;
const GATHER = 80;
// Colours and movements of terminals.
// eslint-disable-next-line no-control-regex
const ESCAPES = /\x1b(?:\[[0-9;?]*[ -/]*[@-~]|\][^\x07]*\x07|[@-_])|\r/g;

export function containersOf({ spec }) {
  return [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])].map((one) => one.name);
}

export function Logs({ pod }) {
  const names = containersOf(pod);
  const [container, setContainer] = useState(pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"] ?? names[0]);
  const [previous, setPrevious] = useState(false);
  const [times, setTimes] = useState(false);
  const [typed, setTyped] = useState("");
  const { lines, error, ended } = useLines(pod, { container, previous, timestamps: times });
  const found = useMemo(() => search(lines, typed), [lines, typed]);
  return html`<div class="logs">
    <div class="list-bar">
      <select aria-label="Container" value=${container} onChange=${(event) => setContainer(event.currentTarget.value)}>
        ${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
      <input type="search" id="filter" placeholder="Search   ( / )" aria-label="Search in the log" value=${typed} onInput=${(event) => setTyped(event.currentTarget.value)} />
      <span class="small" data-lines=${found.length}>${typed && `${found.length.toLocaleString("en")} of `}${lines.length.toLocaleString("en")} lines</span>
      <span class="space"></span>
      <label><input type="checkbox" checked=${previous} onChange=${() => setPrevious(!previous)} /> Previous container</label>
      <label><input type="checkbox" checked=${times} onChange=${() => setTimes(!times)} /> Timestamps</label>
      <button onClick=${() => save(pod, container, lines)}>Save</button>
    </div>
    ${error && html`<${Note} tone="bad">${error}<//>`}
    <${Lines} lines=${found} word=${typed} />
    ${ended && !error && html`<p class="small">The log ends here.</p>`}
  </div>`;
}

function search(lines, typed) {
  const word = typed.toLowerCase();
  return word ? lines.filter((line) => line.toLowerCase().includes(word)) : lines;
}

/** The lines of a log while the component is there. */
function useLines({ metadata }, { container, previous, timestamps }) {
  const [state, setState] = useState({ lines: [], error: "", ended: false });
  useEffect(() => {
    setState({ lines: [], error: "", ended: false });
    const path = pathOf(byId.value.get("pods"), metadata.namespace, metadata.name, "log");
    const query = { container, timestamps: timestamps ? "1" : "", tailLines: TAIL };
    return previous ? earlier(path, { ...query, previous: "1" }, setState) : follow(path, { ...query, follow: "1" }, setState);
  }, [metadata.uid, container, previous, timestamps]);
  return state;
}

function earlier(path, query, setState) {
  const abort = new AbortController();
  const show = (text) => setState({ lines: text.replace(ESCAPES, "").trimEnd().split("\n"), error: "", ended: true });
  call(path, { query, abort: abort.signal }).then(show, (error) => abort.signal.aborted || setState({ lines: [], error: error.message }));
  return () => abort.abort();
}

function follow(path, query, setState) {
  const lines = [];
  const decoder = new TextDecoder();
  let rest = "";
  let timer;
  let begun = false;
  const show = (more = {}) => {
    timer = undefined;
    setState({ lines: lines.slice(), error: "", ended: false, ...more });
  };
  const connection = socket(path, query, "binary.k8s.io");
  connection.binaryType = "arraybuffer";
  connection.onopen = () => (begun = true);
  connection.onmessage = ({ data }) => {
    const parts = (rest + decoder.decode(data, { stream: true })).replace(ESCAPES, "").split("\n");
    rest = parts.pop();
    for (const part of parts) lines.push(part);
    if (lines.length > MAX_LINES) lines.splice(0, lines.length - MAX_LINES);
    timer ??= setTimeout(show, GATHER);
  };
  connection.onclose = () => {
    clearTimeout(timer);
    if (rest) lines.push(rest);
    if (begun) show({ ended: true });
    // A WebSocket does not say why it was refused; the ordinary request does.
    else call(path, { query: { ...query, follow: "", tailLines: 1 } }).then(() => show({ ended: true }), (error) => show({ error: error.message }));
  };
  return () => {
    connection.onclose = null;
    clearTimeout(timer);
    close(connection);
  };
}

/** The lines on the screen alone; it stays at the end while its user is there. */
function Lines({ lines, word }) {
  const box = useRef(null);
  const atEnd = useRef(true);
  const last = useRef(0);
  const [view, setView] = useState({ top: 0, height: 800 });
  useEffect(() => {
    const element = box.current;
    if (atEnd.current) element.scrollTop = element.scrollHeight;
    last.current = element.scrollTop;
    setView({ top: element.scrollTop, height: element.clientHeight });
  }, [lines]);
  const onScroll = ({ currentTarget: element }) => {
    const near = element.scrollTop + element.clientHeight > element.scrollHeight - 2 * LINE;
    // The event of our own jump to the end may come when there are more lines already: only going up leaves the end.
    atEnd.current = near || (atEnd.current && element.scrollTop >= last.current);
    last.current = element.scrollTop;
    setView({ top: element.scrollTop, height: element.clientHeight });
  };
  const start = Math.max(0, Math.floor(view.top / LINE) - 20);
  const end = Math.min(lines.length, start + Math.ceil(view.height / LINE) + 40);
  const longest = useMemo(() => lines.reduce((most, line) => Math.max(most, line.length), 0), [lines]);
  return html`<div class="lines" ref=${box} tabindex="0" role="log" aria-label="Log" onScroll=${onScroll}>
    <div style=${{ height: `${lines.length * LINE}px`, minWidth: `${longest + 2}ch` }}>
      <pre style=${{ transform: `translateY(${start * LINE}px)` }}>${lines.slice(start, end).map((line, index) => html`<div key=${start + index}>${marked(line, word)}</div>`)}</pre>
    </div>
  </div>`;
}

function marked(line, word) {
  if (!word) return line;
  const at = line.toLowerCase().indexOf(word.toLowerCase());
  return at < 0 ? line : html`${line.slice(0, at)}<mark>${line.slice(at, at + word.length)}</mark>${line.slice(at + word.length)}`;
}

function save({ metadata }, container, lines) {
  const address = URL.createObjectURL(new Blob([lines.join("\n"), "\n"], { type: "text/plain" }));
  const anchor = Object.assign(document.createElement("a"), { href: address, download: `${metadata.name}-${container}.log` });
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}
