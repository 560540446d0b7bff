// Values as people read them.
import { signal } from "../vendor/preact.js";

/** The time, for ages; it moves every ten seconds. */
export const now = signal(Date.now());
setInterval(() => (now.value = Date.now()), 10_000);

const UNITS = [["d", 86400], ["h", 3600], ["m", 60], ["s", 1]];

/** "5m", "3d4h": as kubectl writes it. */
export function age(time, until = now.value) {
  if (!time) return "";
  return duration((until - new Date(time)) / 1000);
}

export function duration(seconds) {
  let left = Math.max(0, Math.round(seconds));
  const at = UNITS.findIndex(([, size]) => left >= size);
  if (at < 0) return "0s";
  const [unit, size] = UNITS[at];
  const whole = Math.floor(left / size);
  left -= whole * size;
  const next = UNITS[at + 1];
  const rest = next && whole < 10 ? Math.floor(left / next[1]) : 0;
  return `${whole}${unit}${rest ? `${rest}${next[0]}` : ""}`;
}

const SUFFIXES = {
  n: 1e-9, u: 1e-6, m: 1e-3, "": 1, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18,
  Ki: 2 ** 10, Mi: 2 ** 20, Gi: 2 ** 30, Ti: 2 ** 40, Pi: 2 ** 50, Ei: 2 ** 60,
};

/** A Kubernetes quantity as a number: "250m" is 0.25. */
export function quantity(text) {
  const [, number, suffix] = /^([+-]?[0-9.]+(?:[eE][+-]?[0-9]+)?)([A-Za-z]*)$/.exec(String(text ?? "0")) ?? [];
  return number === undefined ? 0 : Number(number) * (SUFFIXES[suffix] ?? 1);
}

export function bytes(number) {
  let value = number;
  for (const unit of ["B", "KiB", "MiB", "GiB", "TiB"]) {
    if (Math.abs(value) < 1024 || unit === "TiB") return `${value >= 100 || unit === "B" ? Math.round(value) : value.toFixed(1)} ${unit}`;
    value /= 1024;
  }
  return "";
}

export function cores(number) {
  return number < 1 ? `${Math.round(number * 1000)}m` : number.toFixed(number < 10 ? 2 : 1);
}

export function plural(count, one, many = `${one}s`) {
  return `${count.toLocaleString("en")} ${count === 1 ? one : many}`;
}

export function day(time) {
  return new Date(time).toLocaleDateString([], { dateStyle: "medium" });
}

export function moment(time) {
  return new Date(time).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
}
