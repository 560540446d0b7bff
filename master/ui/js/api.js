// Requests to the API server as the user who is logged in. Refusals are thrown as ApiError.
import { signal } from "../vendor/preact.js";
import { outlastOutage } from "./connection.js";
import { holdButton, whileHeld } from "./presses.js";
import { authorization, endSession, protocols, user } from "./session.js";

const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io";
const METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
export const ACCEPT = { table: TABLE, metadata: METADATA, object: "application/json" };

/** Counts the requests that were forbidden, each of which may mean that the user has lost a role. */
export const refusals = signal(0);

export class ApiError extends Error {
  constructor(code, status) {
    super(status.message || `the server answered ${code}`);
    this.code = code;
    this.reason = status.reason ?? "";
    /** What is wrong where: [{field, message}]. */
    this.causes = status.details?.causes ?? [];
  }
}

// A browser whose network changes (another WLAN, a VPN) drops what is under way; a moment later it works again.
const TRIES = 4;
const PAUSE = 250;

/**
 * Ask for a path; returns the decoded answer. `body` is sent as JSON unless it is text already. `safe`: asking twice does no
 * harm, so a lost connection is tried again, and the request `waits` for the end of an outage. One that leads to a write must
 * not wait, or the write would come long after the user has given up.
 */
export async function call(path, { method = "GET", safe = method === "GET", waits = true, ...options } = {}) {
  const once = async () => {
    const answer = await send(path, { method, ...options }, safe ? TRIES : 1);
    return decode(await answer.text().catch(lost), answer);
  };
  if (!safe) return whileHeld(once);
  const asker = user.value;
  for (;;) {
    try {
      return await once();
    } catch (error) {
      const mayBeOutage = error instanceof ApiError && (error.code === 0 || error.code >= 500);
      if (!(waits && asker && mayBeOutage && (await outlastOutage()) && user.value === asker)) throw error;
    }
  }
}

/** POST a body, and yield each line of JSON in the answer as it comes. */
export async function* postForRecords(path, body) {
  const release = holdButton();
  try {
    const reader = (await send(path, { method: "POST", body }, 1)).body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
      const lines = (rest + piece.value).split("\n");
      rest = lines.pop();
      yield* lines.map((line) => JSON.parse(line));
    }
  } finally {
    release();
  }
}

async function send(path, { method, query, body, type = "application/json", accept, abort }, tries) {
  const headers = { Accept: accept ?? ACCEPT.object, ...authorization() };
  if (body !== undefined) headers["Content-Type"] = type;
  const sent = body === undefined || typeof body === "string" ? body : JSON.stringify(body);
  const answer = await reach(address(path, query), { method, headers, body: sent, signal: abort }, tries);
  if (answer.ok) return answer;
  const text = await answer.text().catch(lost);
  const told = decode(text, answer);
  if (answer.status === 401) endSession(headers);
  if (answer.status === 403) refusals.value += 1;
  throw new ApiError(answer.status, typeof told === "object" ? told : { message: text });
}

function lost(error) {
  throw error.name === "AbortError" ? error : new ApiError(0, { message: "the server cannot be reached" });
}

async function reach(url, request, tries) {
  try {
    return await fetch(url, request);
  } catch (error) {
    if (error.name === "AbortError" || tries <= 1) lost(error);
    await new Promise((done) => setTimeout(done, PAUSE));
    return reach(url, request, tries - 1);
  }
}

/** A WebSocket to a path of the API, with the user's token. */
export function socket(path, query, ...spoken) {
  const url = new URL(address(path, query), location.href);
  url.protocol = url.protocol.replace("http", "ws");
  return new WebSocket(url, protocols(...spoken));
}

/** End a WebSocket without a complaint of the browser, also when it is not open yet. */
export function close(connection) {
  if (connection?.readyState === WebSocket.CONNECTING) connection.onopen = () => connection.close();
  else connection?.close();
}

function address(path, query) {
  const pairs = Object.entries(query ?? {}).flatMap(([name, value]) => [value].flat().map((one) => [name, one]));
  const told = new URLSearchParams(pairs.filter(([, value]) => value !== "" && value !== undefined)).toString();
  return told ? `${path}?${told}` : path;
}

function decode(text, answer) {
  if (!answer.headers.get("Content-Type")?.includes("json")) return text;
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}
