// Who is logged in. The token stays in this tab's sessionStorage; it is sent in headers, never in an address.
import { signal } from "../vendor/preact.js";

const TOKEN = "kybern.token";
const CERTIFICATE = "kybern.certificate";

/** The user as the server reports it ({username, groups}), or null while nobody is logged in. */
export const user = signal(null);
/** The namespaces in which a user who may not list namespaces has a role. */
export const ownNamespaces = signal([]);
/** Why the login page is shown, when it is not the first time. */
export const notice = signal("");

function token() {
  return sessionStorage.getItem(TOKEN) ?? "";
}

/** The headers that say who asks. */
export function authorization() {
  return token() ? { Authorization: `Bearer ${token()}` } : {};
}

/** Whether this tab has something to log in with again after a reload. */
export function remembered() {
  return Boolean(token() || sessionStorage.getItem(CERTIFICATE));
}

/** Keep a token, or (when it is empty) that the connection itself says who asks. */
export function remember(text) {
  forget();
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.setItem(CERTIFICATE, "yes");
}

export function forget() {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(CERTIFICATE);
}

export function logOut(why = "") {
  forget();
  notice.value = why;
  user.value = null;
}

/** The server has refused these headers. A late answer to an earlier session's request does not end the current session. */
export function endSession({ Authorization }) {
  if (user.value && Authorization === authorization().Authorization) logOut("Your session has ended: log in again.");
}

/** The subprotocols of a WebSocket: browsers cannot set its headers, so the token is one of them. */
export function protocols(...spoken) {
  const text = token();
  if (!text) return spoken;
  const bytes = new TextEncoder().encode(text);
  const encoded = btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  return [...spoken, `base64url.bearer.authorization.k8s.io.${encoded}`];
}
