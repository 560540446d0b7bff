// Live lists: the server's tables (or whole objects), first in pieces, then by one watch. Views of the same list share it.
import { signal, useEffect, useMemo } from "../vendor/preact.js";
import { ACCEPT, call, close, socket } from "./api.js";
import { recoveries } from "./connection.js";
import { pathOf } from "./kinds.js";

// The first piece is what a screen shows; the rest follows in large ones.
const FIRST = 200;
const PIECE = 2500;
// Changes are shown together, so that a storm of them costs one drawing per moment.
const GATHER = 60;
// A list outlives its last view a little: going back shows it at once.
const LINGER = 20_000;
const GONE = 410;

const open = new Map();

class LiveList {
  constructor(kind, { namespace, labels, fields, whole }) {
    this.path = pathOf(kind, namespace);
    this.query = { labelSelector: labels, fieldSelector: fields };
    this.accept = whole ? ACCEPT.object : ACCEPT.table;
    this.whole = whole;
    this.kind = kind;
    this.rows = new Map();
    /** The server's columns of the table. */
    this.columns = signal([]);
    /** Every row, in a new array after each change. */
    this.all = signal([]);
    /** "loading" until the first piece is there, "filling" until the last is, then "live" or "broken". */
    this.state = signal("loading");
    this.error = signal(null);
    this.users = 0;
    this.tries = 0;
    this.start();
  }

  async start() {
    this.stop();
    this.abort = new AbortController();
    try {
      await this.fill(this.abort.signal);
      this.state.value = "live";
      this.error.value = null;
      this.tries = 0;
      // Figures such as those of metrics.k8s.io cannot be watched.
      if (this.kind.verbs.includes("watch")) this.watch();
    } catch (error) {
      if (error.name === "AbortError") return;
      this.error.value = error;
      this.state.value = "broken";
      // Whoever may not read this may not in a second either.
      if (error.code !== 403 && error.code !== 404) this.again(() => this.start());
    }
  }

  async fill(abort) {
    const rows = new Map();
    let next = "";
    do {
      const query = { ...this.query, limit: rows.size ? PIECE : FIRST, continue: next };
      const piece = await call(this.path, { query, accept: this.accept, abort });
      this.revision = piece.metadata.resourceVersion;
      if (piece.columnDefinitions?.length) this.columns.value = piece.columnDefinitions;
      for (const row of this.read(piece)) rows.set(row.uid, row);
      next = piece.metadata.continue ?? "";
      if (this.state.value === "loading" || this.state.value === "filling") {
        this.rows = rows;
        this.all.value = [...rows.values()];
        this.state.value = "filling";
      }
    } while (next);
    this.rows = rows;
    this.all.value = [...rows.values()];
  }

  read(answer) {
    if (answer.kind === "Table") return (answer.rows ?? []).map(rowOf);
    return (answer.items ?? [answer]).map((object) => ({ ...about(object.metadata), object: complete(object, this.kind) }));
  }

  watch() {
    const query = { ...this.query, watch: "1", allowWatchBookmarks: "1", resourceVersion: this.revision };
    const watching = socket(this.path, { ...query, accept: this.accept }, "watch.kybern.io");
    this.socket = watching;
    watching.onmessage = ({ data }) => watching === this.socket && this.take(JSON.parse(data));
    watching.onclose = () => watching === this.socket && this.again(() => this.watch());
  }

  take({ type, object }) {
    if (type === "ERROR") {
      const lost = object.code === GONE;
      this.stop();
      this.again(() => this.start(), lost ? 0 : undefined);
      return;
    }
    this.tries = 0;
    this.revision = object.metadata?.resourceVersion ?? this.revision;
    if (type === "BOOKMARK") return;
    for (const row of this.read(object)) {
      if (type === "DELETED") this.rows.delete(row.uid);
      else this.rows.set(row.uid, row);
    }
    this.gathering ??= setTimeout(() => {
      this.gathering = undefined;
      this.all.value = [...this.rows.values()];
    }, GATHER);
  }

  again(act, wait = Math.min(10_000, 300 * 2 ** this.tries++) * (0.5 + Math.random())) {
    clearTimeout(this.timer);
    this.timer = setTimeout(act, wait);
  }

  stop() {
    clearTimeout(this.timer);
    this.abort?.abort();
    close(this.socket);
    this.socket = undefined;
  }
}

function about(metadata) {
  return {
    uid: metadata.uid ?? `${metadata.namespace ?? ""}/${metadata.name}`,
    name: metadata.name,
    namespace: metadata.namespace ?? "",
    created: metadata.creationTimestamp,
    labels: metadata.labels ?? {},
    owner: metadata.ownerReferences?.find((one) => one.controller)?.uid ?? "",
    ending: Boolean(metadata.deletionTimestamp),
  };
}

function rowOf({ cells, object }) {
  return { ...about(object.metadata), cells };
}

/** Objects in lists do not say what they are. */
function complete(object, kind) {
  object.kind ??= kind.kind;
  object.apiVersion ??= kind.group ? `${kind.group}/${kind.version}` : kind.version;
  delete object.metadata.managedFields;
  return object;
}

function enter(key, kind, about) {
  let list = open.get(key);
  if (!list) open.set(key, (list = new LiveList(kind, about)));
  clearTimeout(list.leaving);
  return list;
}

function leave(key, list) {
  list.users -= 1;
  if (list.users > 0) return;
  list.leaving = setTimeout(() => {
    if (open.get(key) === list) open.delete(key);
    list.stop();
  }, LINGER);
}

// After an outage, a list's watch may be dead without knowing it.
recoveries.subscribe(() => open.forEach((list) => list.start()));

/** End every list: another user sees other things. */
export function closeAll() {
  for (const list of open.values()) list.stop();
  open.clear();
}

/**
 * A live list in a component. `about`: {namespace, labels, fields, whole}; null when there is nothing to list.
 * Returns the LiveList: read `all`, `columns`, `state` and `error`.
 */
export function useList(kind, about = {}) {
  const key = kind && about && JSON.stringify([kind.id, about.namespace, about.labels, about.fields, about.whole]);
  const list = useMemo(() => (key ? enter(key, kind, about) : EMPTY), [key]);
  useEffect(() => {
    if (!key) return undefined;
    list.users += 1;
    clearTimeout(list.leaving);
    return () => leave(key, list);
  }, [key]);
  return list;
}

const EMPTY = { all: signal([]), columns: signal([]), state: signal("live"), error: signal(null) };

/** One live object: {object, state, error}; `object` is null when there is none (any more). */
export function useObject(kind, namespace, name) {
  const list = useList(kind, { namespace, fields: `metadata.name=${name}`, whole: true });
  return { object: list.all.value[0]?.object ?? null, state: list.state.value, error: list.error.value };
}
