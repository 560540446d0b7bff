// The server's verdict (`kybern why`) on each of many rows. A page's own guess only decides which rows are asked about first.
import { useEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { recoveries } from "./connection.js";
import { paths } from "./kinds.js";
import { WHY, ask } from "./stories.js";

const WORKERS = 2;
// A cause can change without its object, as when a Service's pods stop listening.
const MAX_AGE = 15_000;
// An object that changes quickly is asked about this often.
const MIN_AGE = 1_000;
const IDLE = 250;
// Repeated questions take at most about a tenth of the master's time.
const REST_FACTOR = 20;

const versionOf = (row) => row.version ?? row.object?.metadata.resourceVersion ?? row.judged.word;

/** Lower is sooner; Infinity when the row is not due. */
function urgency(row, known, now) {
  const suspect = row.judged.tone === "bad" || row.judged.tone === "busy";
  if (!known) return suspect ? 0 : 2;
  if (known.version !== versionOf(row)) return now - known.at > MIN_AGE ? 1 : Infinity;
  return now - known.at > MAX_AGE ? 3 + known.at : Infinity;
}

/** A Map from a row's uid to {answer, error}, which fills over time. Rows need `kind`, the id of their kind. */
export function useVerdicts(rows) {
  const latest = useRef(rows);
  latest.current = rows;
  const verdicts = useRef(new Map()).current;
  const [round, redraw] = useState(0);
  const served = paths.value.has(WHY);
  useEffect(() => {
    if (!served) return undefined;
    const abort = new AbortController();
    const asking = new Set();
    let timer;
    // The verdicts from before an outage are due at once, like those on changed rows.
    for (const known of verdicts.values()) known.version = undefined;
    const next = () => {
      const now = Date.now();
      let [best, least] = [null, Infinity];
      for (const row of latest.current) {
        const value = asking.has(row.uid) ? Infinity : urgency(row, verdicts.get(row.uid), now);
        if (value < least) [best, least] = [row, value];
      }
      return [best, least];
    };
    const work = async () => {
      while (!abort.signal.aborted) {
        const [row, rank] = document.hidden ? [] : next();
        if (!row) {
          forgetGone(verdicts, latest.current);
          await sleep(IDLE);
          continue;
        }
        const began = Date.now();
        asking.add(row.uid);
        const result = await ask(WHY, row, abort.signal).then((answer) => ({ answer }), (error) => ({ error }));
        if (abort.signal.aborted) return;
        asking.delete(row.uid);
        verdicts.set(row.uid, { ...result, version: versionOf(row), at: Date.now() });
        timer ??= setTimeout(() => ((timer = undefined), redraw((count) => count + 1)), IDLE);
        // In steps, so that a row that changes meanwhile does not wait.
        const until = rank >= 3 ? Date.now() + REST_FACTOR * (Date.now() - began) : 0;
        while (!abort.signal.aborted && Date.now() < until && next()[1] >= 3) await sleep(Math.min(IDLE, until - Date.now()));
      }
    };
    for (let count = 0; count < WORKERS; count += 1) work();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [served, recoveries.value]);
  // A copy, because a component is not drawn again while its properties stay the same objects.
  return useMemo(() => (served ? new Map(verdicts) : null), [served, round]);
}

function forgetGone(verdicts, rows) {
  if (verdicts.size <= rows.length) return;
  const present = new Set(rows.map((row) => row.uid));
  for (const uid of verdicts.keys()) if (!present.has(uid)) verdicts.delete(uid);
}

function sleep(milliseconds) {
  return new Promise((done) => setTimeout(done, milliseconds));
}
