// What containers write, as they write it: one of a pod, or all of a workload, also those that are gone.
import { html, useEffect, useMemo, useRef, useState } from "../../vendor/preact.js";
import { call, close, socket } from "../api.js";
import { recoveries } from "../connection.js";
import { byId, pathOf } from "../kinds.js";
import { Loading, Note } from "../parts/basics.js";

const TAIL = 2000;
const MAX_LINES = 50_000;
const LINE = 18;
const GATHER = 80;
const RETRY = 2000;
const ALL_PODS = "/kybern/v1/logs";
const STAMP = /^\d{4}-\d\d-\d\dT\S+(?= )/;
const NOTHING = { records: [], notices: [], error: "", ended: false, loading: true };
// What would begin another line or reverse this one, and so could pass for another pod's.
// eslint-disable-next-line no-control-regex
const CONTROLS = /[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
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
  const { lines: stamped, error, ended, loading } = useLines(pod, container, previous);
  const lines = useMemo(() => (times ? stamped : stamped.map((line) => line.slice((stampOf(line)?.length ?? -1) + 1))), [stamped, times]);
  const found = useMemo(() => search(lines, typed), [lines, typed]);
  return html`<div class="logs">
    <div class="list-bar">
      <select aria-label="Container" value=${container} onChange=${(event) => setContainer(event.currentTarget.value)}>
        ${names.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
      <${Search} typed=${typed} setTyped=${setTyped} found=${found} lines=${lines} loading=${loading} />
      <label><input type="checkbox" checked=${previous} onChange=${() => setPrevious(!previous)} /> Previous container</label>
      <label><input type="checkbox" checked=${times} onChange=${() => setTimes(!times)} /> Timestamps</label>
      <button onClick=${() => save(`${pod.metadata.name}-${container}`, lines)}>Save</button>
    </div>
    ${error && html`<${Note} tone="bad">${error}<//>`}
    <${Lines} lines=${found} word=${typed} />
    ${ended && !error && html`<p class="small">The log ends here.</p>`}
  </div>`;
}

/** Whether objects of a kind have pods. */
export function hasPods(kind) {
  return kind.id === "replicationcontrollers" || (["apps", "batch"].includes(kind.group) && kind.kind !== "ControllerRevision");
}

const PERIODS = [["", "Current containers"], ["3600", "Last hour, with deleted pods"], ["86400", "Last day, with deleted pods"], ["604800", "Last week, with deleted pods"]];

/** All pods of a workload, or a deleted pod; or all pods of several `sources`, [{kind, name}], merged by time. */
export function WorkloadLogs({ kind, namespace, name, period = "", sources = [{ kind: kind.id, name }] }) {
  const [since, setSince] = useState(period);
  const [times, setTimes] = useState(false);
  const [typed, setTyped] = useState("");
  const [{ records, notices, error, ended, loading }, setState] = useState(NOTHING);
  useEffect(() => {
    setState(NOTHING);
    const states = sources.map(() => NOTHING);
    const stops = sources.map((source, index) =>
      followAll({ ...source, namespace, sinceSeconds: since, tailLines: TAIL }, (change) => {
        states[index] = { ...states[index], ...change };
        setState(merged(states));
      }),
    );
    return () => stops.forEach((stop) => stop());
  }, [JSON.stringify(sources), namespace, since, recoveries.value]);
  const lines = useMemo(() => records.map((one) => `${times ? `${one.at} ` : ""}${one.pod} ${one.container} | ${one.text}`), [records, times]);
  const found = useMemo(() => search(lines, typed), [lines, typed]);
  return html`<div class="logs">
    <div class="list-bar">
      <select aria-label="Period" value=${since} onChange=${(event) => setSince(event.currentTarget.value)}>
        ${PERIODS.filter(([value]) => value || !period).map(([value, text]) => html`<option key=${value} value=${value}>${text}</option>`)}
      </select>
      <${Search} typed=${typed} setTyped=${setTyped} found=${found} lines=${lines} loading=${loading && !error} />
      <label><input type="checkbox" checked=${times} onChange=${() => setTimes(!times)} /> Timestamps</label>
      <button onClick=${() => save(name, lines)}>Save</button>
    </div>
    ${error && html`<${Note} tone="bad">${error}<//>`}
    ${notices.map((notice) => html`<${Note} key=${notice.text} tone=${notice.incomplete ? "busy" : undefined}>${notice.text}<//>`)}
    <${Lines} lines=${found} word=${typed} />
    ${ended && !error && html`<p class="small">The log ends here.</p>`}
  </div>`;
}

function merged(states) {
  if (states.length === 1) return states[0];
  return {
    records: states.flatMap(({ records }) => records).sort((a, b) => a.time - b.time).slice(-MAX_LINES),
    notices: [...new Map(states.flatMap(({ notices }) => notices).map((notice) => [notice.text, notice])).values()],
    error: states.find(({ error }) => error)?.error,
    ended: states.every(({ ended }) => ended),
    loading: states.every(({ loading }) => loading),
  };
}

function followAll(query, setState) {
  let connection;
  let timer;
  const open = () => {
    const state = { ...NOTHING, records: [], loading: false };
    const show = () => {
      timer = undefined;
      state.records.splice(0, state.records.length - MAX_LINES);
      setState({ ...state, records: state.records.slice() });
    };
    connection = socket(ALL_PODS, { ...query, follow: "1" }, "jsonl.kybern.io");
    let begun = false;
    connection.onopen = () => (begun = true);
    connection.onmessage = ({ data }) => {
      for (const record of data.trimEnd().split("\n").map((line) => JSON.parse(line))) {
        if (record.type === "line") {
          state.records.push({ ...record, time: Date.parse(record.at), text: record.text.replace(ESCAPES, "").replace(CONTROLS, "\ufffd") });
          state.notices = state.notices.filter((notice) => notice.incomplete);
        } else if (record.type === "notice") state.notices = [...state.notices.filter((notice) => notice.text !== record.text), record];
        else if (record.type === "end") state.ended = true;
      }
      timer ??= setTimeout(show, GATHER);
    };
    const again = () => (timer = setTimeout(() => ((timer = undefined), open()), RETRY));
    connection.onclose = () => {
      clearTimeout(timer);
      if (begun) return show(), state.ended || again();
      // A WebSocket does not say why it was refused; the ordinary request does.
      call(ALL_PODS, { query: { ...query, tailLines: 0 }, abort: abort.signal }).then(again, (error) => {
        if (abort.signal.aborted) return;
        setState({ error: error.message });
        if (error.code < 400 || error.code >= 500) again();
      });
    };
  };
  const abort = new AbortController();
  open();
  return () => {
    abort.abort();
    connection.onclose = connection.onmessage = null;
    clearTimeout(timer);
    close(connection);
  };
}

function Search({ typed, setTyped, found, lines, loading }) {
  return html`<input type="search" id="filter" placeholder="Search   ( / )" aria-label="Search in the log" value=${typed} onInput=${(event) => setTyped(event.currentTarget.value)} />
    ${loading ? html`<${Loading} />` : html`
      <span class="small" data-lines=${found.length}>${typed && `${found.length.toLocaleString("en")} of `}${lines.length.toLocaleString("en")} lines</span>`}
    <span class="space"></span>`;
}

function search(lines, typed) {
  const word = typed.toLowerCase();
  return word ? lines.filter((line) => line.toLowerCase().includes(word)) : lines;
}

function stampOf(line) {
  return STAMP.exec(line)?.[0];
}

/** The lines of a log, with their timestamps, while the component is there. */
function useLines({ metadata, status = {} }, container, previous) {
  const log = useMemo(() => ({ lines: [] }), [metadata.uid, container, previous]);
  const [state, setState] = useState({});
  const statuses = [status.containerStatuses, status.initContainerStatuses, status.ephemeralContainerStatuses].flat();
  const own = previous ? undefined : statuses.find((one) => one?.name === container);
  const isRunning = Boolean(own?.state?.running);
  useEffect(() => {
    const path = pathOf(byId.value.get("pods"), metadata.namespace, metadata.name, "log");
    const query = { container, timestamps: "1", tailLines: TAIL };
    const show = (shown) => setState({ log, ...shown });
    return previous ? earlier(path, { ...query, previous: "1" }, show) : follow(path, query, log.lines, isRunning, show);
  }, [log, isRunning, own?.restartCount, recoveries.value]);
  return state.log === log ? state : { lines: log.lines, loading: true };
}

function earlier(path, query, setState) {
  const abort = new AbortController();
  const show = (text) => setState({ lines: text.replace(ESCAPES, "").trimEnd().split("\n"), error: "", ended: true });
  call(path, { query, abort: abort.signal }).then(show, (error) => abort.signal.aborted || setState({ lines: [], error: error.message }));
  return () => abort.abort();
}

/** Adds to `lines`. A stream also ends when a master or a node's agent stops, so it is opened again while the container runs. */
function follow(path, query, lines, isRunning, setState) {
  const abort = new AbortController();
  let connection;
  let timer;
  const show = (more = {}) => {
    timer = undefined;
    setState({ lines: lines.slice(), error: "", ended: false, ...more });
  };
  const closed = (error) => {
    if (abort.signal.aborted) return;
    show({ ended: !isRunning, error: error?.message });
    if (isRunning && error?.code !== 403) timer = setTimeout(open, RETRY);
  };
  function open() {
    timer = undefined;
    const decoder = new TextDecoder();
    const sinceTime = stampOf(lines.at(-1) ?? "");
    // The new stream begins with lines that the last one has brought.
    const known = new Set(lines);
    const add = (line) => known.has(line) || lines.push(line);
    let rest = "";
    let begun = false;
    connection = socket(path, { ...query, follow: "1", ...(sinceTime && { sinceTime, tailLines: MAX_LINES }) }, "binary.k8s.io");
    connection.binaryType = "arraybuffer";
    connection.onopen = () => {
      begun = true;
      show();
    };
    connection.onmessage = ({ data }) => {
      const parts = (rest + decoder.decode(data, { stream: true })).replace(ESCAPES, "").split("\n");
      rest = parts.pop();
      parts.forEach(add);
      if (lines.length > MAX_LINES) lines.splice(0, lines.length - MAX_LINES);
      timer ??= setTimeout(show, GATHER);
    };
    connection.onclose = () => {
      clearTimeout(timer);
      if (rest && !isRunning) add(rest);
      if (begun) closed();
      // A WebSocket does not say why it was refused; the ordinary request does.
      else call(path, { query: { ...query, tailLines: 1 }, abort: abort.signal }).then(() => closed(), closed);
    };
  }
  open();
  return () => {
    abort.abort();
    connection.onopen = connection.onclose = connection.onmessage = null;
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

function save(name, lines) {
  const address = URL.createObjectURL(new Blob([lines.join("\n"), "\n"], { type: "text/plain" }));
  const anchor = Object.assign(document.createElement("a"), { href: address, download: `${name}.log` });
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(address), 10_000);
}
